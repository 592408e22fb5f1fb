"""Erlang has one type for text and bytes. So a ``str`` may come back as ``bytes``."""

from __future__ import annotations

from contextlib import suppress
from typing import Any


def as_text(value: Any) -> Any:
    """Decode bytes, and leave any other value as it is. Raises ``UnicodeDecodeError``."""
    return value.decode() if isinstance(value, bytes) else value


def text_if_valid(value: Any) -> Any:
    """Decode bytes that are UTF-8, and leave any other value as it is."""
    if type(value) is bytes:
        with suppress(UnicodeDecodeError):
            return value.decode()
    return value
