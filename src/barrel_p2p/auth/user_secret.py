"""The cluster secret of nodes that are given no secret: a random one, in a private file of the user.

It isn't a cookie, because the proof of a cookie can be relayed, and the proof of a key can't.
"""

from __future__ import annotations

import functools
import logging
import os
import secrets
from pathlib import Path
from typing import Final

from barrel_p2p.disk.files import alone_in, create_beside, make_private_directory
from barrel_p2p.disk.text import read_secret
from barrel_p2p.errors import ConfigError
from barrel_p2p.options import MIN_SECRET
from barrel_p2p.support.platform import filesystem, permissions
from barrel_p2p.support.platform.machine import data_home

log = logging.getLogger("barrel_p2p.keys")

SECRET_BYTES: Final = 32


def new_secret() -> str:
    """Make a secret that nobody can guess. It has only letters and digits, so it suits URLs and ``erl -setcookie``."""
    return secrets.token_hex(SECRET_BYTES)


_OF_THIS_PROCESS: Final = new_secret()  # made at the import, so that all threads get the same one


def user_directory() -> Path:
    """The directory of this user's secret and key. Raises RuntimeError if the user has no home."""
    return data_home() / "barrel-p2p"


def user_secret() -> str:
    """Return the user's secret, and make it at the first use. Without a usable home, it lasts for this OS process.

    Raises:
        ConfigError: The file is there, but it is damaged or not private.
    """
    try:
        path = _file()
    except (RuntimeError, OSError, ConfigError) as error:
        _log_once(str(error))
        return _OF_THIS_PROCESS
    advice = "Delete the file to get a new secret"
    try:
        secret = read_secret(path, "secret")
    except ConfigError as error:
        raise ConfigError(f"{error}. {advice}") from None
    if len(secret) < MIN_SECRET:
        raise ConfigError(f"the secret in {path} has fewer than {MIN_SECRET} characters. {advice}")
    return secret


def _file() -> Path:
    directory = user_directory()
    make_private_directory(directory)
    if owner := permissions.other_owner(directory):  # as for root, after ``sudo -E``
        raise ConfigError(f"{directory} belongs to {owner}")
    path = directory / "cluster-secret"
    with alone_in(directory):  # Programs that start together must agree.
        if not os.path.lexists(path):
            _create(path)
    return path


def _create(path: Path) -> None:
    file, temporary = create_beside(path)
    try:
        with file:
            file.write(f"{new_secret()}\n".encode())
            file.flush()
            filesystem.flush(file.fileno())
        filesystem.replace(temporary, path)
    finally:
        filesystem.remove(temporary)


@functools.cache
def _log_once(cause: str) -> None:
    log.info("nodes without a secret admit only nodes of this OS process, because the home is unusable: %s", cause)
