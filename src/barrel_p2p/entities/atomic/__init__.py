"""Calls that take effect once: the caller repeats them, and the entity stores their replies with its state."""
