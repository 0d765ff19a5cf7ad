"""The package version. It must match pyproject.toml."""

VERSION = "0.4.0"
