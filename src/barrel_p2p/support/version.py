"""The version of this package, from ``rust/Cargo.toml``. Importing ``importlib.metadata`` would take too long."""

from barrel_p2p._native import VERSION

__version__ = VERSION
"""The version of this package, as text."""
