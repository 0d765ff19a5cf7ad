"""The package version. It must match pyproject.toml."""

VERSION = "0.2.0"
