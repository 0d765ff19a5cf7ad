"""Projects, settings and failures for the tests of the outbox and inbox."""
