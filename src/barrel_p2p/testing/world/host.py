"""A simulated machine, on which one node runs at a time."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable
from contextvars import Context
from random import Random
from typing import Any, Final

from barrel_p2p.entities.hosts.initialization import Initialization
from barrel_p2p.errors import BarrelError, ConfigError, FlushError, NotConnected
from barrel_p2p.node.client import BaseClient
from barrel_p2p.node.node import Node
from barrel_p2p.process.current import runtime_of
from barrel_p2p.storage.embedded.known import ClusterId
from barrel_p2p.support.futures import set_exception, set_result
from barrel_p2p.term.node_name import fingerprint_in, validate_node_name
from barrel_p2p.testing.scenario import Clocks
from barrel_p2p.testing.world.disk import Drive
from barrel_p2p.testing.world.environment import SimulatedEnvironment
from barrel_p2p.testing.world.links import Links
from barrel_p2p.testing.world.loop import VirtualLoop

EPOCH_MS: Final = 1_800_000_000_000  # the wall time at which a world begins
MAX_UPTIME_S: Final = 1_000.0  # of a host when the world begins, so that monotonic clocks differ

App = Callable[[Node], Any]


class Killed(BarrelError):
    """The node ended before it had finished what it was asked to do."""


class Host:
    """A machine with a disk, clocks and a network cable. ``World.host`` makes one.

    Attributes:
        name: The name of its node.
        node: The node that runs, or that ran last.
        disk: Its files, and their faults.
        loss: What the end of its last node has raised, because messages or writes may be lost.
    """

    node: Node
    loss: BarrelError | None = None

    def __init__(
        self, name: str, links: Links, clocks: Clocks, rng: Random, new_loop: Callable[..., VirtualLoop]
    ) -> None:
        self.name = validate_node_name(name)
        self.disk = Drive()
        self.port = links.add_port(self.name)
        self._links = links
        self._clock = links.clock
        self._rng = rng
        self._new_loop = new_loop
        self._rate = 1 + rng.uniform(-1, 1) * clocks.drift_ppm / 1e6
        self._uptime = rng.uniform(0, MAX_UPTIME_S)
        self._wall_offset_ms = EPOCH_MS + rng.uniform(-1000, 1000) * clocks.offset
        self._app: App | None = None
        self._first_cluster: ClusterId | None = None  # The next start finds itself initialized with this id.
        self._options: dict[str, Any] = {}
        self._loop: VirtualLoop | None = None  # while the process of the node exists
        self._blocked_until = self._frozen_until = self._full_until = self._hung_until = 0
        self._waiting: dict[asyncio.Future[Any], None] = {}  # of other loops, for results of this one

    def __repr__(self) -> str:
        return f"<Host {self.name}>"

    @property
    def running(self) -> bool:
        """Whether the process of the node exists."""
        return self._loop is not None

    def wall_ms(self) -> int:
        return int(self._clock.ms * self._rate + self._wall_offset_ms)

    # --- the node -----------------------------------------------------------------------------------------------------

    async def start(self, app: App | None = None, **options: Any) -> Host:
        """Switch the host on, and start a node. Raises what ``Node.start`` or ``app`` raises.

        Args:
            app: A plain or async function that gets the node, within ``async with Node(...)``. The node goes on when
                the function has returned. Default: the function of the last start.
            options: Options of ``Node``. They are added to those of the last start.
        """
        if self.running:
            raise ConfigError(f"{self.name} runs already")
        self._app, self._options = app or self._app, self._options | options
        self.node = (Node if fingerprint_in(self.name) is None else BaseClient)(self.name, **self._options)
        rng = Random(self._rng.getrandbits(64))
        self.node._environment = self._environment = SimulatedEnvironment(self._links, self.disk, rng, self.wall_ms)
        self.loss = None
        self.port.powered = True
        loop = self._loop = self._new_loop(self.name, self._rate, self._uptime)
        self._stopping, started = loop.create_future(), self._result()
        self._main = loop.create_task(self._program(started), context=Context())
        await started
        return self

    async def _program(self, started: asyncio.Future[None]) -> None:
        loop = self._loop
        assert loop is not None
        try:
            async with self.node:
                self._initialize()
                if self._app is not None and inspect.isawaitable(result := self._app(self.node)):
                    await result
                set_result(started, None)
                await self._stopping
        except Exception as error:
            if not started.done():
                started.set_exception(error)
            elif isinstance(error, FlushError | NotConnected):
                self.loss = error
            else:
                loop.call_exception_handler({"message": "the program has crashed", "exception": error})
        if self._loop is loop:
            self.kill()

    def _initialize(self) -> None:
        """Only once, because a host whose disk is replaced must forget it."""
        cluster, self._first_cluster = self._first_cluster, None
        if cluster is not None and self.node.options.auto_init is None:
            self.node._service(Initialization).known.record_cluster(cluster)

    async def stop(self) -> None:
        """Stop the node gracefully, and wait until its process has ended."""
        if self.running:
            set_result(self._stopping, None)
            await asyncio.wait([self._result()])

    async def restart(self, **options: Any) -> Host:
        """Stop the node gracefully if it runs, and start it again."""
        await self.stop()
        return await self.start(**options)

    def run(self, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> asyncio.Future[Any]:
        """Call a plain or async function in a new process of the node. Return the future of its result.

        ::

            assert await alice.run(call, entity("cart", "ann"), "show") == ["tea"]

        The future raises ``Killed`` if the node ends first.
        """

        async def process() -> Any:
            with runtime_of(self.node).block():
                result = function(*args, **kwargs)
                return await result if inspect.isawaitable(result) else result

        if self._loop is None:
            raise Killed(f"{self.name} does not run")
        result, task = self._result(), self._loop.create_task(process(), context=Context())

        def finished(_: object) -> None:
            error = Killed(f"the task on {self.name} was cancelled") if task.cancelled() else task.exception()
            if error is None:
                set_result(result, task.result())
            else:
                set_exception(result, error)

        task.add_done_callback(finished)
        result.add_done_callback(lambda _: result.cancelled() and task.cancel())  # this also keeps the task alive
        return result

    def _result(self) -> asyncio.Future[Any]:
        """Return a future of the caller's loop that fails when the process ends."""
        future = asyncio.get_running_loop().create_future()
        self._waiting[future] = None
        future.add_done_callback(lambda _: self._waiting.pop(future, None))
        return future

    # --- faults -------------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """End the process at once, like ``kill -9``. The host goes on, and refuses the packets of peers."""
        loop, self._loop = self._loop, None
        if loop is None:
            return
        loop.kill()
        self._environment.release()
        self._blocked_until = self._frozen_until = 0
        self.port.frozen = False
        for future in list(self._waiting):
            if not future.done():
                future.set_exception(Killed(f"{self.name} has ended"))
                future.exception()  # nobody has to ask

    def power_off(self) -> None:
        """Cut the power. The host falls silent, and its disk loses what was not flushed."""
        self.kill()
        self.port.powered = False
        self.disk.lose_power()
        self._uptime = -self._clock.seconds * self._rate

    def block(self, seconds: float) -> None:
        """Block the event loop. The connections stay alive, because a thread of a real node keeps them so."""
        if self._loop is not None:
            self._loop.paused = True
            self._blocked_until = max(self._blocked_until, self._clock.ms + int(seconds * 1000))
            self._clock.after(seconds * 1000, self._thaw)

    def freeze(self, seconds: float) -> None:
        """Stop the whole process, like ``SIGSTOP`` or the pause of a virtual machine."""
        if self._loop is not None:
            self.block(seconds)
            self._frozen_until = max(self._frozen_until, self._clock.ms + int(seconds * 1000))
            self.port.frozen = True
            self.port.disturb()

    def _thaw(self) -> None:
        self.port.frozen = self._clock.ms < self._frozen_until
        if self._loop is not None and self._clock.ms >= self._blocked_until:
            self._loop.resume()

    def fill_disk(self, seconds: float) -> None:
        """Let writes to the disk fail for a while, also across a restart of the node."""
        self.disk.full = True
        self._full_until = max(self._full_until, self._clock.ms + int(seconds * 1000))
        self._clock.after(seconds * 1000, self._free_disk)

    def _free_disk(self) -> None:
        self.disk.full = self._clock.ms < self._full_until

    def hang_disk(self, seconds: float) -> None:
        """Let each use of the disk wait for a while. An event loop that uses it meanwhile is blocked until the end."""
        self._hung_until = max(self._hung_until, self._clock.ms + int(seconds * 1000))
        self.disk.hang.begin(self._block_on_disk)
        self._clock.after(seconds * 1000, self._resume_disk)

    def _block_on_disk(self) -> bool:
        is_own_loop = self._loop is not None and asyncio._get_running_loop() is self._loop
        if is_own_loop:
            self.block((self._hung_until - self._clock.ms) / 1000)
        return is_own_loop

    def _resume_disk(self) -> None:
        if self._clock.ms >= self._hung_until:
            self.disk.hang.end()

    def unplug(self) -> None:
        """Cut the host off from all others, until ``plug_in``."""
        self.port.plugged_in = False
        self.port.disturb()

    def plug_in(self) -> None:
        self.port.plugged_in = True

    def jump_clock(self, seconds: float) -> None:
        """Set the wall clock forward or back."""
        self._wall_offset_ms += seconds * 1000
