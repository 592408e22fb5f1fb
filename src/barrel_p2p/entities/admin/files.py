"""Where a backup goes to and comes from: a path or a pipe. All work on a file blocks, so it runs on a worker."""

from __future__ import annotations

import gzip
import io
import shutil
import tempfile
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import IO, Any, Final, TypeVar, cast

from barrel_p2p.disk.disk import Disk
from barrel_p2p.disk.files import create_beside, sync_directory
from barrel_p2p.disk.worker import Worker
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.admin import targets
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.blocks import asynccontextmanager, contextmanager
from barrel_p2p.support.platform import filesystem

GZIP_MAGIC: Final = b"\x1f\x8b"
HEAD_BYTES: Final = 512  # They tell what a file is a backup of.
READER_POLL_S: Final = 0.1  # The interval between two attempts to open a named pipe that has no reader.

Place = Path | IO[bytes]
Result = TypeVar("Result")


class OpenFile:
    """A file with its worker.

    Attributes:
        opened: What is entered here ends on the worker, before the file does.
        replaces: The existing file whose place this one will take.
    """

    file: IO[bytes]

    def __init__(self, worker: Worker, place: Place, verb: str) -> None:
        self._worker = worker
        self._verb = verb
        self.name = str(place) if isinstance(place, Path) else "the pipe"
        self.opened = ExitStack()
        self.replaces: Path | None = None

    async def run(self, step: Callable[..., Result], *arguments: Any) -> Result:
        """Raises ConfigError in place of OSError."""
        try:
            return await self._worker.run(step, *arguments)
        except OSError as error:
            raise ConfigError(f"could not {self._verb} {self.name}: {error.strerror or error}") from None


async def is_stream(disk: Disk, target: Place) -> bool:
    with closing(disk.worker()) as worker:
        return not isinstance(target, Path) or await worker.run_unflushed(targets.is_stream, target)


@asynccontextmanager
async def writing(
    context: ServiceContext, target: Place, is_earlier: Callable[[bytes], bool], what: str, *, overwrite: bool
) -> AsyncIterator[OpenFile]:
    """A file gets its new content only if the block succeeds, and only this user can read it. A link stays a link.

    Args:
        is_earlier: Gets the head of an existing file. Any file but an earlier backup is replaced only by ``overwrite``.
        what: What such a file is a backup of, for the error.
    """
    with closing(context.disk.worker()) as worker:
        out = OpenFile(worker, target, "write")
        try:
            if isinstance(target, Path) and not await out.run(targets.is_stream, target):
                path = await out.run(targets.file_behind, target)
                if not overwrite and await out.run(_is_foreign, path, is_earlier):
                    raise ConfigError(f"{target} is no backup of {what}")
                out.replaces = path if await out.run(_has_content, path) else None
                out.file, temporary = await out.run(out.opened.enter_context, _beside(path))
                yield out
                await out.run(_put_in_place, out.file, temporary, path)
            else:
                stream = await _open_stream(context, out, target) if isinstance(target, Path) else target
                out.opened.callback(_close, stream)
                out.file = cast("IO[bytes]", _Sequential(stream))
                yield out
                await out.run(stream.flush)
        finally:
            await out.run(out.opened.close)


async def _open_stream(context: ServiceContext, out: OpenFile, path: Path) -> IO[bytes]:
    """Nothing could interrupt a worker that waits for the reader of a pipe."""
    while (stream := await out.run(targets.open_stream, path)) is None:
        await context.sleep(READER_POLL_S)
    return stream


class _Sequential(io.RawIOBase):
    """A stream that can't seek. ``zipfile`` would go back to a header, but ``>>`` puts each write at the end."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream

    def write(self, data: Any) -> int:
        return self._stream.write(data)


def _has_content(path: Path) -> bool:
    return path.exists() and path.stat().st_size > 0


@contextmanager
def _beside(target: Path) -> Iterator[tuple[IO[bytes], Path]]:
    file, temporary = create_beside(target)
    try:
        yield file, temporary
    finally:
        _close(file)
        temporary.unlink(missing_ok=True)


def _close(file: IO[bytes]) -> None:
    with suppress(OSError):  # the disk is full, which has been reported
        file.close()


def _put_in_place(file: IO[bytes], temporary: Path, target: Path) -> None:
    file.flush()
    filesystem.flush(file.fileno())
    file.close()
    filesystem.replace(temporary, target)
    sync_directory(target.parent)


def _is_foreign(path: Path, is_earlier: Callable[[bytes], bool]) -> bool:
    try:
        with path.open("rb") as file:
            head = _unpacked(file).read(HEAD_BYTES)
    except FileNotFoundError:
        return False
    except (OSError, EOFError, zlib.error):
        return True
    return bool(head) and not is_earlier(head)


@asynccontextmanager
async def reading(disk: Disk, source: Place) -> AsyncIterator[OpenFile]:
    """The file can seek, and isn't compressed. It stays open, so a new backup of its name doesn't take its place."""
    with closing(disk.worker()) as worker:
        found = OpenFile(worker, source, "read")
        try:
            found.file = await found.run(open_unpacked, source, found.name, found.opened)
            yield found
        finally:
            await found.run(found.opened.close)


def open_unpacked(source: Place, name: str, opened: ExitStack) -> IO[bytes]:
    """Raises ConfigError or OSError."""

    def copy_of(stream: IO[bytes]) -> IO[bytes]:
        copy = opened.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
        shutil.copyfileobj(stream, copy)
        return copy

    if isinstance(source, Path):
        if source.exists() and not source.is_file():
            raise ConfigError(f"{source} is no regular file. The command reads a pipe or a device as `- < {source}`")
        file: IO[bytes] = opened.enter_context(source.open("rb"))
    else:
        file = copy_of(source)
    unpacked = _unpacked(file)
    try:
        return file if unpacked is file else copy_of(unpacked)
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise damaged(name, f"gzip can't unpack it ({error})") from None


def damaged(name: str, how: str) -> ConfigError:
    return ConfigError(f"the backup in {name} is damaged: {how}. Use another copy")


def _unpacked(file: IO[bytes]) -> IO[bytes]:
    file.seek(0)
    is_packed = file.read(len(GZIP_MAGIC)) == GZIP_MAGIC
    file.seek(0)
    return cast("IO[bytes]", gzip.GzipFile(fileobj=file, mode="rb")) if is_packed else file
