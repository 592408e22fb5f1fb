"""The pins whose files may not be on the disk yet.

A file whose flush has failed reads as zeros once Linux has dropped its pages, and a damaged pin locks its peer out. So
such a file is written anew. If that fails too, the file is removed until the disk takes it. The node still has the pin.
"""

from __future__ import annotations

import contextlib
import logging
import threading
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from barrel_p2p.disk.files import remove_file, sync_file, write_atomic
from barrel_p2p.disk.pending import RETRY_S
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.threads import start_without_context

log = logging.getLogger("barrel_p2p.keys")


class UnflushedPins:
    """Tracks the pins that are written, but not yet flushed to the disk.

    ``sync`` and ``close`` need no lock. Callers of the other methods hold ``lock``, which guards the pins' files.
    """

    def __init__(self, lock: AbstractContextManager[Any]) -> None:
        self._lock = lock
        self._keys: dict[Path, bytes] = {}  # until the file is flushed, replaced or removed
        self._retry: threading.Timer | None = None
        self._is_closed = False

    def create(self, path: Path, key: bytes, *, sync: bool) -> None:
        """Write a pin that has no file. Without ``sync``, the method ``sync`` must follow. Raises ConfigError."""
        try:
            write_atomic(path, key, sync=sync)
        except ConfigError:
            _remove(path)  # The flush of the directory fails after the rename.
            raise
        if not sync:
            self._keys[path] = key

    def sync(self, path: Path) -> None:
        key = self._keys.get(path)
        if key is None:
            return
        try:
            sync_file(path)
        except ConfigError as error:
            log.error("%s. The pin is written anew", error)
            self._write_all()
        else:
            with self._lock:
                if self._keys.get(path) is key and path.exists():
                    del self._keys[path]

    def write_anew(self, path: Path) -> None:
        """Make sure that a pin is on the disk. Raises ConfigError."""
        if path in self._keys:
            write_atomic(path, self._keys[path])
            del self._keys[path]

    def discard(self, path: Path) -> None:
        self._keys.pop(path, None)

    def close(self) -> None:
        self._is_closed = True
        if (retry := self._retry) is not None:
            retry.cancel()

    def _write_all(self) -> None:
        with self._lock:
            for path in list(self._keys):
                try:
                    self.write_anew(path)
                except ConfigError:
                    _remove(path)
            if self._keys and self._retry is None and not self._is_closed:
                self._retry = threading.Timer(RETRY_S, self._try_again)
                self._retry.daemon = True
                start_without_context(self._retry)

    def _try_again(self) -> None:
        with self._lock:
            self._retry = None
            if not self._is_closed:
                self._write_all()


def _remove(path: Path) -> None:
    with contextlib.suppress(ConfigError):
        remove_file(path)
