"""The files with which the workers of one machine share their slots. Each method waits for the disk.

A worker holds its slot by a lock on a file, which ends with its OS process. The file has the state of the worker.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, filterfalse, islice
from pathlib import Path

from msgspec import Struct

from barrel_p2p.disk.directory import LOCK_FILE
from barrel_p2p.disk.files import alone_in, make_directory, read_file, require_own, unusable, write_atomic
from barrel_p2p.errors import ConfigError
from barrel_p2p.options import MAX_SLOTS
from barrel_p2p.support.platform import filesystem
from barrel_p2p.support.platform.forks import open_for_lock

_STATE_BYTES = 8


class Snapshot(Struct, frozen=True):
    """The slots at one moment.

    Attributes:
        held: The states of the other workers, by the numbers of their slots.
        with_states: The slots that have saved states, in the order in which workers take them.
    """

    held: dict[int, bytes] = {}
    with_states: list[int] = []


class SlotFiles:
    """The files as one worker sees them. Only one thread at a time may use them.

    Args:
        data_dir_of: Returns the data directory of a slot.
    """

    def __init__(self, root: Path, size: int, data_dir_of: Callable[[int], Path]) -> None:
        self._root = root
        self._size = size
        self._data_dir_of = data_dir_of
        self._locks = root / "slots"
        self._order = root / "slots.order"  # the numbers of the slots, the one that was in use last first
        self._handle: int | None = None
        self.number = 0

    @property
    def is_taken(self) -> bool:
        return self._handle is not None

    def prepare(self) -> None:
        if (self._root / LOCK_FILE).exists():
            raise ConfigError(
                f"a node without slots has used the data directory {self._root}, and no slot would have its states: "
                f"stop that node, and move the content into {self._root / '0'}",
                "data_dir",
            )
        make_directory(self._locks)
        require_own(self._locks)

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        """Testing a lock takes it for a moment, so the workers take turns. Raises ConfigError."""
        try:
            with alone_in(self._locks):
                yield
        except OSError as error:
            raise unusable(self._locks, "lock the slots in", error) from None

    def snapshot(self) -> Snapshot:
        with self.locked():
            return Snapshot(self.held_by_others(), list(filter(self._has_states, self.preferred())))

    def release(self) -> None:
        """Idempotent. Raises ConfigError, but releases the slot all the same."""
        if self._handle is not None:
            try:
                with self.locked():
                    self._write_order()
            finally:
                filesystem.close_locked(self._handle)
                self._handle = None

    def write_state(self, state: bytes) -> None:
        """All states have one length, so that a write replaces the one before. Raises OSError."""
        assert len(state) == _STATE_BYTES
        if self._handle is not None:
            os.lseek(self._handle, 0, os.SEEK_SET)
            os.write(self._handle, state)

    # --- within ``locked`` --------------------------------------------------------------------------------------------

    def take(self, number: int, state: bytes) -> None:
        self.number = number
        self._handle = self._open(number)
        filesystem.lock(self._handle)
        self.write_state(state)
        self._write_order()

    def held_by_others(self) -> dict[int, bytes]:
        held = {}
        for number in sorted(int(name) for name in os.listdir(self._locks) if name.isdecimal()):
            if self._handle is None or number != self.number:
                handle = self._open(number)
                try:
                    filesystem.lock(handle)
                except BlockingIOError:
                    held[number] = os.read(handle, _STATE_BYTES)
                finally:
                    filesystem.close_locked(handle)
        return held

    def _open(self, number: int) -> int:
        return open_for_lock(partial(filesystem.open_private, self._locks / str(number)))

    def preferred(self) -> list[int]:
        """The slots in the order in which hosts take them."""
        return sorted(dict.fromkeys([*self._read_order(), *range(self._size)]), key=self._has_states, reverse=True)

    def without_states(self) -> list[int]:
        return list(islice(filterfalse(self._has_states, count()), self._size))

    def _has_states(self, number: int) -> bool:
        return os.path.isdir(self._data_dir_of(number) / "entities")

    def _read_order(self) -> list[int]:
        words = (read_file(self._order, 8 * MAX_SLOTS) or b"").split()
        return [int(word) for word in words if word.isdigit() and int(word) < 2 * MAX_SLOTS]

    def _write_order(self) -> None:
        """A killed worker writes nothing, so each worker records all that run."""
        order = dict.fromkeys([*self.held_by_others(), self.number, *self._read_order()])
        write_atomic(self._order, " ".join(map(str, order)).encode())
