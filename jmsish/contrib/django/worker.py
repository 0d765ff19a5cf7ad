"""Builds the worker of a Django project from its applications' ``listeners`` modules."""

from __future__ import annotations

from importlib import import_module
from typing import Any

from django.apps import apps
from django.utils.module_loading import import_string, module_has_submodule

from jmsish import Listeners, Worker, aio
from jmsish.app.middleware import is_async
from jmsish.app.sync.concurrency import check_code
from jmsish.contrib.django.conf import blame_key, read_settings
from jmsish.contrib.django.connections import ConnectionManager


def create_worker(*app_labels: str, **options: Any) -> Worker:
    """Create a worker with every ``jmsish.Listeners`` object in the applications' ``listeners`` modules.

    The worker closes stale database connections around each handler, and pauses while a database is down. It has
    the middleware and observers of the ``JMSISH`` setting.

    Args:
        *app_labels: The applications to include. The default is all that are installed.
        **options: Arguments of ``Worker`` that replace those in ``JMSISH["OPTIONS"]``.

    Raises:
        LookupError: An application is not installed, or was named but has no listeners.
    """
    worker = create_empty_worker(**options)
    found: dict[int, Listeners] = {}  # by identity: one module may import another's listeners
    for app in map(apps.get_app_config, app_labels) if app_labels else apps.get_app_configs():
        module = import_module(f"{app.name}.listeners") if module_has_submodule(app.module, "listeners") else None
        own = {id(each): each for each in getattr(module, "__dict__", {}).values() if _is_listener_set(each)}
        if app_labels and not own:
            raise LookupError(f"{app.name}.listeners does not exist, or has no jmsish.Listeners object")
        found |= own
    for listeners in found.values():
        worker.include(listeners)
    return worker


def create_empty_worker(**options: Any) -> Worker:
    """Create a worker from the ``JMSISH`` setting, without listeners."""
    settings = read_settings()
    worker = Worker(settings.url, **{"client_id": settings.client_id, **settings.options, **options})
    manager = ConnectionManager()
    worker.middleware(manager.manage_connections)  # outermost, so that the project's middleware can use the database
    with blame_key("MIDDLEWARE"):
        for each in settings.middleware:
            function = _resolve(each)
            check_code(f"middleware {each}", is_async(function))
            worker.middleware(function)
    with blame_key("OBSERVERS"):
        for each in settings.observers:
            worker.observer(_resolve(each))
    if settings.observers:
        worker.observer(manager.release_connections)
    return worker


def _is_listener_set(value: object) -> bool:
    # isinstance() would evaluate the module's lazy objects.
    return issubclass(type(value), Listeners) and not issubclass(type(value), (Worker, aio.Worker))


def _resolve(function: Any) -> Any:
    return import_string(function) if isinstance(function, str) else function
