"""Authentication, login throttling, connection admission and permissions."""
