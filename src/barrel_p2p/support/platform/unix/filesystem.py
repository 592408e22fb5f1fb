"""Opens, locks, flushes and removes files. Descriptors are binary, and no started program inherits them."""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import sys
from pathlib import Path
from typing import Final

from barrel_p2p.support.platform.forks import forget_lock_file

assert sys.platform != "win32"

_PRIVATE_FILE: Final = 0o600
_PUBLIC_FILE: Final = 0o644
_PRIVATE_DIRECTORY: Final = 0o700


def is_reserved(name: str) -> bool:
    """Whether the system gives a file name another meaning."""
    return False


def open_to_read(path: Path) -> int:
    """Open a file without waiting, even if it is a named pipe."""
    return os.open(path, os.O_RDONLY | os.O_NONBLOCK)


def open_to_write(path: Path) -> int:
    """Open a pipe or a device. A named pipe without a reader fails with ENXIO, and doesn't wait."""
    descriptor = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_NOCTTY)
    os.set_blocking(descriptor, True)
    return descriptor


def open_private(path: Path, *, follow_links: bool = True) -> int:
    """Open a file to read and write. If it is missing, create it for this user only."""
    return os.open(path, os.O_RDWR | os.O_CREAT | (0 if follow_links else os.O_NOFOLLOW), _PRIVATE_FILE)


def create(path: Path, *, private: bool = True) -> int:
    """Open a file to write, which must not exist yet. Other users may read it unless it is private."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, _PRIVATE_FILE)
    # The umask must not apply. Some file systems have no modes, and ``permissions`` reports a secret there.
    with contextlib.suppress(OSError):
        os.fchmod(descriptor, _PRIVATE_FILE if private else _PUBLIC_FILE)
    return descriptor


def make_directory(path: Path) -> None:
    """Create a directory for this user only. Raises FileExistsError if it exists."""
    path.mkdir(mode=_PRIVATE_DIRECTORY)


def replace(source: Path, target: Path) -> None:
    """Rename a closed file, in one step that also removes an existing target."""
    os.rename(source, target)


def remove(path: Path) -> None:
    """Delete a closed file, if it exists."""
    path.unlink(missing_ok=True)


def lock(descriptor: int) -> None:
    """Lock a file of ``forks.open_for_lock`` until it is closed. Others can still read it.

    Raises:
        BlockingIOError: Another descriptor has the lock, in this or another process.
    """
    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)


def close_locked(descriptor: int) -> None:
    """Close a file that may be locked. The lock is free at once, even if a new child still has a copy of it."""
    with contextlib.suppress(OSError):  # Some file systems have no locks.
        fcntl.flock(descriptor, fcntl.LOCK_UN)
    forget_lock_file(descriptor)
    os.close(descriptor)


def open_directory_lock(directory: Path) -> int:
    """Return a descriptor whose ``lock`` stands for a directory."""
    return os.open(directory, os.O_RDONLY | os.O_DIRECTORY)


def remove_locked(path: Path, descriptor: int) -> None:
    """Close and delete a locked file. The file of the next holder is never deleted."""
    try:
        path.unlink(missing_ok=True)
    finally:
        close_locked(descriptor)


def flush(descriptor: int) -> None:
    """Wait until a power failure can't undo the writes to an open file.

    The ``fsync`` of macOS leaves them in the cache of the drive.
    """
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
            return
        except OSError as error:
            if error.errno not in (errno.ENOTSUP, errno.EINVAL, errno.ENOTTY):  # some file systems have only fsync
                raise
    os.fsync(descriptor)


def allocate(descriptor: int, size: int) -> None:
    """Let an empty file take ``size`` bytes of its disk. Raises OSError."""
    if sys.platform == "linux":
        os.posix_fallocate(descriptor, 0, size)
    elif os.pwrite(descriptor, bytes(size), 0) < size:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def open_to_flush(path: Path) -> int:
    """Open a file or a directory for ``flush``."""
    return open_to_read(path)
