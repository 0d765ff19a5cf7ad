"""``manage.py jmsish_relay``."""

from __future__ import annotations

from typing import Any

from django.core.management.base import BaseCommand

from jmsish.contrib.django import outbox
from jmsish.contrib.django.management.base import report_to_console


class Command(BaseCommand):
    help = "Send the committed rows of the outbox to the broker until SIGTERM or Ctrl-C."

    def handle(self, *args: str, **options: Any) -> None:
        with report_to_console():
            outbox.relay().run()
