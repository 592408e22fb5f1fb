"""The file of a backup. Everything here blocks, so it runs on a worker. Numbers are big-endian::

"barrel_p2p states\\n"
version (2 bytes), size of the kind (2), kind
for each key:  size of the key (2), size of the state (4), key, state      both as the store has them
six zeros                                                                  the end mark
for each reminder:  the same, with a ``wire.Reminder`` as the state        not in version 1
six zeros                                                                  not in version 1
SHA-256 of all the above

In version 3 a state may be a whole record.
"""

from __future__ import annotations

import gzip
import shutil
import tempfile
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, suppress
from hashlib import sha256
from pathlib import Path
from struct import Struct
from typing import BinaryIO, Final, cast

from msgspec import DecodeError, msgpack

from barrel_p2p.disk.files import create_beside, sync_directory
from barrel_p2p.entities.admin.wire import Reminder
from barrel_p2p.errors import ConfigError
from barrel_p2p.storage.contract import MAX_KEY, MAX_RECORD
from barrel_p2p.support.platform import filesystem

MAGIC: Final = b"barrel_p2p states\n"
GZIP_MAGIC: Final = b"\x1f\x8b"
VERSION: Final = 3
_HEAD: Final = Struct(">HH")
_SIZES: Final = Struct(">HI")

Entry = tuple[bytes, bytes]  # a key and its state


class Writer:
    """Writes to a pipe, or under a temporary name that only this user can read. Raises OSError."""

    def __init__(self, target: Path | BinaryIO, kind: str, *, overwrite: bool = False) -> None:
        self._target = target
        self.name = _name_of(target)
        self._overwrites = overwrite
        self._kind = kind.encode()
        self._sum = sha256()
        self._file: BinaryIO | None = None
        self._temporary: Path | None = None

    def open(self) -> None:
        if isinstance(target := self._target, Path):
            _require_regular(target)  # the rename would replace a device
            if not self._overwrites and self._is_foreign(target):
                raise ConfigError(
                    f"{target} is no backup of this kind. To replace it, pass --overwrite or overwrite=True"
                )
            self._file, self._temporary = create_beside(target)
        else:
            self._file = target
        self._write(MAGIC + _HEAD.pack(VERSION, len(self._kind)) + self._kind)

    def add(self, entries: Iterable[Entry]) -> None:
        for row, state in entries:
            self._write(_SIZES.pack(len(row), len(state)) + row + state)

    def finish(self, reminders: Iterable[Reminder]) -> None:
        assert self._file is not None
        self._write(_SIZES.pack(0, 0))
        self.add((reminder.row, msgpack.encode(reminder)) for reminder in reminders)
        self._write(_SIZES.pack(0, 0))
        self._file.write(self._sum.digest())
        self._file.flush()
        if isinstance(path := self._target, Path) and self._temporary is not None:
            filesystem.flush(self._file.fileno())
            self._file.close()
            filesystem.replace(self._temporary, path)
            self._temporary = None
            sync_directory(path.parent)

    def _is_foreign(self, path: Path) -> bool:
        """Whether a path has content that isn't a backup of this kind."""
        try:
            with path.open("rb") as file:
                head = _unpacked(file).read(len(MAGIC) + _HEAD.size + len(self._kind))
        except FileNotFoundError:
            return False
        except (OSError, EOFError, zlib.error):
            return True
        ending = len(self._kind).to_bytes(2) + self._kind
        return bool(head) and not (head.startswith(MAGIC) and head[len(MAGIC) + 2 :] == ending)

    def close(self) -> None:
        """Remove the file, unless it is finished."""
        if self._file is not None:
            with suppress(OSError):  # the disk is full, which has been reported
                self._file.close()
        if self._temporary is not None:
            self._temporary.unlink(missing_ok=True)

    def _write(self, data: bytes) -> None:
        assert self._file is not None
        self._sum.update(data)
        self._file.write(data)


class Reader:
    """Reads a backup of one kind, which may be compressed with gzip. Raises OSError, or ConfigError if it is none.

    Attributes:
        reminders: By the key of their entity, once the file is open.
    """

    def __init__(self, source: Path | BinaryIO, kind: str) -> None:
        self._source = source
        self.name = _name_of(source)
        self._opened = ExitStack()
        self._kind = kind
        self.reminders: dict[bytes, list[Reminder]] = {}
        self._file: BinaryIO | None = None

    def open(self) -> None:
        """Check the whole file. It stays open, so a new backup of the same name doesn't take its place."""
        if isinstance(self._source, Path):
            _require_regular(self._source)
            file: BinaryIO = self._opened.enter_context(self._source.open("rb"))
        else:  # A pipe can't be read twice.
            file = cast(BinaryIO, self._opened.enter_context(tempfile.TemporaryFile()))  # noqa: SIM115
            shutil.copyfileobj(self._source, file)
        self._file = _unpacked(file)
        try:
            for _ in self._read(self._keep_reminder):
                pass
        except (gzip.BadGzipFile, EOFError, zlib.error) as error:
            raise self._damaged(f"gzip can't unpack it ({error})") from None

    def states(self) -> Iterator[Entry]:
        return self._read(lambda _: None)

    def _keep_reminder(self, data: bytes) -> None:
        try:
            reminder = msgpack.decode(data, type=Reminder)
        except (DecodeError, UnicodeDecodeError):
            raise self._damaged("a reminder is malformed") from None
        self.reminders.setdefault(reminder.row, []).append(reminder)

    def _read(self, on_reminder: Callable[[bytes], None]) -> Iterator[Entry]:
        file, total = self._file, sha256()
        assert file is not None

        def take(size: int) -> bytes:
            data = file.read(size)
            if len(data) < size:
                raise self._damaged("it ends too early")
            total.update(data)
            return data

        def entries() -> Iterator[Entry]:
            while (sizes := _SIZES.unpack(take(_SIZES.size))) != (0, 0):
                if not (2 <= sizes[0] <= MAX_KEY and 1 <= sizes[1] <= MAX_RECORD):
                    raise self._damaged("an entry has an impossible size")
                yield take(sizes[0]), take(sizes[1])

        file.seek(0)
        if file.read(len(MAGIC)) != MAGIC:
            raise ConfigError(f"{self.name} is not a backup of `barrel entities backup`")
        total.update(MAGIC)
        version, size = _HEAD.unpack(take(_HEAD.size))
        if not 1 <= version <= VERSION:
            raise ConfigError(f"{self.name} has version {version}, and this release reads {VERSION}: use a later one")
        kind = take(size).decode(errors="replace")
        yield from entries()
        for _, data in entries() if version > 1 else ():
            on_reminder(data)
        if total.digest() != take(total.digest_size) or file.read(1):
            raise self._damaged("its checksum is wrong")
        if kind != self._kind:
            raise ConfigError(f"{self.name} is a backup of {kind!r:.120}, not of {self._kind!r}")

    def close(self) -> None:
        self._opened.close()

    def _damaged(self, how: str) -> ConfigError:
        return ConfigError(f"the backup in {self.name} is damaged: {how}. Use another copy")


def _name_of(file: Path | BinaryIO) -> str:
    return str(file) if isinstance(file, Path) else "the pipe"


def _unpacked(file: BinaryIO) -> BinaryIO:
    file.seek(0)
    is_packed = file.read(len(GZIP_MAGIC)) == GZIP_MAGIC
    file.seek(0)
    return cast("BinaryIO", gzip.GzipFile(fileobj=file, mode="rb")) if is_packed else file


def _require_regular(path: Path) -> None:
    if path.exists() and not path.is_file():
        raise ConfigError(f"a backup is a regular file, and {path} is something else")
