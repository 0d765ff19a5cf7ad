"""Benchmarks. They are run by hand and compare peers within one run; no test asserts a timing."""
