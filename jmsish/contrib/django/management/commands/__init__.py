"""The commands that run the worker and the relay."""
