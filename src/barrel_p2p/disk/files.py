"""Small files that nobody may see half written, and directories for this user only.

Every function raises ConfigError if the operating system refuses, except ``sync_file`` and ``sync_directory``. The
message names the file and says what to do.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import itertools
import os
import pwd
import stat
import time
from collections.abc import Iterator
from pathlib import Path

from barrel_p2p.disk.volumes import undo_fs_group
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform import flush_to_disk

PRIVATE_FILE = 0o600
PRIVATE_DIR = 0o700
# Seconds to wait for a lock, not measured: in a directory that other users can read and lock, and in one of our own.
LOCK_WAIT = 2.0
OWN_LOCK_WAIT = 60.0
#: Ends the error about a file without a version, in which a later layout looks like damage.
IF_LATER = "If a later release of barrel_p2p wrote the file, keep the file and upgrade this node instead"


def read_regular(path: Path, limit: int) -> bytes:
    """Return the first ``limit`` bytes of a file. Raises OSError.

    Opening a named pipe would block until somebody writes to it, and other users may have put one there.
    """
    with open(os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC), "rb") as file:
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


def write_atomic(
    path: Path, data: bytes, *, mode: int = PRIVATE_FILE, option: str = "data_dir", sync: bool = True
) -> None:
    """Replace the content of a file. A crash at any point leaves the old file or the new one, complete.

    Without ``sync`` that is not true of a power failure. Then nobody waits for the disk.
    """
    temporary = path.with_name(path.name[:240] + ".tmp")  # a file name has at most 255 bytes
    try:
        with alone_in(path.parent):  # several commands may write the same pin
            temporary.unlink(missing_ok=True)  # left by a crash; O_EXCL makes sure that the file and mode are ours
            handle = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, mode)
            try:
                with os.fdopen(handle, "wb") as file:
                    os.fchmod(file.fileno(), mode)  # the umask does not apply
                    file.write(data)
                    if sync:
                        file.flush()
                        flush_to_disk(file.fileno())
                os.rename(temporary, path)
            except BaseException:
                with contextlib.suppress(OSError):
                    temporary.unlink()
                raise
    except OSError as error:
        raise unusable(path, "write", error, option) from None
    if sync:
        sync_directory(path.parent)


@contextlib.contextmanager
def alone_in(directory: Path) -> Iterator[None]:
    """Wait until no other process is in such a block for the same directory.

    The wait is limited, since every user who may read the directory can lock it. Then the block begins nevertheless.
    """
    handle = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        shared = os.fstat(handle).st_mode & (stat.S_IRGRP | stat.S_IROTH)
        deadline = time.monotonic() + (LOCK_WAIT if shared else OWN_LOCK_WAIT)
        while not _locked(handle) and time.monotonic() < deadline:
            time.sleep(0.005)
        yield
    finally:
        os.close(handle)


def _locked(handle: int) -> bool:
    """Lock an open file. False if another process has locked it."""
    try:
        fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        pass  # some file systems have no locks
    return True


def remove_file(path: Path) -> None:
    """Delete a file, if it exists."""
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        raise unusable(path, "remove", error) from None


def flush_path(path: Path) -> None:
    """Wait until a file or a directory is on the disk. Raises OSError."""
    handle = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        flush_to_disk(handle)
    finally:
        os.close(handle)


def sync_file(path: Path) -> None:
    """Make a file that was written without ``sync`` survive a power failure, if the file system can."""
    with contextlib.suppress(OSError):  # such as a file that is gone again
        flush_path(path)
    sync_directory(path.parent)


def sync_directory(path: Path) -> None:
    """Make renames and removals in ``path`` survive a power failure, if the file system can."""
    with contextlib.suppress(OSError):
        flush_path(path)


def make_private_directory(path: Path) -> None:
    """Create ``path`` and its parents for this user only. Refuse a directory that others own or may write to."""
    make_directory(path)
    require_own(path)
    restore_modes(path)
    mode = path.stat().st_mode
    if mode & (stat.S_IWGRP | stat.S_IWOTH):
        raise ConfigError(
            f"other users may write to {path} (mode {stat.S_IMODE(mode):04o}), so the keys in it can't be "
            f"trusted: check its content, then run chmod 700 {path}"
            + (". In Kubernetes, choose an fsGroup that no account of the image has" if mode & stat.S_ISGID else "")
        )


def restore_modes(path: Path) -> None:
    """Make a directory private again if only the mount of its volume has opened it. See ``volumes.py``."""
    try:
        if path.is_dir():
            undo_fs_group(path)
    except OSError as error:
        raise unusable(path, "restore the modes in", error) from None


def require_own(path: Path) -> None:
    """Refuse a directory of another user, who could read and replace what is in it.

    Directories of root are accepted, because root can read everything. Root may use the directories of all users: in
    a container, a volume often belongs to a user of the host.
    """
    owner, user = path.stat().st_uid, os.geteuid()
    if user != 0 and owner not in (user, 0):
        raise ConfigError(
            f"{path} belongs to {user_name(owner)}, who could read and replace the keys in it: choose another "
            f"data_dir, or check its content and let root run chown {user} {path}",
            "data_dir",
        )


def user_name(number: int) -> str:
    """Return the name of a user, or the number of a user without a name."""
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:  # usual in containers
        return f"user {number}"


def make_directory(path: Path, option: str = "data_dir") -> None:
    """Create ``path`` and its parents, for this user only, unless they exist. ``option`` names the path in errors."""
    try:
        path.mkdir(mode=PRIVATE_DIR, parents=True, exist_ok=True)
    except OSError as error:
        raise unusable(path, "create the directory", error, option) from None


def make_backup_directory(parent: Path) -> Path:
    """Create a new directory ``backups/<time>`` in ``parent``."""
    backups = parent / "backups"
    make_private_directory(backups)
    try:
        path = stamped(f"{backups}/")
        path.mkdir(mode=PRIVATE_DIR)
    except OSError as error:
        raise unusable(backups, "create a directory in", error) from None
    return path


def stamped(prefix: str) -> Path:
    """Return a path that doesn't exist yet: ``prefix``, the time in UTC and, if necessary, a number."""
    first = prefix + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())  # the Erlang library's form
    names = itertools.chain([first], (f"{first}-{number}" for number in itertools.count(2)))
    return next(path for path in map(Path, names) if not path.exists())


