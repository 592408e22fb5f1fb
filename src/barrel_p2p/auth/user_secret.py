"""The cluster secret of nodes that are given no secret: a random one, in a private file of the user.

It isn't a cookie, because the proof of a cookie can be relayed, and the proof of a key can't.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import os
import secrets
import stat
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from msgspec import Struct

from barrel_p2p.disk.files import alone_in, create_beside, make_private_directory
from barrel_p2p.disk.text import read_secret
from barrel_p2p.disk.worker import Worker
from barrel_p2p.errors import ConfigError
from barrel_p2p.options import MIN_SECRET
from barrel_p2p.support.platform import filesystem, permissions
from barrel_p2p.support.platform.machine import data_home, ignored_data_home

log = logging.getLogger("barrel_p2p.keys")

SECRET_BYTES: Final = 32
FOLDER: Final = "barrel-p2p"
TEMPORARY_FOLDER: Final = "barrel-p2p-user"
FILE: Final = "cluster-secret"
RESTORE_S: Final = 1.0  # A program that starts between a cleaning and the next check makes another secret.


def new_secret() -> str:
    """Make a secret that nobody can guess. It has only letters and digits, so it suits URLs and ``erl -setcookie``."""
    return secrets.token_hex(SECRET_BYTES)


_OF_THIS_PROCESS: Final = new_secret()  # made at the import, so that all threads get the same one


class UserSecret(Struct, frozen=True):
    """The secret that the nodes of one user share on one machine.

    ``path`` is None if the secret lasts only for this OS process.
    """

    value: str
    path: Path | None
    is_temporary: bool = False

    def __repr__(self) -> str:
        return f"<the secret in {self.path}>"

    def origin(self) -> str:
        """A sentence for the error of a refused connection."""
        if self.path is None:
            return "This node was given no secret, and can write no home and no temporary directory to share one"
        why = ", because it has no usable home" if self.is_temporary else ""
        return f"This node was given no secret, and uses the one in {self.path}{why}"


def user_directory() -> Path:
    """The directory of this user's secret and key.

    Raises:
        RuntimeError: The user has no home.
        ConfigError: Earlier releases have used another directory.
    """
    directory = data_home() / FOLDER
    if permissions.home_owner(directory) and not _is_ours(directory):
        home = permissions.own_home()
        if home is None or permissions.home_owner(home):
            raise RuntimeError(f"{directory} is in the home of another account")
        directory = home / ".local" / "share" / FOLDER
    _refuse_former(directory)
    return directory


def _is_ours(directory: Path) -> bool:
    try:
        return not permissions.other_owner(directory)
    except OSError:
        return False


def _refuse_former(directory: Path) -> None:
    """A new secret or key would lock the user's running nodes out."""
    if (ignored := ignored_data_home()) is None:
        return
    former = ignored.absolute() / FOLDER
    is_used = any(os.path.lexists(former / name) for name in (FILE, "keys"))
    if is_used and os.path.realpath(former) != os.path.realpath(directory):
        raise ConfigError(
            f"XDG_DATA_HOME is ignored, because it is a relative path, but {former} has a secret or a key. Move that "
            f"directory to {directory}, delete it, or make the variable an absolute path"
        )


def user_secret() -> UserSecret:
    """Return the user's secret, and make it at the first use. Without a usable home, it is a temporary file.

    Raises:
        ConfigError: The file or the temporary directory is there, but it is damaged or not private.
    """
    path = _file_at_home()
    if path is not None:
        return UserSecret(_read(path), path)
    path = permissions.own_temporary(TEMPORARY_FOLDER) / FILE
    try:
        _make_temporary(path, new_secret())
    except OSError as error:
        _log_once(f"{path} can't be written: {error.strerror}")
        return UserSecret(_OF_THIS_PROCESS, None)
    return UserSecret(_read(path), path, is_temporary=True)


async def keep_in_place(secret: UserSecret, worker: Worker) -> None:
    """Restore a temporary secret that a cleaner has deleted. The next program would make another one."""
    assert secret.path is not None
    with closing(worker):
        while True:
            await asyncio.sleep(RESTORE_S)
            with suppress(OSError, ConfigError):  # The next program gets this error, too.
                await worker.run(_make_temporary, secret.path, secret.value)


def _file_at_home() -> Path | None:
    try:
        directory = user_directory()
    except RuntimeError:
        _refuse_former(permissions.own_temporary(TEMPORARY_FOLDER))
        return None
    try:
        make_private_directory(directory)
        if permissions.other_owner(directory):
            return None
        _create(directory / FILE, new_secret())
    except (OSError, ConfigError):
        return None
    return directory / FILE


def _make_temporary(path: Path, secret: str) -> None:
    """Any user may have made the directory first. Raises OSError or ConfigError."""
    directory = path.parent
    with suppress(FileExistsError):
        filesystem.make_directory(directory)
    if not stat.S_ISDIR(directory.lstat().st_mode):
        fault = "is a link or a file"
    elif owner := permissions.other_owner(directory):
        fault = f"belongs to {owner}"
    elif exposure := permissions.writable_by_others(directory):
        fault = f"lets other users write ({exposure.cause})"
    else:
        _create(path, secret)
        return
    raise ConfigError(
        f"this account has no usable home, so its programs share a secret in {directory}, but that {fault}. Remove it, "
        "or give the programs a cluster_secret"
    )


def _create(path: Path, secret: str) -> None:
    """Write the file, unless it exists."""
    with alone_in(path.parent):  # Programs that start together must agree.
        if os.path.lexists(path):
            return
        file, temporary = create_beside(path)
        try:
            with file:
                file.write(f"{secret}\n".encode())
                file.flush()
                filesystem.flush(file.fileno())
            filesystem.replace(temporary, path)
        finally:
            filesystem.remove(temporary)


def _read(path: Path) -> str:
    advice = "Delete the file to get a new secret"
    try:
        secret = read_secret(path, "secret")
    except ConfigError as error:
        raise ConfigError(f"{error}. {advice}") from None
    if len(secret) < MIN_SECRET:
        raise ConfigError(f"the secret in {path} has fewer than {MIN_SECRET} characters. {advice}")
    return secret


@functools.cache
def _log_once(cause: str) -> None:
    log.info("nodes without a secret admit only nodes of this OS process, because the home is unusable, and %s", cause)
