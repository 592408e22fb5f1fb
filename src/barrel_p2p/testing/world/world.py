"""The world: hosts, the links between them, and virtual time. A *story* is the async function of a test in it."""

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Coroutine, Iterable, Iterator, Sequence
from contextvars import Context
from random import Random
from typing import Any, Final, TypeVar

from barrel_p2p.errors import BarrelError
from barrel_p2p.storage.embedded.known import ClusterId
from barrel_p2p.support.blocks import contextmanager
from barrel_p2p.term.node_name import FINGERPRINT_DIGITS
from barrel_p2p.testing.clock import Clock
from barrel_p2p.testing.scenario import Clocks, Network
from barrel_p2p.testing.world.host import App, Host
from barrel_p2p.testing.world.links import Link, Links
from barrel_p2p.testing.world.log import Line, Log
from barrel_p2p.testing.world.loop import VirtualLoop, new_loop

Result = TypeVar("Result")

LAN: Final = Network(latency_ms=(1.0, 3.0), jitter_ms=1.0)
GOOD_CLOCKS: Final = Clocks(offset=0.05, drift_ppm=50.0)
POLL_S: Final = 0.05
READY_S: Final = 5.0


class WorldFailed(BarrelError):
    """A node had an internal error, a callback raised an exception, or the story waited in vain."""


