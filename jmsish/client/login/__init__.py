"""Internal: how a connection identifies itself, with its open frame, a second login, or a token for each address."""
