"""Space that a node keeps for the time when its disk is full.

SQLite needs room to get room back: a checkpoint grows the file before it empties the log, and a deletion is first
written to the log. So a node holds a file without a name, which ends with its process, and which no backup sees.

A store that finds the disk full *spends* the reserve, and empties its log. The node is then *short* of space until the
disk has room for the reserve again. Meanwhile no store lets its file grow for new data, see ``Store.ration``.
"""

from __future__ import annotations

import contextlib
import shutil
import tempfile
import threading
from pathlib import Path
from typing import IO, Final

from barrel_p2p.disk.files import NO_SPACE
from barrel_p2p.support.platform import filesystem
from barrel_p2p.support.platform.forks import keep_from_children

MAX_BYTES: Final = 8 << 20  # twice what a log holds between two checkpoints
MAX_SHARE: Final = 4  # It takes at most a quarter of a small disk.
PARTS: Final = 8  # A short node lets a log, and a file that deletes, each use one part.


class Reserve:
    """Disk space that is set aside for the time when the disk is full.

    All stores of a node share it. Any thread may use it.

    Attributes:
        is_short: The disk has no room for the reserve.
        part: The bytes of one of its ``PARTS``.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._file: IO[bytes] | None = None
        self._is_held = False
        self.is_short = False
        self.part = MAX_BYTES // PARTS
        keep_from_children(self)

    def take(self) -> None:
        """Hold the reserve, if that leaves one part free. A node goes on without one if it fails for other reasons."""
        with self._lock:
            if self._is_held:
                return
            try:
                self._is_held = self._allocate()
                self.is_short = not self._is_held
            except OSError as error:
                self._release()
                self.is_short = error.errno in NO_SPACE

    def _allocate(self) -> bool:
        usage = shutil.disk_usage(self._directory)
        if not usage.total:  # Some file systems don't tell their size.
            return True
        size = min(MAX_BYTES, usage.total // MAX_SHARE)
        self.part = size // PARTS
        if usage.free < size + self.part:
            return False
        if self._file is None:
            self._file = tempfile.TemporaryFile(buffering=0, prefix="reserve", dir=self._directory)  # noqa: SIM115
        filesystem.allocate(self._file.fileno(), size)
        return True

    def spend(self) -> None:
        with self._lock:
            self._release()
            self.is_short = True

    def _release(self) -> None:
        self._is_held = False
        if self._file is not None:
            with contextlib.suppress(OSError):
                self._file.truncate(0)

    def descriptors(self) -> list[int]:
        return [] if self._file is None else [self._file.fileno()]

    def close(self) -> None:
        with self._lock:
            file, self._file = self._file, None
            if file is not None:
                file.close()
