"""The pure-Python engine: connection, session and link state machines, and the default backend."""
