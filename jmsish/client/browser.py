"""A queue browser."""

from __future__ import annotations

from typing import Any

from jmsish.client.consumer import ClientConsumer


class ClientBrowser(ClientConsumer):
    """One pass over a queue."""

    def __init__(self, *args: Any, **settings: Any) -> None:
        super().__init__(*args, browsing=True, **settings)
