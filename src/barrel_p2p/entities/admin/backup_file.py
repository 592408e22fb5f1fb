"""The file of a backup of one kind. Everything here blocks, so it runs on a worker. Numbers are big-endian::

"barrel_p2p states\\n"
version (2 bytes), size of the kind (2), kind
for each key:  size of the key (2), size of the state (4), key, state      both as the store has them
six zeros                                                                  the end mark
for each reminder:  the same, with a ``wire.Reminder`` as the state        not in version 1
six zeros                                                                  not in version 1
SHA-256 of all the above

From version 3 on, a state may be a whole record. From version 4 on, a record may have version 2, and an entry may be a
segment of replies, which comes before its record.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from struct import Struct
from typing import IO, Final

from msgspec import DecodeError, msgpack

from barrel_p2p.entities.admin.files import damaged
from barrel_p2p.entities.admin.wire import Entry, Reminder
from barrel_p2p.errors import ConfigError
from barrel_p2p.storage.contract import MAX_KEY, MAX_RECORD

MAGIC: Final = b"barrel_p2p states\n"
VERSION: Final = 4
_HEAD: Final = Struct(">HH")
_SIZES: Final = Struct(">HI")


def is_backup_of(kind: str, head: bytes) -> bool:
    """Whether a file that begins with ``head`` is a backup of this kind, in any version."""
    name = kind.encode()
    return head.startswith(MAGIC) and head.startswith(len(name).to_bytes(2) + name, len(MAGIC) + 2)


class Writer:
    """Writes the backup of one kind to a file. Raises OSError."""

    def __init__(self, file: IO[bytes], kind: str) -> None:
        self._file = file
        self._sum = sha256()
        name = kind.encode()
        self._write(MAGIC + _HEAD.pack(VERSION, len(name)) + name)

    def add(self, entries: Iterable[Entry]) -> None:
        self._write(b"".join([_SIZES.pack(len(row), len(state)) + row + state for row, state in entries]))

    def finish(self, reminders: Iterable[Reminder]) -> None:
        self._write(_SIZES.pack(0, 0))
        self.add((reminder.row, msgpack.encode(reminder)) for reminder in reminders)
        self._write(_SIZES.pack(0, 0))
        self._file.write(self._sum.digest())

    def _write(self, data: bytes) -> None:
        self._sum.update(data)
        self._file.write(data)


class Reader:
    """Reads the backup of one kind from a file.

    It checks the whole file at once. Raises OSError, or ConfigError if the file is no backup of this kind.

    Attributes:
        reminders: Those that are in no record, by the key of their entity.
        size: The number of entries.
    """

    def __init__(self, file: IO[bytes], name: str, kind: str) -> None:
        self._file = file
        self._name = name
        self.kind = kind
        self.reminders: dict[bytes, list[Reminder]] = {}
        self.size = sum(1 for _ in self._read(self._keep_reminder))

    def entries(self) -> Iterator[Entry]:
        return self._read(lambda _: None)

    def _keep_reminder(self, data: bytes) -> None:
        try:
            reminder = msgpack.decode(data, type=Reminder)
        except (DecodeError, UnicodeDecodeError):
            raise damaged(self._name, "a reminder is malformed") from None
        self.reminders.setdefault(reminder.row, []).append(reminder)

    def _read(self, on_reminder: Callable[[bytes], None]) -> Iterator[Entry]:
        file, name, total = self._file, self._name, sha256()

        def take(size: int) -> bytes:
            data = file.read(size)
            if len(data) < size:
                raise damaged(name, "it ends too early")
            total.update(data)
            return data

        def entries() -> Iterator[Entry]:
            while (sizes := _SIZES.unpack(take(_SIZES.size))) != (0, 0):
                if not (2 <= sizes[0] <= MAX_KEY and 1 <= sizes[1] <= MAX_RECORD):
                    raise damaged(name, "an entry has an impossible size")
                yield take(sizes[0]), take(sizes[1])

        file.seek(0)
        if file.read(len(MAGIC)) != MAGIC:
            raise ConfigError(
                f"{name} is not a backup of `barrel entities backup`. A file of `barrel backup` needs `barrel restore`"
            )
        total.update(MAGIC)
        version, size = _HEAD.unpack(take(_HEAD.size))
        if not 1 <= version <= VERSION:
            raise ConfigError(f"{name} has version {version}, and this release reads {VERSION}: use a later one")
        kind = take(size).decode(errors="replace")
        yield from entries()
        for _, data in entries() if version > 1 else ():
            on_reminder(data)
        if total.digest() != take(total.digest_size) or file.read(1):
            raise damaged(name, "its checksum is wrong")
        if kind != self.kind:
            raise ConfigError(f"{name} is a backup of {kind!r:.120}, not of {self.kind!r}")
