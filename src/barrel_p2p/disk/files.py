"""Small files that nobody may see half written, and directories for this user only.

Every function raises ConfigError if the operating system refuses, unless it says otherwise. The message names the
file and says what to do.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import itertools
import logging
import os
import stat
import tempfile
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO

from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform import filesystem, permissions
from barrel_p2p.support.platform.forks import open_for_lock

log = logging.getLogger("barrel_p2p.disk")

# Seconds to wait for a lock: in a directory that other users can read and lock, and in one of our own.
LOCK_WAIT = 2.0
OWN_LOCK_WAIT = 60.0
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
DISK_FAILURES = (errno.EIO, *NO_SPACE)
MORE_THREADS = "this process may start no more threads: raise its limit (ulimit -u, TasksMax= of systemd)"
PROBE_FILES = 4  # SQLite opens a database and its log, and a store opens both once more.
PROBE_BYTES = 16 << 10  # for each; a new database takes about as much in all
#: Ends the error about a file without a version, in which a later layout looks like damage.
IF_LATER = "If a later release of barrel_p2p wrote the file, keep the file and upgrade this node instead"


class AccessDenied(ConfigError):
    """This user may not use a file, or its file system is read-only."""


def read_regular(path: Path, limit: int) -> bytes:
    """Return the first ``limit`` bytes of a file. Raises OSError.

    Opening a named pipe would block until somebody writes to it, and other users may have put one there.
    """
    with open(filesystem.open_to_read(path), "rb") as file:
        if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
            raise OSError(errno.EINVAL, "Not a regular file")
        return file.read(limit)


def read_file(path: Path, limit: int) -> bytes | None:
    """Return the first ``limit`` bytes of a file, or None if there is no file."""
    try:
        return read_regular(path, limit)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise unusable(path, "read", error) from None


def refuse_dangling_links(*paths: Path) -> None:
    """Refuse to make a key in the place of a link whose target is missing, as on a volume that isn't mounted yet."""
    for path in paths:
        if path.is_symlink() and not path.exists():
            raise ConfigError(
                f"{path} is a link to {path.readlink()}, which is missing. Mount or restore that file, or delete the "
                "link to get a new key"
            )


def write_atomic(path: Path, data: bytes, *, private: bool = True, option: str = "data_dir", sync: bool = True) -> None:
    """Replace the content of a file. A crash at any point leaves the old file or the new one, complete.

    Without ``sync`` that is not true of a power failure. Then nobody waits for the disk.
    If only the flush of the directory fails, the error comes although the file has its new content.
    """
    temporary = path.with_name(path.name[:240] + ".tmp")  # a file name has at most 255 bytes
    try:
        with alone_in(path.parent):  # several commands may write the same pin
            filesystem.remove(temporary)  # left by a crash; only a new file surely has our permissions
            handle = filesystem.create(temporary, private=private)
            try:
                with os.fdopen(handle, "wb") as file:
                    file.write(data)
                    if sync:
                        file.flush()
                        filesystem.flush(file.fileno())
                filesystem.replace(temporary, path)
            except BaseException:
                with contextlib.suppress(OSError):
                    temporary.unlink()
                raise
    except OSError as error:
        raise unusable(path, "write", error, option) from None
    if sync:
        sync_directory(path.parent)


def create_beside(path: Path) -> tuple[BinaryIO, Path]:
    """Create a private file with a random name, which is to replace ``path``. Raises OSError."""
    temporary = path.with_name(f"{path.name[:50]}.{os.urandom(8).hex()}.tmp")
    return os.fdopen(filesystem.create(temporary), "wb"), temporary


@contextlib.contextmanager
def alone_in(directory: Path) -> Iterator[None]:
    """Wait until no other process is in such a block for the same directory.

    The wait is limited, since every user who may read the directory can lock it. Then the block begins nevertheless.
    """
    handle = open_for_lock(partial(filesystem.open_directory_lock, directory))
    try:
        shared = permissions.others_can_lock(handle)
        deadline = time.monotonic() + (LOCK_WAIT if shared else OWN_LOCK_WAIT)
        while not _locked(handle) and time.monotonic() < deadline:
            time.sleep(0.005)
        yield
    finally:
        filesystem.close_locked(handle)


def _locked(handle: int) -> bool:
    """Lock an open file. False if another process has locked it."""
    try:
        filesystem.lock(handle)
    except BlockingIOError:
        return False
    except OSError:
        pass  # some file systems have no locks
    return True


def remove_file(path: Path) -> None:
    """Delete a file, if it exists."""
    try:
        filesystem.remove(path)
    except OSError as error:
        raise unusable(path, "remove", error) from None


def flush_path(path: Path) -> None:
    """Wait until a file or a directory is on the disk. Raises OSError."""
    handle = filesystem.open_to_flush(path)
    try:
        filesystem.flush(handle)
    finally:
        os.close(handle)


def flush_if_possible(path: Path) -> None:
    """Like ``flush_path``, but a file system that can't flush such a path at all gets only a warning."""
    try:
        flush_path(path)
    except FileNotFoundError:
        pass  # it is gone again
    except OSError as error:
        if error.errno in DISK_FAILURES:
            raise
        _warn_once(path, error.strerror)


