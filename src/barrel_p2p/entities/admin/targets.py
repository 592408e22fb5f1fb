"""What a path means as the target of a backup. Everything here blocks, so it runs on a worker.

Root often makes backups in directories that other users can write to. So a link, a pipe or a device counts only if it
belongs to this user or to root.
"""

from __future__ import annotations

import errno
import os
import stat
from pathlib import Path
from typing import IO, Final

from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform import filesystem, permissions

MAX_LINKS: Final = 40  # Linux follows no more.


def is_stream(path: Path) -> bool:
    """Whether a path leads to a pipe or a device, which is written directly."""
    try:
        mode = path.stat().st_mode
    except OSError:  # Writing reports it.
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISCHR(mode)


def file_behind(path: Path) -> Path:
    """The regular file to replace, which may not exist yet. Raises ConfigError or OSError."""
    file = _follow(path)
    if file.exists():
        if not file.is_file():
            raise ConfigError(f"a backup goes to a regular file, a pipe or a character device, and {path} is none")
        if file != path:
            _require_trusted(file, file.stat())
    return file


def open_stream(path: Path) -> IO[bytes] | None:
    """None: nobody reads the pipe yet. Raises ConfigError or OSError."""
    _follow(path)
    _require_trusted(path, path.stat())  # Opening alone may have an effect.
    try:
        descriptor = filesystem.open_to_write(path)
    except OSError as error:
        if error.errno == errno.ENXIO and path.is_fifo():
            return None
        raise
    stream = os.fdopen(descriptor, "wb")
    try:
        _require_trusted(path, os.fstat(descriptor))  # The path may have been replaced meanwhile.
        if stream.isatty():
            raise ConfigError(f"{path} is a terminal: name a file or a pipe")
    except BaseException:
        stream.close()
        raise
    return stream


def _follow(path: Path) -> Path:
    for _ in range(MAX_LINKS):
        if not path.is_symlink():
            return path
        _require_trusted(path, path.lstat())
        path = path.parent / path.readlink()
    raise OSError(errno.ELOOP, "Too many levels of symbolic links")


def _require_trusted(path: Path, status: os.stat_result) -> None:
    if (owner := permissions.foreign_owner(status)) is not None:
        raise ConfigError(f"{path} belongs to {owner}, who could get the backup or redirect it: name another file")
