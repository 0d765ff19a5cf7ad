"""The template that a Django project shares."""

from __future__ import annotations

from typing import Any, cast

from jmsish._util.harness import find_newest, harnesses
from jmsish.app.sync.template import JMSTemplate
from jmsish.contrib.django.conf import read_settings


class _TemplateProxy:
    """Finds the template on each use, so that it can be imported before the settings are loaded or overridden."""

    _override: JMSTemplate | None = None
    """Set by the test harness to whose ``start`` this has been passed."""

    def _find_template(self) -> JMSTemplate:
        if self._override is not None:
            return self._override
        template = read_settings().template
        # Settings that name a harness keep their login and options.
        if harnesses and template._settings.target.alternatives[0].peer not in harnesses:
            if (harness := find_newest()) is not None:
                return cast(JMSTemplate, harness.redirect_template(template))
        return template

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # test collection and doctest inspect every global
            raise AttributeError(name)
        return getattr(self._find_template(), name)


template = cast(JMSTemplate, _TemplateProxy())
"""A ``JMSTemplate`` for the broker in the ``JMSISH`` setting. It sends at once, outside any database transaction.

While a test harness runs, it sends to that harness's broker instead.
"""
