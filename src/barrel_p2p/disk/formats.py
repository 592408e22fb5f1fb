"""The versions of database files, and the refusal of a file that a later release wrote.

Each kind of file has its own ``Format``, so a change to one kind leaves the other kinds readable for earlier releases.
A new layout needs a greater version, a migration (``Store.migrate``), and a row in ``docs/reference/old-data.md``. The
file must remain a SQLite database, because earlier releases look for the version in its header.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from msgspec import Struct

from barrel_p2p.disk.database import Database, SqlError, close_without_checkpoint
from barrel_p2p.disk.files import read_file
from barrel_p2p.errors import ConfigError

# "The Database Header" in https://www.sqlite.org/fileformat2.html
_MAGIC: Final = b"SQLite format 3\0"
_USER_VERSION: Final = slice(60, 64)


class Format(Struct, frozen=True):
    """One kind of database file.

    Attributes:
        content: What such a file holds, for error messages.
        version: The layout that this release writes. It is stored as SQLite's ``user_version``.
    """

    content: str
    version: int

    def check(self, path: Path, version: int) -> None:
        """Raise ConfigError if ``version``, which the file at ``path`` has, is later than this format."""
        if version > self.version:
            raise ConfigError(
                f"a newer version of barrel_p2p made {path}: its format is version {version}, and this release reads "
                f"{self.content} up to version {self.version}. The file is unchanged. Upgrade this node. To stay on "
                "this release, move the file out of the data directory: the node then has only what other nodes have"
            )


def version_of(path: Path) -> int:
    """The version of a file that this process doesn't have open, or 0. The file stays unchanged.

    Raises:
        ConfigError: The file can't be read.
    """
    header = read_file(path, _USER_VERSION.stop)
    if header is None or not header.startswith(_MAGIC):
        return 0
    return max(int.from_bytes(header[_USER_VERSION], "big"), _version_in_log(path))


def _version_in_log(path: Path) -> int:
    """The version of a file whose writer was killed, since the header may have changed in the write-ahead log only."""
    if not Path(f"{path}-wal").exists():
        return 0
    try:
        database = Database(path)  # A read-only connection would map the index of the log, see ``sqlite_locks``.
        try:
            return int(database.execute("PRAGMA user_version")[0][0])
        finally:
            close_without_checkpoint(database, path)
    except SqlError:
        return 0  # ``Store.open`` meets the same error, and reports it
