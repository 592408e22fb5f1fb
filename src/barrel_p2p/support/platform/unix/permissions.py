"""Who else has access to a file, by its owner and its mode."""

from __future__ import annotations

import os
import pwd
import stat
import sys
from contextlib import suppress
from pathlib import Path

from barrel_p2p.support.platform.exposure import Exposure
from barrel_p2p.support.platform.shell import quoted
from barrel_p2p.support.platform.unix import volumes

assert sys.platform != "win32"

_ON_A_MOUNT = (
    "its mount is read-only, so change the mode at its source. In Kubernetes, give the volume defaultMode: 0440, and "
    "the pod an fsGroup and a user other than root. With Compose, give the host's file the mode 0600 and the "
    "container's user as its owner. Then start again"
)


def other_owner(file: Path | int) -> str | None:
    """The name of the owner of a path or a descriptor. None if that is this user."""
    owner = os.stat(file).st_uid
    return None if owner == os.geteuid() else _user_name(owner)


def foreign_owner(status: os.stat_result) -> str | None:
    """The name of the owner of a file or a link. None if that is this user or root."""
    return None if status.st_uid in (os.geteuid(), 0) else _user_name(status.st_uid)


def home_owner(path: Path) -> str | None:
    """The name of the other account in whose home a path is, as after ``sudo -E``. The path needn't exist."""
    for folder in (path, *path.parents):
        with suppress(OSError):
            status = folder.stat()
            homes = (os.environ.get("HOME"), _home_of(status.st_uid))
            if foreign_owner(status) and folder in [Path(home) for home in homes if home]:
                return _user_name(status.st_uid)
    return None


def own_home() -> Path | None:
    """The home of this account, whatever the variables say."""
    home = _home_of(os.geteuid())
    return Path(home) if home else None


def own_temporary(name: str) -> Path:
    """A temporary path that all programs of this account agree on. ``gettempdir`` may give the working directory."""
    given = os.environ.get("TMPDIR", "")
    return Path(given if os.path.isabs(given) else "/tmp") / f"{name}-{os.geteuid()}"


def untrusted_owner(path: Path) -> Exposure | None:
    """Check that a directory doesn't belong to another user. The cause is that user's name.

    Directories of root are accepted, because root can read everything. Root may use the directories of all users: in
    a container, a volume often belongs to a user of the host.
    """
    owner = path.stat().st_uid
    user = os.geteuid()
    if user == 0 or owner in (user, 0):
        return None
    return Exposure(_user_name(owner), f"let root run chown {user} {quoted(path)}")


def writable_by_others(directory: Path) -> Exposure | None:
    """Check that no other user can add or replace files."""
    mode = stat.S_IMODE(directory.stat().st_mode)
    if not mode & (stat.S_IWGRP | stat.S_IWOTH):
        return None
    remedy = f"chmod 700 {quoted(directory)}"
    if mode & stat.S_ISGID:
        remedy += ". In Kubernetes, choose an fsGroup that no account of the image has"
    return Exposure(f"mode {mode:04o}", remedy)


def open_to_others(path: Path) -> Exposure | None:
    """Check that no other user can read or write a secret file.

    The group may read a file of root, unless this is root. That is how Kubernetes gives secrets to other users, and
    PostgreSQL has the same rule.
    """
    status = path.stat()
    mode = stat.S_IMODE(status.st_mode)
    forbidden = 0o037 if status.st_uid == 0 != os.geteuid() else 0o077
    if not mode & forbidden:
        return None
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        return Exposure(f"mode {mode:04o}", _ON_A_MOUNT, is_command=False)
    return Exposure(f"mode {mode:04o}", f"chmod 600 {quoted(path)}")


def others_can_lock(descriptor: int) -> bool:
    """Whether other users can read, and so lock, an open file."""
    return bool(os.fstat(descriptor).st_mode & (stat.S_IRGRP | stat.S_IROTH))


def undo_mount(directory: Path) -> None:
    """Make a directory private again if only the mount of its volume has opened it."""
    volumes.undo_fs_group(directory)


def _home_of(number: int) -> str | None:
    try:
        return pwd.getpwuid(number).pw_dir
    except KeyError:
        return None


def _user_name(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:  # usual in containers
        return f"user {number}"
