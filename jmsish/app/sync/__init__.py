"""Internal: the worker, the template and their pool of sessions, for threads. Most is generated from ``app.aio``."""
