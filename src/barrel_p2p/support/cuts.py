"""Truncates names and texts for display, with an ellipsis. A checksum keeps truncated names distinct."""

from __future__ import annotations

import zlib
from typing import Final

MAX_COMPARED: Final = 4_000  # characters of a huge name or key that are worth reading for its checksum


def cut_name(name: str, limit: int) -> str:
    """A name of at most ``limit`` characters. A cut one keeps its start and its end, and gets a checksum."""
    if len(name) <= limit:
        return name
    checksum = f"~{zlib.crc32(name.encode(errors='backslashreplace')) & 0xFFFFFF:06x}"
    end = name[-(limit // 4) :]  # Names often differ only there, as those of pods do.
    return f"{name[: limit - len(end) - len(checksum) - 1]}…{end}{checksum}"


def cut_text(text: str, limit: int) -> str:
    """A text of at most ``limit`` characters."""
    return text if len(text) <= limit else f"{text[: limit - 1]}…"