def require_private(path: Path, what: str = "private key") -> None:
    """Refuse a secret file that other users can read or write. ``what`` names the secret in the error.

    The group may read a file of root, unless this is root. That is how Kubernetes gives secrets to other users, and
    PostgreSQL has the same rule.
    """
    status = path.stat()
    mode = stat.S_IMODE(status.st_mode)
    if mode & (0o037 if status.st_uid == 0 != os.geteuid() else 0o077):
        raise ConfigError(
            f"{path} contains a {what}, but its mode {mode:04o} gives other users access: run chmod 600 {path}, and "
            f"make a new {what} if somebody may have read it"
        )


def unusable(path: Path, attempt: str, error: OSError, option: str = "data_dir") -> ConfigError:
    """Describe a file operation that failed in the directory that ``option`` names."""
    return ConfigError(f"could not {attempt} {path}: {error.strerror or error}; {remedy(error.errno, option)}")


def remedy(code: int | None, option: str = "data_dir") -> str:
    """Advise what to do about the error number of a file operation in the directory that ``option`` names."""
    if code in (errno.ENOSPC, errno.EDQUOT):
        return f"free some space there, or choose another {option}"
    if code == errno.EROFS:
        return f"mount it writable, or choose another {option}"
    if code in (errno.EMFILE, errno.ENFILE):
        return "this process may open no more files: raise its limit (ulimit -n, LimitNOFILE= of systemd)"
    return f"choose another {option} or fix its permissions"
