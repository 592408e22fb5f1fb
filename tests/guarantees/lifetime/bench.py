"""The nodes on which an operation is tried. They share one event loop, which is real or simulated."""

import asyncio
import contextvars
import itertools
import logging
import re
from collections import Counter
from contextlib import asynccontextmanager
from pathlib import Path

import barrel_p2p as bp
from barrel_p2p import ChildSpec, DynamicSupervisor, Supervisor, global_, method, via
from barrel_p2p.testing.outages import Outages
from barrel_p2p.testing.world.environment import SimulatedEnvironment
from harness.internals import runtime_of
from harness.waiting import LIMIT

POOL = via("pool", "workers")
MOMENT_S = 0.002  # long enough for a wait
PROMPT_S = 6  # of simulated time; a little more than the default timeout of a call


class Worker(bp.GenServer):
    async def init(self):
        await asyncio.sleep(MOMENT_S)

    @method(concurrent=True)
    async def work(self):
        await asyncio.sleep(MOMENT_S)

    @method(concurrent=True, idempotent=True)
    async def look_up(self):
        await asyncio.sleep(MOMENT_S)

    @method
    async def count(self):
        for number in range(2):
            await asyncio.sleep(MOMENT_S)
            yield number

    @method(concurrent=True, cancellable=True)
    async def share(self):
        await self._share(1)

    @bp.batched(2, wait=MOMENT_S)
    async def _share(self, items):
        await asyncio.sleep(MOMENT_S)
        return items


class Holder(bp.GenServer):
    async def init(self):
        await asyncio.sleep(MOMENT_S)
        yield
        await asyncio.sleep(MOMENT_S)


class Cart(bp.Entity):
    kind = "cart"

    async def init(self, key, state=None): ...

    @method
    async def add(self):
        await self.save(1)

    @method(atomic=True)
    async def pay(self):
        await self.save(2)

    @method
    async def count(self):
        yield 1


class Tree(Supervisor):
    async def init(self):
        return [ChildSpec("one", Worker, name="one"), ChildSpec("two", Worker)]


class Nothing:
    """The least that ``node.replicate`` takes."""

    def write(self, *_):
        return bp.Applied()

    merge = merge_custom = tidy = write

    def snapshot(self, *_, python):
        return iter(())

    def comparable(self):
        return None


async def echo(stream):
    async for piece in stream:
        await stream.write(piece)


class Bench:
    """``node`` is under test, in a cluster of three. The node ``far`` has not joined them.

    Args:
        world: The simulated world, or None for real nodes. Their files are in the current directory.
        options: Options of the nodes.

    Attributes:
        timeout_s: An operation that takes longer hangs.
        pid: A server on ``node``.
        promised: The keys that have to arrive in ``peer_map``.
    """

    def __init__(self, world, caplog, **options):
        self.world = world
        self.timeout_s = PROMPT_S if world else LIMIT
        self._caplog = caplog
        self._options = {"cookie": "secret", "discovery_dir": "discovery"}
        self._outages = Outages()
        self._numbers = itertools.count()
        self._context = contextvars.Context()
        self.nodes = [self._new_node(name, options) for name in ("own", "peer", "third", "far")]
        self.node = self.nodes[0]
        self.peer = self.nodes[1].name
        self.far = self.nodes[3].name
        self.spare = self._new_node("spare", options)
        self.pid = None
        self.promised = set()

    def _new_node(self, name, options):
        node = bp.Node(f"{name}@127.0.0.1", **self._options, **options)
        node._environment = self._outages
        if world := self.world:
            host = world.host(node.name)
            host.port.powered = True
            node._environment = SimulatedEnvironment(world.links, host.disk, world.rng, host.wall_ms)
        node.export(asyncio.sleep, module="m")
        node.streams.register_acceptor("echo", echo)
        return node

    def new_client(self):
        return bp.client(**self._options, contact_nodes=[self.peer])

    def new_key(self):
        return f"key{next(self._numbers)}"

    @asynccontextmanager
    async def running(self, needs):
        """The block is a process of ``node``. ``needs`` may name ``entities``, ``voters`` and ``backup``."""
        own, peer, third, far = self.nodes
        for node in (peer, third, far):
            await node.start()
        await own.__aenter__()
        try:
            await asyncio.gather(own.join(peer.name), third.join(peer.name))
            self._context = contextvars.copy_context()
            await self._start_services(own, peer)
            if "entities" in needs:
                for node in (own, peer, third):
                    node.entities.register(Cart)
                await Cart.ref("first", timeout=30).add()
            if "backup" in needs:
                await own.entities.backup(Cart, "backup")
            await asyncio.sleep(own.options.lease_ms / 1000 + 1 if "voters" in needs else 0.3)
            yield
        finally:
            for node in self.nodes:
                if node._running and not self.world:
                    await self._outages.kill(node)
            await own.__aexit__(None, None, None)

    async def _start_services(self, own, peer):
        self.pid = await Worker.start(name="worker")
        self.replica = own.replicate("replica", Nothing(), anti_entropy_ms=0)
        self.map = own.maps.open("map")
        self.peer_map = peer.maps.open("map")
        peer.reminders.handle("due", lambda key, _: self.peer_map.update({key[1]: 1}))
        bp.unlink(await DynamicSupervisor.start_link(name="dynamic"))
        bp.unlink(await Supervisor.start_link([ChildSpec("child", Worker)], name="static"))
        for name in ("worker", POOL, global_("worker")):
            await Worker.start(name=name, node=peer)
        peer.pools.export(POOL)

    def start_task(self, coroutine, *, in_process):
        """Run a plain task. With ``in_process`` it inherits the process of ``async with Node``."""
        return asyncio.create_task(coroutine, context=self._context.copy() if in_process else contextvars.Context())

    def cut_off(self):
        own, *others = (node.name for node in self.nodes)
        if self.world:
            self.world.partition([self.world.hosts[own]], [self.world.hosts[name] for name in others])
        else:
            self._outages.cut({own}, set(others))

    def has_warned(self, pattern):
        if self.world:
            return any(re.search(pattern, line.text) for line in self.world.log if line.level >= logging.WARNING)
        return any(re.search(pattern, message) for message in self._caplog.messages)

    def complaints(self):
        """What asyncio has logged, and internal errors. A simulated world fails at once for both."""
        records = self._caplog.records
        return [one.getMessage() for one in records if one.name == "asyncio" or "internal error" in one.getMessage()]

    def census(self):
        """Count what an operation could leave behind. Entities and the children of supervisors have an owner."""
        found = Counter(map(_kind_of, asyncio.all_tasks()))
        for node in self.nodes:
            runtime = runtime_of(node)
            found["process"] -= len(runtime.supervisors) + len(node.entities.running(Cart))
            found["block"] += sum(process.coro is None for process in runtime.processes.values())
            found["name"] += len(runtime.names) + len(node.global_.registered_names())
            found["alias"] += len(runtime.aliases)
            found["stream"] += len(node.streams._open)
            found["lock"] += node.election.is_leader("lock")
        found["file"] = len(list(Path().iterdir()))
        return found


def _kind_of(task):
    return "process" if task.get_name() == "process" else f"task {task.get_coro().__qualname__}"
