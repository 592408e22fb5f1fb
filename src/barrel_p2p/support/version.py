"""The version of this package. A test compares it with ``pyproject.toml``: reading it from there takes too long."""

__version__ = "0.6.0"
