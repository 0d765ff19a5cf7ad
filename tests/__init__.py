"""The test suites. `unit` mirrors the package, and `support` holds the code that the suites share."""