class World:
    """Real nodes on simulated hosts. The same seed and story give the same run.

    ::

        async def story(world):
            alice, bob = await world.cluster(2)
            bob.kill()
            await world.until(lambda: not alice.node.nodes())

        World(seed=1).play(story)

    Args:
        network: The latency, the jitter and the loss of the links, and ``connect_failure``. The rest is ignored.
        clocks: The largest errors of the hosts' clocks.

    Attributes:
        hosts: All hosts, by the names of their nodes.
        rng: Randomness for the story.
        log: The last lines that the nodes have logged.
    """

    def __init__(self, seed: int = 1, *, network: Network = LAN, clocks: Clocks = GOOD_CLOCKS) -> None:
        self.seed = seed
        self.clock = Clock()
        self.rng = Random(f"story {seed}")
        self.links = Links(network, self.clock, Random(f"links {seed}"))
        self.hosts: dict[str, Host] = {}
        self._clocks = clocks
        self._subnet = "10.0"  # of the hosts whose names have no address
        self._loops: list[VirtualLoop] = []
        self._log = Log(self.clock, self._fail)
        self.log: Sequence[Line] = self._log.lines
        self._failure: WorldFailed | None = None

    @property
    def now(self) -> float:
        """Seconds since the world began."""
        return self.clock.seconds

    # --- stories ------------------------------------------------------------------------------------------------------

    def play(self, story: Callable[[World], Coroutine[Any, Any, Result]], *, limit: float = 3600.0) -> Result:
        """Run ``story(world)`` in virtual time, and return its result. The world ends with the story.

        The story has an event loop of its own, with an exact clock. It can use ``asyncio.sleep`` and tasks.

        Raises:
            WorldFailed: See there. Also if the story takes more than ``limit`` simulated seconds.
        """
        with self.running() as loop:
            task = asyncio.Task(story(self), loop=loop, context=Context())
            while not task.done() and self._failure is None:
                if not self.clock.step() or self.now > limit:
                    self._fail("the story does not end", None)
            self._raise_failure()
            return task.result()

    @contextmanager
    def running(self) -> Iterator[VirtualLoop]:
        """Yield the loop of the story to a caller that runs ``clock`` by itself. The clock raises WorldFailed."""
        outer, hooks = asyncio._get_running_loop(), sys.get_asyncgen_hooks()
        with self._log.collecting(), self._with_wall_clocks():
            try:
                yield self._new_loop("the story")
            finally:
                self._end()
                asyncio._set_running_loop(outer)
                sys.set_asyncgen_hooks(*hooks)

    @contextmanager
    def _with_wall_clocks(self) -> Iterator[None]:
        """Let ``time.time()`` show a program the clock of its host, so that a deadline that it has stored passes."""
        real_time = time.time

        def host_time() -> float:
            loop = asyncio._get_running_loop()
            host = self.hosts.get(loop.name) if isinstance(loop, VirtualLoop) else None
            return real_time() if host is None else host.wall_ms() / 1000

        time.time = host_time
        try:
            yield
        finally:
            time.time = real_time

    def _end(self) -> None:
        for loop in self._loops:
            loop.kill()
        for host in self.hosts.values():
            host.kill()
        for loop in self._loops:
            loop.close()
        for host in self.hosts.values():
            host.disk.close_files()

    def _new_loop(self, name: str, rate: float = 1.0, offset: float = 0.0) -> VirtualLoop:
        self._loops.append(new_loop(name, self.clock, self._fail, rate, offset))
        return self._loops[-1]

    def _fail(self, text: str, cause: BaseException | None) -> None:
        if self._failure is None:
            self._failure = WorldFailed(f"seed {self.seed}, at {self.now:.3f} s: {text}")
            self._failure.__cause__ = cause
            self.clock.after(0, self._raise_failure)

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure

    async def until(self, condition: Callable[[], object], within: float = 120.0) -> None:
        """Wait until ``condition()`` is true. Raises WorldFailed after ``within`` seconds."""
        deadline = self.now + within
        while not condition():
            if self.now >= deadline:
                raise WorldFailed(f"seed {self.seed}, at {self.now:.3f} s: waited {within:g} s in vain")
            await asyncio.sleep(POLL_S)

    # --- hosts --------------------------------------------------------------------------------------------------------

    def host(self, name: str) -> Host:
        """Return the host of a node, and make it if it is new. A name without ``@`` gets an address of its own."""
        if "@" not in name:
            number = len(self.hosts) + 1
            known = (whole for whole in self.hosts if whole.startswith(f"{name}@"))
            name = next(known, f"{name}@{self._subnet}.{number >> 8}.{number & 255}")
        if name not in self.hosts:
            self.hosts[name] = Host(name, self.links, self._clocks, Random(f"{name} {self.seed}"), self._new_loop)
        return self.hosts[name]

    async def start(self, name: str, app: App | None = None, **options: Any) -> Host:
        """Start a node, as ``Host.start`` does."""
        return await self.host(name).start(app, **options)

    async def client(self, app: App | None = None, **options: Any) -> Host:
        """Start a node like ``barrel_p2p.client``, on a new host."""
        digits = self.rng.randbytes(FINGERPRINT_DIGITS // 2).hex()
        return await self.start(f"client-{digits}", app, **options)

    async def cluster(self, size: int, app: App | None = None, **options: Any) -> list[Host]:
        """Start the nodes ``n1``, ``n2``, ..., and wait until all know each other and are ready.

        The cluster is initialized, as by ``barrel entities init``, unless ``auto_init`` is given.
        ``n1`` is the others' contact. A node that doesn't get ready is waited for only ``READY_S`` seconds.
        """
        hosts = []
        for number in range(1, size + 1):
            host = self.host(f"n{number}")
            host._first_cluster = ClusterId("simulated")
            hosts.append(await host.start(app, **options))
            options.setdefault("contact_nodes", (host.name,))
        await self.until(lambda: all(len(host.node.members()) == size for host in hosts))
        deadline = self.now + READY_S
        await self.until(lambda: self.now >= deadline or all(host.node.ready for host in hosts))
        return hosts

    # --- links --------------------------------------------------------------------------------------------------------

    def link(self, source: Host, target: Host) -> Link:
        """Return one direction between two hosts, in order to set its ``latency_ms`` or ``bandwidth``."""
        return self.links.between(source.port, target.port)

    def cut(self, source: Host, target: Host, *, one_way: bool = False) -> None:
        """Break the link between two hosts. With ``one_way``, packets still get from ``target`` to ``source``."""
        self.partition([source], [target], one_way=one_way)

    def partition(self, some: Iterable[Host], others: Sequence[Host], *, one_way: bool = False) -> None:
        """Break all links between two groups. With ``one_way``, packets still get from ``others`` to ``some``."""
        for source in some:
            for target in others:
                self.link(source, target).cut = True
                if not one_way:
                    self.link(target, source).cut = True
            source.port.disturb()

    def heal(self) -> None:
        """Mend all links that ``cut`` and ``partition`` have broken."""
        self.links.heal()
