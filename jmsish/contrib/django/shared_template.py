"""The template that a Django project shares."""

from __future__ import annotations

from typing import Any, cast

from jmsish.contrib.django.conf import read_settings
from jmsish.sync.template import JMSTemplate


class _TemplateProxy:
    """Finds the template on each use, so that it can be imported before the settings are loaded or overridden."""

    _override: JMSTemplate | None = None
    """Set by a test harness."""

    def _find_template(self) -> JMSTemplate:
        return self._override or read_settings().template

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):  # test collection and doctest inspect every global
            raise AttributeError(name)
        return getattr(self._find_template(), name)


template = cast(JMSTemplate, _TemplateProxy())
"""A ``JMSTemplate`` for the broker in the ``JMSISH`` setting. It sends at once, outside any database transaction."""
