"""The authorities that the system trusts. For libpq, these are OpenSSL's default file and its default directories.

asyncpg reads only a file, and needs one. So it gets the default file, or else any certificate of the directories. The
directories are added to its TLS context before the handshake.
"""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Final

_HASHED_NAME: Final = "[0-9a-f]" * 8 + ".[0-9]"  # OpenSSL finds only such files in a directory.


def first_file() -> str:
    """A file that has only authorities of the system. If there is none, the driver fails on the default one."""
    paths = ssl.get_default_verify_paths()
    default = os.environ.get(paths.openssl_cafile_env, paths.openssl_cafile) or os.devnull
    if _has_content(default):
        return default
    hashed = (str(file) for directory in _directories() for file in Path(directory).glob(_HASHED_NAME))
    return next(filter(_has_content, hashed), default)


def add_directories(context: ssl.SSLContext) -> None:
    for directory in _directories():
        context.load_verify_locations(capath=directory)


def _directories() -> list[str]:
    paths = ssl.get_default_verify_paths()
    listed = os.environ.get(paths.openssl_capath_env, paths.openssl_capath)
    return list(filter(os.path.isdir, listed.split(os.pathsep)))


def _has_content(file: str) -> bool:
    return os.path.isfile(file) and os.access(file, os.R_OK) and os.path.getsize(file) > 0
