"""Keeps every other SQLite away from an open file, also the module ``sqlite3`` in this process.

Programs that share a file also share the index of its log, which SQLite maps from a file ``-shm``. A mapping can't
report an error: a full btrfs, or an XFS that has shut down, kills the process with SIGBUS. The VFS ``unix-excl`` keeps
the index on the heap, for all connections of the process, and locks other processes out (https://sqlite.org/vfs.html).

Its lock is a POSIX lock. That doesn't exclude its own process, and closing any descriptor of the file drops it. A
reader would then take itself for the only connection, and delete the log to which the node still writes.

The lock here belongs to its descriptor ("Open file description locks" in fcntl(2)). It covers ``PENDING_BYTE`` of
SQLite's source, which each reader locks first, and which ``unix-excl`` never locks.
Only Linux has such locks. Windows needs none, because there SQLite's own locks belong to their handles.
"""

from __future__ import annotations

import contextlib
import logging
import os
import struct
import sys
from pathlib import Path
from typing import Final

log = logging.getLogger("barrel_p2p.disk")

TELLS_EACH_DESCRIPTOR: Final = sys.platform == "linux"
"""A failed write-back fails one flush of each open descriptor, see "Handling errors during writeback" in vfs.rst."""

_PENDING_BYTE: Final = 0x4000_0000
_URI_ESCAPES: Final = str.maketrans({"%": "%25", "?": "%3F", "#": "%23"})


def exclusive_name(path: Path) -> Path:
    """Return the name under which SQLite opens a file for this process alone, if it can do so on this system."""
    absolute = path.absolute()  # SQLite would take a relative path that begins with "file:" for a URI.
    if sys.platform == "win32":
        return absolute
    return Path(f"file:{str(absolute).translate(_URI_ESCAPES)}?vfs=unix-excl")


def lock_in_use(path: Path) -> int | None:
    """Lock a file that is open. Give the result to ``unlock`` after the connection is closed. Raises OSError."""
    if sys.platform == "linux":
        import fcntl

        descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC)
        try:
            fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _flock(fcntl.F_WRLCK))
        except OSError as error:
            log.warning("can't lock %s (%s): don't open it in this process, or writes may be lost", path, error)
        return descriptor
    return None


def unlock(descriptor: int) -> None:
    """Closing alone would leave the lock to a child that has not yet started its program."""
    if sys.platform == "linux":
        import fcntl

        with contextlib.suppress(OSError):
            fcntl.fcntl(descriptor, fcntl.F_OFD_SETLK, _flock(fcntl.F_UNLCK))
    with contextlib.suppress(OSError):
        os.close(descriptor)


def _flock(kind: int) -> bytes:
    return struct.pack("hhqqi4x", kind, os.SEEK_SET, _PENDING_BYTE, 1, 0)
