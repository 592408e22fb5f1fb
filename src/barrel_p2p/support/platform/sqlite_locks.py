"""Locks that show every other SQLite that a file is in use, also the module ``sqlite3`` in this process.

SQLite's own locks are POSIX locks. They don't exclude their own process, and closing any descriptor of a file drops
them all. A reader would then take itself for the only connection, and delete the log to which the node still writes.

The locks here belong to their descriptors ("Open file description locks" in fcntl(2)). They cover the bytes that each
connection keeps locked for reading: see ``SHARED_FIRST`` and ``UNIX_SHM_DMS`` in SQLite's source.
Only Linux has them. Windows needs none, because there SQLite's own locks belong to their handles.
"""

from __future__ import annotations

import logging
import os
import struct
import sys
from pathlib import Path
from typing import Final

log = logging.getLogger("barrel_p2p.disk")

# The first lock keeps others from deleting the log, and the second from emptying its index.
_RANGES: Final = (("", 0x4000_0002, 510), ("-shm", 128, 1))


def lock_in_use(path: Path) -> list[int]:
    """Lock a file that is open with a write-ahead log. Close the returned descriptors just before the connection.

    Raises:
        FileNotFoundError: A reader has come before the first lock, and writes would go to a deleted log.
    """
    descriptors: list[int] = []
    if sys.platform == "linux":
        import fcntl

        try:
            for suffix, start, length in _RANGES:
                descriptors.append(os.open(f"{path}{suffix}", os.O_RDONLY | os.O_CLOEXEC))
                flock = struct.pack("hhqqi4x", fcntl.F_RDLCK, os.SEEK_SET, start, length, 0)
                fcntl.fcntl(descriptors[-1], fcntl.F_OFD_SETLK, flock)
        except FileNotFoundError:
            while descriptors:
                os.close(descriptors.pop())
            raise
        except OSError as error:
            log.warning("can't lock %s (%s): don't open it in this process, or writes may be lost", path, error)
    return descriptors
