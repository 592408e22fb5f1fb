"""Replicated maps, the registry and broadcasts, beside Mnesia and ``pg``."""
