"""Internal: the `jmsish` command.

`main` selects a command from `commands`, `demo`, `doctor`, `move`, `top` or `topology`. The other modules are helpers.
"""
