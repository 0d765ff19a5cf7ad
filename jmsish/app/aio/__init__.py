"""Internal: the worker, the template and their pool of sessions, for asyncio."""

# That package re-exports this one's classes, while these modules import its sessions. So it must load first.
import jmsish.aio  # noqa: F401
