"""Undoes what Kubernetes does to private files on the volume of a pod with an ``fsGroup``.

At each mount, the kubelet gives that group read and write access to all files, and sets the setgid bit of all
directories. That exposes nothing if the group has no other member, so only then is it undone. In all other cases
somebody may have read or replaced a key, and a repair would hide that.
"""

from __future__ import annotations

import contextlib
import grp
import logging
import os
import pwd
import stat
import sys
from collections.abc import Iterator
from pathlib import Path

assert sys.platform != "win32"

_MOUNTED = stat.S_ISGID | stat.S_IRWXG

_log = logging.getLogger("barrel_p2p.disk")


def undo_fs_group(directory: Path) -> None:
    """Take the group's extra access to a directory and its content away, if it is the kubelet's work.

    Raises:
        OSError: The directory can't be read, or a mode can't be changed.
    """
    top = directory.stat()
    if top.st_mode & (_MOUNTED | stat.S_IWOTH) != _MOUNTED or not _is_ours_alone(top.st_gid):
        return
    found = [*_content(directory), (directory, top)]  # the directory last, so that a crash leaves its marks
    if any((status.st_uid, status.st_gid) != (os.geteuid(), top.st_gid) for _, status in found):
        return
    for path, status in found:
        if not stat.S_ISLNK(status.st_mode):
            mode = stat.S_IMODE(status.st_mode)
            with contextlib.suppress(FileNotFoundError):  # a temporary file of another command
                path.chmod(mode & ~_MOUNTED | (mode & stat.S_IRWXO) << 3)
    _log.info("made %s private again: the mount of its volume had opened it to the group %d", directory, top.st_gid)


def _content(directory: Path) -> Iterator[tuple[Path, os.stat_result]]:
    for path in directory.iterdir():
        with contextlib.suppress(FileNotFoundError):
            status = path.lstat()
            if stat.S_ISDIR(status.st_mode):
                yield from _content(path)
            yield path, status


def _is_ours_alone(group: int) -> bool:
    """Whether this process is in a group, and no account of another user is.

    A directory service may not list all accounts. So a group with a name must also be named after this user.
    """
    if group not in (os.getegid(), *os.getgroups()):
        return False
    user, accounts = os.geteuid(), pwd.getpwall()
    if any(account.pw_gid == group and account.pw_uid != user for account in accounts):
        return False
    try:
        entry = grp.getgrgid(group)
    except KeyError:  # usual in containers
        return True
    return {entry.gr_name, *entry.gr_mem} <= {account.pw_name for account in accounts if account.pw_uid == user}
