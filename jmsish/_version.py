"""The package version. It must match pyproject.toml."""

VERSION = "0.3.0"
