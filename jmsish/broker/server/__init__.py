"""The broker state machine and its connections."""
