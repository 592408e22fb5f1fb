"""Hosts of entities under overload."""
