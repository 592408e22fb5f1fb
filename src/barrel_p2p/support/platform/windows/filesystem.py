"""Opens, locks, flushes and removes files.

Windows refuses to replace or delete a file that somebody has open, such as another node or a virus scanner. Those
close the file soon, so these operations are retried for a moment.
"""

from __future__ import annotations

import contextlib
import errno
import msvcrt
import os
import re
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

import win32file
import winerror

from barrel_p2p.support.platform.forks import forget_lock_file
from barrel_p2p.support.platform.windows import permissions
from barrel_p2p.support.platform.windows.errors import as_os_error

assert sys.platform == "win32"

RETRY_S: Final = 1.0  # about as long as SQLite retries for the same reason
RETRY_INTERVAL_S: Final = 0.01
_LOCKED_BYTE: Final = 1 << 30  # nobody can read a locked byte, so it lies far behind the content
_READ_WRITE: Final = win32file.GENERIC_READ | win32file.GENERIC_WRITE
_IN_USE: Final = (winerror.ERROR_SHARING_VIOLATION, winerror.ERROR_ACCESS_DENIED)
# Devices with any suffix, forbidden characters, and endings that Windows drops
_RESERVED: Final = re.compile(
    r'^(con|conin\$|conout\$|prn|aux|nul|(com|lpt)[\d¹²³]) *(\.|$)|[<>:"/\\|?*\x00-\x1f]|[. ]$', re.IGNORECASE
)

Result = TypeVar("Result")


def is_reserved(name: str) -> bool:
    return _RESERVED.search(name) is not None


def open_to_read(path: Path) -> int:
    return _open(path, win32file.GENERIC_READ, win32file.OPEN_EXISTING)


def open_to_write(path: Path) -> int:
    return os.open(path, os.O_WRONLY | os.O_BINARY)


def open_private(path: Path, *, follow_links: bool = True) -> int:
    flags = 0 if follow_links else win32file.FILE_FLAG_OPEN_REPARSE_POINT
    return _open(path, _READ_WRITE, win32file.OPEN_ALWAYS, flags, private=True)


def create(path: Path, *, private: bool = True) -> int:
    return _open(path, _READ_WRITE, win32file.CREATE_NEW, private=private)


def make_directory(path: Path) -> None:
    with as_os_error(path):
        win32file.CreateDirectoryW(str(path), permissions.private_attributes(is_directory=True))


def replace(source: Path, target: Path) -> None:
    _retry(lambda: os.replace(source, target), _IN_USE)


def remove(path: Path) -> None:
    _retry(lambda: path.unlink(missing_ok=True), _IN_USE)


def lock(descriptor: int) -> None:
    try:
        with as_os_error(descriptor):
            win32file.LockFile(msvcrt.get_osfhandle(descriptor), _LOCKED_BYTE, 0, 1, 0)
    except OSError as error:
        if error.winerror == winerror.ERROR_LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, error.strerror) from None
        raise


def close_locked(descriptor: int) -> None:
    """Windows may take its time to free the lock of a closed file."""
    with contextlib.suppress(OSError), as_os_error(descriptor):  # The descriptor may not have the lock.
        win32file.UnlockFile(msvcrt.get_osfhandle(descriptor), _LOCKED_BYTE, 0, 1, 0)
    forget_lock_file(descriptor)
    os.close(descriptor)


def open_directory_lock(directory: Path) -> int:
    """A directory can't be locked, so a file in it takes its place."""
    return _open(directory / ".lock", win32file.GENERIC_READ, win32file.OPEN_ALWAYS)


def remove_locked(path: Path, descriptor: int) -> None:
    """The deletion fails if the next holder has opened the file meanwhile."""
    close_locked(descriptor)
    path.unlink(missing_ok=True)


def flush(descriptor: int) -> None:
    with as_os_error(descriptor):  # ``os.fsync`` would report every failure as a bad descriptor
        win32file.FlushFileBuffers(msvcrt.get_osfhandle(descriptor))


def allocate(descriptor: int, size: int) -> None:
    """Let an empty file take ``size`` bytes of its disk. A file of Windows has no holes. Raises OSError."""
    os.ftruncate(descriptor, size)


def open_to_flush(path: Path) -> int:
    """A flush needs write access, and only this flag opens a directory."""
    return _open(path, win32file.GENERIC_WRITE, win32file.OPEN_EXISTING, win32file.FILE_FLAG_BACKUP_SEMANTICS)


def _open(path: Path, access: int, disposition: int, flags: int = 0, *, private: bool = False) -> int:
    """``os.open`` can't give a file its ACL at once, and another user could open the file before it has one."""
    attributes = permissions.private_attributes(is_directory=False) if private else None
    sharing = win32file.FILE_SHARE_READ | win32file.FILE_SHARE_WRITE

    def attempt() -> int:
        with as_os_error(path):
            handle = win32file.CreateFile(str(path), access, sharing, attributes, disposition, flags, None)
        descriptor = msvcrt.open_osfhandle(int(handle), os.O_NOINHERIT)
        handle.Detach()
        return descriptor

    return _retry(attempt, (winerror.ERROR_SHARING_VIOLATION,))


def _retry(attempt: Callable[[], Result], codes: tuple[int, ...]) -> Result:
    deadline = time.monotonic() + RETRY_S
    while True:
        try:
            return attempt()
        except OSError as error:
            if error.winerror not in codes or time.monotonic() > deadline:
                raise
        time.sleep(RETRY_INTERVAL_S)
