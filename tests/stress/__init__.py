"""Long-running commands that look for hangs and lost messages. Try `python -m tests.stress.threads --help`."""
