"""``ready_file``: a file that shows probes whether a node is healthy. A probe then needs no program in Python.

The event loop has a thread renew the time of the file, so a blocked loop leaves an old file. A node that stops
removes the file.

A script beside a node has the node's environment, and so its client gets the same option. A named node therefore locks
a second file, and a client leaves the ready file alone while that lock is held.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

from barrel_p2p.distribution.context import NodeService
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.executors import OrderedExecutor, in_own_thread
from barrel_p2p.support.platform import filesystem
from barrel_p2p.support.platform.forks import open_for_lock
from barrel_p2p.support.threads import make_way

log = logging.getLogger("barrel_p2p.ready_file")

PERIOD_S: Final = 2.0  # between two renewals; the shortest time that every `find` can ask for is a minute
FIRST_S: Final = 0.1  # The poll interval while the node isn't ready. Rolling updates wait for it.


class ReadyFile(NodeService):
    """Keeps the file while ``is_ready`` returns True, until ``stop``."""

    def __init__(self, path: Path, is_ready: Callable[[], bool], *, is_client: bool = False) -> None:
        self._path = path
        self._is_ready = is_ready
        self._is_client = is_client
        self._lock_path = path.parent / f".{path.name}.barrel-lock"
        self._lock: int | None = None
        self._refused = False
        self._exists = False
        self._is_wanted = False
        self._thread = OrderedExecutor("barrel_p2p-ready-file")
        self._updating: Future[None] | None = None
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.Handle | None = None

    async def clear(self) -> None:
        """Remove what a killed node has left. Raises ConfigError if the file can't be written."""
        await in_own_thread(self._clear)

    def start(self) -> None:
        self._timer = self._loop.call_soon(self._renew)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _clear(self) -> None:
        if not self._may_change():
            return
        path = self._path
        try:
            if not self._has_other_owner():
                path.unlink(missing_ok=True)
        except OSError as error:
            raise ConfigError(f"ready_file: can't replace {path}: {error.strerror}", "ready_file") from None
        if not os.access(path.parent, os.W_OK | os.X_OK):
            raise ConfigError(f"ready_file: {path.parent} must be a directory that this user can write", "ready_file")

    def check(self) -> None:
        """Have the file removed now if the node is no longer ready."""
        if self._is_wanted and not self._is_ready():
            self._stop_timer()
            self._renew()

    def _renew(self) -> None:
        self._is_wanted = self._is_ready()
        self._timer = self._loop.call_later(PERIOD_S if self._is_wanted else FIRST_S, self._renew)
        self._update_soon()

    def _update_soon(self) -> None:
        """One update waits at most, however long the disk hangs."""
        if self._updating is None or self._updating.running() or self._updating.done():
            self._updating = self._thread.submit(self._update)
            make_way(self._updating.done)

    def _update(self) -> None:
        self._take_lock()
        if not self._may_change():
            return
        if not self._is_wanted:
            if self._exists:
                self._remove()
            return
        try:
            self._path.touch()
            self._exists, self._refused = True, False
        except OSError as error:
            if not self._refused:
                log.warning("can't write the ready_file %s, so probes fail: %s", self._path, error.strerror)
            self._refused = True

    def _take_lock(self) -> None:
        """Workers share a ready file. One of them has the lock, and another takes it when that worker ends."""
        if not self._is_client and self._lock is None:
            with suppress(OSError):
                self._lock = _locked(partial(filesystem.open_private, self._lock_path, follow_links=False))

    def _may_change(self) -> bool:
        return not (self._is_client and self._has_other_owner())

    def _has_other_owner(self) -> bool:
        try:
            filesystem.close_locked(_locked(partial(filesystem.open_to_read, self._lock_path)))
        except BlockingIOError:
            return True
        except PermissionError:  # The node beside a client may run as another user.
            return self._is_client
        except OSError:  # No node has left a lock here.
            pass
        return False

    async def drain(self) -> None:
        self._stop_timer()
        self._is_wanted = False
        await asyncio.shield(asyncio.wrap_future(self._thread.submit(self._remove)))

    async def stop(self) -> None:
        """Remove the file and its lock."""
        self._stop_timer()
        self._is_wanted = False
        await in_own_thread(self._close)

    def _close(self) -> None:
        self._thread.shutdown()
        self._remove()
        lock, self._lock = self._lock, None
        if lock is not None:
            with suppress(OSError):
                filesystem.remove_locked(self._lock_path, lock)

    def _remove(self) -> None:
        self._exists = False
        if not self._may_change():
            return
        try:
            self._path.unlink(missing_ok=True)
        except OSError as error:
            log.warning("can't remove the ready_file %s: %s", self._path, error.strerror)


def _locked(open_file: Callable[[], int]) -> int:
    descriptor = open_for_lock(open_file)
    try:
        filesystem.lock(descriptor)
    except OSError:
        filesystem.close_locked(descriptor)
        raise
    return descriptor
