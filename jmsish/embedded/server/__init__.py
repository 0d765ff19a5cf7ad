"""Internal: the broker driver, its listeners, and fair scheduling between connections."""