def sync_file(path: Path) -> None:
    """Make a file that was written without ``sync`` survive a power failure.

    After an error, write the file anew. Linux has dropped its pages, so a second flush would succeed and save nothing.
    """
    _sync(path)
    _sync(path.parent)


def sync_directory(path: Path) -> None:
    """Make renames and removals in ``path`` survive a power failure."""
    _sync(path)


def _sync(path: Path) -> None:
    try:
        flush_if_possible(path)
    except OSError as error:
        raise unusable(path, "flush", error) from None


@functools.lru_cache(maxsize=64)
def _warn_once(path: Path, why: str | None) -> None:
    log.warning("can't flush %s (%s): a power failure may undo its last changes", path, why)


def make_private_directory(path: Path) -> None:
    """Create ``path`` and its parents for this user only. Refuse a directory that others own or may write to."""
    make_directory(path)
    require_own(path)
    restore_modes(path)
    if exposure := permissions.writable_by_others(path):
        raise ConfigError(
            f"other users may write to {path} ({exposure.cause}), so the keys in it can't be trusted: check its "
            f"content, then run {exposure.remedy}"
        )


def restore_modes(path: Path) -> None:
    """Make a directory private again if only the mount of its volume has opened it."""
    try:
        if path.is_dir():
            permissions.undo_mount(path)
    except OSError as error:
        raise unusable(path, "restore the modes in", error) from None


def require_own(path: Path) -> None:
    """Refuse a directory of another user, who could read and replace what is in it."""
    try:
        exposure = permissions.untrusted_owner(path)
    except OSError as error:
        raise unusable(path, "read the permissions of", error) from None
    if exposure:
        raise ConfigError(
            f"{path} belongs to {exposure.cause}, who could read and replace the keys in it: choose another "
            f"data_dir, or check its content and {exposure.remedy}",
            "data_dir",
        )


def make_directory(path: Path, option: str = "data_dir") -> None:
    """Create ``path`` and its parents, for this user only, unless they exist. ``option`` names the path in errors."""
    try:
        _make_with_parents(path)
    except OSError as error:
        if not os.path.isdir(path):
            raise unusable(path, "create the directory", error, option) from None


def _make_with_parents(path: Path) -> None:
    """``Path.mkdir`` would leave the mode of the parents to the umask."""
    for parent in reversed(path.parents):
        if not os.path.lexists(parent):
            with contextlib.suppress(FileExistsError):  # Another node has made it meanwhile.
                filesystem.make_directory(parent)
    filesystem.make_directory(path)


def make_backup_directory(parent: Path) -> Path:
    """Create a new directory ``backups/<time>`` in ``parent``."""
    backups = parent / "backups"
    make_private_directory(backups)
    try:
        path = stamped(f"{backups}/")
        filesystem.make_directory(path)
    except OSError as error:
        raise unusable(backups, "create a directory in", error) from None
    return path


def stamped(prefix: str) -> Path:
    """Return a path that doesn't exist yet: ``prefix``, the time in UTC and, if necessary, a number."""
    first = prefix + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())  # the Erlang library's form
    names = itertools.chain([first], (f"{first}-{number}" for number in itertools.count(2)))
    return next(path for path in map(Path, names) if not path.exists())


def require_private(path: Path, what: str = "private key") -> None:
    """Refuse a secret file that other users can read or write. ``what`` names the secret in the error."""
    if exposure := permissions.open_to_others(path):
        advice = f"run {exposure.remedy}" if exposure.is_command else exposure.remedy
        raise ConfigError(
            f"{path} contains a {what}, but its {exposure.cause} gives other users access: {advice}, and "
            f"make a new {what} if somebody may have read it"
        )


def unusable(path: Path, attempt: str, error: OSError, option: str = "data_dir") -> ConfigError:
    """Describe a file operation that failed in the directory that ``option`` names."""
    if error.errno == errno.EINVAL and not str(path).isprintable():
        return ConfigError(
            f"could not {attempt} {str(path)!r}: a backslash in {option} seems to have become a control character; "
            "write the path with forward slashes"
        )
    kind = AccessDenied if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS) else ConfigError
    return kind(f"could not {attempt} {path}: {error.strerror or error}; {remedy(error.errno, option)}")


def remedy(code: int | None, option: str = "data_dir") -> str:
    """Advise what to do about the error number of a file operation in the directory that ``option`` names."""
    if code in NO_SPACE:
        return "its disk is full: free some space there, or enlarge it"
    if code == errno.EIO:
        return "check its disk, and the free space there"
    if code == errno.EROFS:
        return f"mount it writable, or choose another {option}"
    if code in (errno.EMFILE, errno.ENFILE):
        return "this process may open no more files: raise its limit (ulimit -n, LimitNOFILE= of systemd)"
    if code == errno.EFBIG:
        return "this process may write no larger files: raise its limit (ulimit -f)"
    if code == errno.ENOMEM:
        return "this process has run out of memory: raise its limit, or free some"
    return f"choose another {option} or fix its permissions"


def write_error_in(directory: Path) -> OSError | None:
    """Find out what keeps this process from making the files of a database. SQLite's errors don't tell."""
    try:
        with contextlib.ExitStack() as stack:
            for _ in range(PROBE_FILES):
                stack.enter_context(tempfile.TemporaryFile(dir=directory)).write(bytes(PROBE_BYTES))
    except OSError as error:
        return error
    return None
