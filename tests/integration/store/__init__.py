"""The broker with a real store, threads and processes."""
