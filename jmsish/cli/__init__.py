"""The `jmsish` command. `main` dispatches to the subpackages; the other modules here are shared by the commands."""
