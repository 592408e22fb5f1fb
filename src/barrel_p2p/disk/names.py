"""Two names never share a file.

Maps, kinds and nodes give their names to files. The usual file systems of macOS and Windows ignore case, and Windows
takes names such as ``nul.db`` for devices. The first spelling keeps its file, and a name without a file of its own is
refused. The file system is asked, not the operating system, because Linux can mount such a file system too.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform import filesystem

RESERVED = "Windows reserves this file name"


def require_distinct(path: Path) -> None:
    """Raise ConfigError unless the last part of ``path`` has a file of its own, or can get one."""
    if clash := name_clash(path):
        raise refusal(path, clash)


def name_clash(path: Path) -> str | None:
    """Say why the last part of ``path`` can't have a file of its own. None if it can."""
    if filesystem.is_reserved(path.name):
        return RESERVED
    if not exists_in_any_case(path):
        return None
    with contextlib.suppress(OSError):  # whoever opens the file reports that
        names = os.listdir(path.parent)
        if path.name not in names and os.path.lexists(path):
            alike = (name for name in names if name.lower() == path.name.lower())
            return taken_for(next(alike, "the short name of another file"))
    return None


def exists_in_any_case(path: Path) -> bool:
    return os.path.lexists(path) and os.path.lexists(path.with_name(path.name.swapcase()))


def taken_for(other: str) -> str:
    return f"this file system ignores case, and takes it for {other}"


def refusal(path: Path, clash: str) -> ConfigError:
    return ConfigError(f"can't use {path}, because {clash}: choose another name")
