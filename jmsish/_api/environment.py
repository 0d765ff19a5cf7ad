"""Takes the broker's URL from the environment, if the application gives none."""

from __future__ import annotations

import os
from typing import Any

from jmsish.options import ConnectionTarget, parse_url

URL_VARIABLE = "JMSISH_URL"


def parse_url_or_default(url: str | None, **keywords: Any) -> ConnectionTarget:
    """Parse the URL, or else ``JMSISH_URL``."""
    if url is not None:
        return parse_url(url, **keywords)
    default = read_default_url()
    try:
        return parse_url(default, **keywords)
    except ValueError as error:
        raise ValueError(f"{error} (the URL is from {URL_VARIABLE})") from None


def has_default_url() -> bool:
    """Return whether ``JMSISH_URL`` is set and not blank."""
    return bool(os.environ.get(URL_VARIABLE, "").strip())


def read_default_url() -> str:
    """Return the value of ``JMSISH_URL``, or raise ``ValueError``."""
    if not has_default_url():
        raise ValueError(f"no broker URL: pass one, or set the environment variable {URL_VARIABLE}, as in amqp://HOST")
    return os.environ[URL_VARIABLE]
