"""Internal: durable storage for the bundled broker."""
