"""The file of a cluster's backup: a ZIP archive without compression. Everything here blocks, so it runs on a worker.

======================== ===========================================================================================
``barrel_p2p.json``      the ``Manifest``
``entities/KIND.states`` a backup of one kind, see ``backup_file``
``maps/NAME.table``      the entries of a map. The name is quoted as in a URL.
``reminders.table``      the entries of ``node.reminders``
======================== ===========================================================================================

An entry of a table has the sizes of its key and of its value, in four bytes each and big-endian, and then both.
Since version 2, the values of a map have their stamps, see ``maps.backup``.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, suppress
from io import BufferedReader
from struct import Struct as Layout
from typing import IO, Any, Final, cast
from urllib.parse import quote
from zipfile import ZIP_STORED, BadZipFile, ZipFile

import msgspec
from msgspec import Struct, json

from barrel_p2p.entities.admin import backup_file
from barrel_p2p.entities.admin.files import damaged
from barrel_p2p.entities.admin.wire import Entry
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.blocks import contextmanager

VERSION: Final = 2
MANIFEST: Final = "barrel_p2p.json"
MAX_MANIFEST: Final = 16 << 20  # bytes, which hold over 10,000 of the longest names
MAX_ENTRY: Final = 1 << 30  # The most bytes of an entry of a table. No message is larger.
_FIRST_NAME_AT: Final = 30  # The name of the first member follows a header of this size.
_SIZES: Final = Layout(">II")


class _Versioned(Struct, frozen=True):
    version: int


class Manifest(_Versioned, frozen=True):
    kinds: tuple[str, ...]
    maps: tuple[str, ...]


def is_archive(head: bytes) -> bool:
    return head.startswith(b"PK\x03\x04") and head.startswith(MANIFEST.encode(), _FIRST_NAME_AT)


def kind_member(kind: str) -> str:
    return f"entities/{kind}.states"


def table_member(name: str | None) -> str:
    return "reminders.table" if name is None else f"maps/{quote(name, safe='')}.table"


# --- writing ----------------------------------------------------------------------------------------------------------


def create(file: IO[bytes], opened: ExitStack, kinds: Iterable[str], maps: Iterable[str]) -> ZipFile:
    """Close the archive when it is complete. Otherwise the end of ``opened`` abandons it."""
    archive = ZipFile(file, "w")
    opened.callback(_abandon, archive)
    with archive.open(MANIFEST, "w") as member:
        member.write(json.encode(Manifest(VERSION, tuple(kinds), tuple(maps))))
    return archive


def _abandon(archive: ZipFile) -> None:
    """An archive that has failed lists no members. So a restore refuses it, even if it has gone into a pipe."""
    archive.filelist.clear()
    with suppress(OSError, ValueError):  # The first failure is the one to report.
        archive.close()


def add_member(archive: ZipFile, name: str) -> IO[bytes]:
    return archive.open(name, "w", force_zip64=True)


def add_entries(member: IO[bytes], entries: Iterable[Entry]) -> None:
    member.write(b"".join([_SIZES.pack(len(key), len(value)) + key + value for key, value in entries]))


# --- reading ----------------------------------------------------------------------------------------------------------


class Archive:
    """Reads the backup of a cluster.

    Raises OSError, or ConfigError if the file is no whole backup of a cluster.
    """

    def __init__(self, file: IO[bytes], name: str) -> None:
        self._name = name
        file.seek(0)
        head = file.read(_FIRST_NAME_AT + len(MANIFEST))
        if head.startswith(backup_file.MAGIC):
            raise ConfigError(f"{name} is a backup of one kind: restore it with `barrel entities restore`")
        if not is_archive(head):
            raise ConfigError(f"{name} is not a backup of `barrel backup`")
        with self._checked():
            self._archive = ZipFile(file)
            text = self._open(MANIFEST).read(MAX_MANIFEST)
            version = json.decode(text, type=_Versioned).version
            if not 1 <= version <= VERSION:
                known = f"this release reads 1 to {VERSION}"
                raise ConfigError(f"{name} has version {version}, and {known}: use a later one")
            self.manifest = json.decode(text, type=Manifest)

    def kind(self, kind: str) -> backup_file.Reader:
        """Check the part of a kind, and return its reader."""
        with self._checked():
            return backup_file.Reader(self._open(kind_member(kind)), self._name, kind)

    def count(self, table: str | None) -> int:
        """Check the part of a table, and return the number of its entries."""
        return sum(1 for _ in self.entries(table))

    def entries(self, table: str | None) -> Iterator[Entry]:
        with self._checked(), self._open(table_member(table)) as member:
            while head := member.read(_SIZES.size):
                sizes = _SIZES.unpack(head) if len(head) == _SIZES.size else (0, 0)
                if not (all(sizes) and sum(sizes) <= MAX_ENTRY):
                    raise damaged(self._name, "an entry has an impossible size")
                key, value = member.read(sizes[0]), member.read(sizes[1])
                if len(value) < sizes[1]:
                    raise damaged(self._name, "a table ends too early")
                yield key, value

    def _open(self, name: str) -> IO[bytes]:
        try:
            member = self._archive.getinfo(name)
        except KeyError:
            raise damaged(self._name, f"it lacks {name!r:.300}") from None
        if member.compress_type != ZIP_STORED:
            raise damaged(self._name, f"{name!r:.300} is compressed")
        return BufferedReader(cast("Any", self._archive.open(member)))  # ``zipfile`` is slow for small reads.

    @contextmanager
    def _checked(self) -> Iterator[None]:
        """``zipfile`` reports a damaged flag or version as a missing password or feature, with a RuntimeError."""
        try:
            yield
        except ConfigError:
            raise
        except (
            BadZipFile,
            EOFError,
            RuntimeError,
            ValueError,
            OverflowError,
            zlib.error,
            msgspec.DecodeError,
        ) as error:
            raise damaged(self._name, str(error) or "it ends too early") from None
