"""Slots give the identical workers of a web server lasting names, data directories and ports.

A worker holds its slot by a lock on a file, which ends with its OS process. The file has the state of the
worker. These rules keep the saved states within reach of the workers:

- Workers hand their states over in turns, so the last one to stop has all of them, and is the only voter.
- A worker takes the free slot with states that was in use last. An adapter hosts nothing, so it takes no such slot.
- Each slot has a spare. A reload starts new workers before the old ones stop. A new worker must not wait for a slot
  then, or uvicorn abandons the reload.
- gunicorn stops the old workers without waiting for the new ones. So a new worker waits for the slot of a stopping
  worker. A stopping worker waits until the new workers in other slots are ready.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from itertools import count, filterfalse, islice
from pathlib import Path
from typing import Final

from barrel_p2p.disk.directory import LOCK_FILE
from barrel_p2p.disk.files import alone_in, make_directory, read_file, require_own, unusable, write_atomic
from barrel_p2p.disk.names import require_distinct
from barrel_p2p.errors import ConfigError
from barrel_p2p.options import MAX_SLOTS, Options
from barrel_p2p.support.platform import filesystem
from barrel_p2p.support.platform.forks import keep_from_children
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.node_name import file_name_of, host_of, validate_node_name
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.discovery")

SLOT: Final = "{slot}"
SLOTS: Final = "slots:"  # begins the entry of ``contact_nodes`` that stands for the workers of this machine
#: The states of a worker have one length, so that a write replaces the one before. From ``JOINING`` on it listens.
STARTING, JOINING, READY, STOPPING = b"starting", b"joining ", b"ready   ", b"stopping"
HANDING_OVER: Final = b"handover"  # follows ``STOPPING``, for one worker at a time
TAKE_S: Final = 120.0  # for a slot to become free; longer than a stop takes with default options
SUCCESSORS_S: Final = 15.0  # for new workers to become ready; gunicorn kills an old worker after 30 s
JOIN_S: Final = 4.0  # for a stopping worker to finish joining, which usually takes a second
ADAPTER_WAIT_S: Final = 1.0  # for a stopping worker, which is a poor contact; an adapter needs nothing from it
POLL_INTERVAL_S: Final = 0.1


def name_before_start(name: str, options: Options) -> Atom:
    """Check the name of a node, which contains ``{slot}`` exactly if it has slots. Raises ConfigError."""
    has_slot = isinstance(name, str) and SLOT in name
    if options.slots is None:
        if has_slot:
            raise ConfigError(f"the name {name!r:.80} needs the option slots, such as slots=4", "slots")
        return validate_node_name(name)
    if not has_slot or name.count(SLOT) > 1 or SLOT in host_of(name):
        raise ConfigError(f"with slots, the name needs one {SLOT} before its @, such as web-{SLOT}@10.0.0.7", "slots")
    validate_node_name(name.replace(SLOT, str(2 * options.slots)))
    return Atom(name)


class Slot:
    """The slot of one node.

    Args:
        pattern: The name of the node, with ``{slot}``.
        options: The options that all workers share.

    Attributes:
        is_adapter: The node will host no entities. Set it before ``take``.
    """

    def __init__(self, pattern: str, options: Options) -> None:
        assert options.slots is not None
        self._pattern = pattern
        self._options = options
        self._count = 2 * options.slots
        self._root = Path(options.data_dir or Path("data") / file_name_of(pattern.replace(SLOT, "slot"))).absolute()
        self._locks = self._root / "slots"
        self._order = self._root / "slots.order"  # the numbers of the slots, the one that was in use last first
        self.is_adapter = False
        self._number = 0
        self._handle: int | None = None
        self._earlier: list[int] = []  # held when this worker came; they stay its contacts until it is ready
        self._timer: asyncio.TimerHandle | None = None

    def descriptors(self) -> list[int]:
        return [] if self._handle is None else [self._handle]

    # --- taking and leaving -------------------------------------------------------------------------------------------

    async def take(self) -> tuple[Atom, Options]:
        """Lock a slot until ``release``. Return the name and the options of its node. Raises ConfigError."""
        if self._handle is not None:
            raise ConfigError(f"{self._name(self._number)} runs already")
        if not self._options.data_dir:
            require_distinct(self._root)
        if (self._root / LOCK_FILE).exists():
            raise ConfigError(
                f"a node without slots has used the data directory {self._root}, and no slot would have its states: "
                f"stop that node, and move the content into {self._root / '0'}",
                "data_dir",
            )
        make_directory(self._locks)
        require_own(self._locks)
        loop = asyncio.get_running_loop()
        began = loop.time()
        if not self._try_to_take(waited_s=0):
            log.info("%s waits for the slot of a worker that stops", self._pattern)
            await wait_until(lambda: self._try_to_take(loop.time() - began), POLL_INTERVAL_S)
        name, options = self._name(self._number), self._options
        # The first worker has nobody to wait for. Each later one finds it.
        contacts = (*options.contact_nodes, SLOTS + self._pattern) if self._earlier or options.contact_nodes else ()
        data_dir = self._data_dir(self._number)
        require_distinct(data_dir)
        advertised = options.advertise_port and options.advertise_port + self._number
        options = replace(options, listen_port=self.port_of(name), advertise_port=advertised)
        return name, replace(options, contact_nodes=contacts, data_dir=data_dir)

    def _try_to_take(self, waited_s: float) -> bool:
        with self._directory_lock():
            held = self._held_by_others()
            free = [number for number in self._preferred() if number not in held]
            timeout_s = ADAPTER_WAIT_S if self.is_adapter and free else TAKE_S
            if waited_s < timeout_s and (not free or {STOPPING, HANDING_OVER} & {*held.values()}):
                return False
            if not free:
                raise ConfigError(f"other workers hold all slots of {self._pattern}: raise the option slots", "slots")
            self._number, self._earlier = free[0], list(held)
            self._handle = filesystem.open_private(self._locks / str(free[0]))
            keep_from_children(self)
            filesystem.lock(self._handle)
            self._write_state(STARTING)
            self._write_order()
            return True

    def _preferred(self) -> list[int]:
        """The slots in the order in which workers take them."""
        if self.is_adapter:
            return list(islice(filterfalse(self._has_states, count()), self._count))
        return sorted(dict.fromkeys([*self._read_order(), *range(self._count)]), key=self._has_states, reverse=True)

    def workers_for(self, hosts: Collection[str]) -> int:
        """How many workers have to start, so that these hosts run. 0 if no free slot has the states of one."""
        with contextlib.suppress(ConfigError), self._directory_lock():
            held, slots = {self._number, *self._held_by_others()}, filter(self._has_states, self._preferred())
            return max((i for i, n in enumerate(slots, 1) if n not in held and self._name(n) in hosts), default=0)
        return 0

    def announce_when_ready(self, is_ready: Callable[[], bool]) -> None:
        """Tell the other workers when this one is ready. The first poll leaves the program time to register kinds."""

        loop = asyncio.get_running_loop()

        def poll() -> None:
            if is_ready():
                self._earlier = []
                self._write_state(READY)
            else:
                self._timer = loop.call_later(POLL_INTERVAL_S, poll)

        self._write_state(JOINING)
        self._timer = loop.call_later(POLL_INTERVAL_S, poll)

    async def await_successors(self, is_ready: Callable[[], bool]) -> None:
        """Keep this slot for the next worker, and wait until the workers that have started meanwhile are ready.

        A new worker first finishes joining. It may be a voter already, and can't hand over to voters it doesn't know.
        """
        self._stop_timer()
        await wait_until(is_ready, POLL_INTERVAL_S, JOIN_S)
        with contextlib.suppress(OSError):  # the node must stop in order all the same
            self._write_state(STOPPING)
        if not await wait_until(lambda: not self.starting(), POLL_INTERVAL_S, SUCCESSORS_S):
            log.warning("%s stops, although the new worker %s isn't ready", self._name(self._number), self.starting())

    def starting(self) -> str:
        return ", ".join(self.others(STARTING, JOINING))

    async def await_turn(self) -> None:
        """Wait until no other worker hands its states over. The turn lasts until ``release``.

        Hosts that stop together keep their roster, and a smaller number of workers would have no majority of it.
        """

        def take_turn() -> bool:
            with contextlib.suppress(ConfigError), self._directory_lock():  # ``release`` logs such an error
                if HANDING_OVER in self._held_by_others().values():
                    return False
                self._write_state(HANDING_OVER)
            return True

        await wait_until(take_turn, POLL_INTERVAL_S)

    def release(self) -> None:
        """Idempotent."""
        self._stop_timer()
        if self._handle is not None:
            try:
                with self._directory_lock():
                    self._write_order()
            except ConfigError as error:
                log.warning("%s", error)
            finally:
                filesystem.close_locked(self._handle)
                self._handle = None

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    # --- finding other workers ----------------------------------------------------------------------------------------

    def workers(self) -> list[Atom]:
        """The names of the workers of this machine, including this one."""
        listening = self.others(JOINING, READY, STOPPING, HANDING_OVER)
        return sorted({*map(self._name, (self._number, *self._earlier)), *listening})

    def others(self, *states: bytes) -> list[Atom]:
        """The other workers that are in one of these states. Empty if they can't be read."""
        try:
            with self._directory_lock():
                return [self._name(number) for number, state in self._held_by_others().items() if state in states]
        except ConfigError as error:
            log.warning("%s", error)
            return []

    def port_of(self, name: str) -> int:
        """The port of a node with the same options, on any machine. 0 if ports are chosen at random."""
        before, _, after = self._pattern.partition("@")[0].partition(SLOT)
        match = re.match(rf"{re.escape(before)}(\d{{1,3}}){re.escape(after)}@", name)
        first = self._options.listen_port
        return min(first + int(match[1]), 65535) if first and match else first

    def _name(self, number: int) -> Atom:
        return Atom(self._pattern.replace(SLOT, str(number)))

    # --- the files ----------------------------------------------------------------------------------------------------

    def _data_dir(self, number: int) -> Path:
        return (
            self._root / str(number) if self._options.data_dir else self._root.parent / file_name_of(self._name(number))
        )

    def _has_states(self, number: int) -> bool:
        return os.path.isdir(self._data_dir(number) / "entities")

    @contextlib.contextmanager
    def _directory_lock(self) -> Iterator[None]:
        """Testing a lock takes it for a moment, so the workers take turns."""
        try:
            with alone_in(self._locks):
                yield
        except OSError as error:
            raise unusable(self._locks, "lock the slots in", error) from None

    def _held_by_others(self) -> dict[int, bytes]:
        held = {}
        for number in sorted(int(name) for name in os.listdir(self._locks) if name.isdecimal()):
            if self._handle is None or number != self._number:
                handle = filesystem.open_private(self._locks / str(number))
                try:
                    filesystem.lock(handle)
                except BlockingIOError:
                    held[number] = os.read(handle, len(READY))
                finally:
                    filesystem.close_locked(handle)
        return held

    def _write_state(self, state: bytes) -> None:
        if self._handle is not None:
            os.lseek(self._handle, 0, os.SEEK_SET)
            os.write(self._handle, state)

    def _read_order(self) -> list[int]:
        words = (read_file(self._order, 8 * MAX_SLOTS) or b"").split()
        return [int(word) for word in words if word.isdigit() and int(word) < 2 * MAX_SLOTS]

    def _write_order(self) -> None:
        """A killed worker writes nothing, so each worker records all that run."""
        order = dict.fromkeys([*self._held_by_others(), self._number, *self._read_order()])
        write_atomic(self._order, " ".join(map(str, order)).encode())
