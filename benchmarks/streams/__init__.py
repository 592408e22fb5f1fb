"""Byte streams beside TLS, and a forwarded port beside SSH."""
