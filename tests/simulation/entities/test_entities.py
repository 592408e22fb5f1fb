"""Entities of simulated hosts that die, stop, freeze and lose each other, while clients add lines to them.

``TEST_SEEDS=1000`` runs many more of them, and ``TEST_FIRST_SEED=1000`` others.
"""

import asyncio
from dataclasses import dataclass
from functools import partial

import pytest

from barrel_p2p import BarrelError, CallTimeout, GenServer, call, entity
from barrel_p2p.testing.scenario import Clocks, Network
from barrel_p2p.testing.world import Host, World
from harness.pools import series
from harness.samples import seeds

pytestmark = pytest.mark.slow

SEEDS = seeds(1, first=1)

KIND = "conversation"
LEASE = 2.0
TIMEOUT = 25.0  # of a client
NETWORK = Network(latency_ms=(1, 20), jitter_ms=2, loss=0.005)


@dataclass
class Line:
    text: str
    number: int
    node: object
    began: float
    fate: str = "unknown"


class Conversation(GenServer):
    def __init__(self, story, host):
        self.story, self.host, self.node = story, host, host.node

    async def init(self, key, state=None):
        self.key, self.lines = key, state or []

    async def handle_call(self, text, from_):
        if text != "read":
            self.story.check_alone(self.host, self.key)
            rng = self.story.world.rng
            await asyncio.sleep(rng.random() * (1.5 if rng.random() < 0.1 else 0.01))
            self.lines.append(text)
            await self.save(self.lines)
            return "ok"
        return self.lines


class Conversations:
    """Five hosts, eight clients with a key each, and the faults in a random order."""

    def __init__(self, world, faults, quorum=None):
        self.world, self.rng, self.faults, self.quorum = world, world.rng, faults, quorum
        self.hosts = [world.host(f"n{number}") for number in range(5)]
        self.lines = {f"k{number}": [] for number in range(8)}
        self.problems = []
        self.trusted_from = 0.0  # after a partition without a quorum
        self.is_split = self.is_over = False

    def live(self):
        return [host for host in self.hosts if host.running]

    async def play(self):
        await self.start_all()
        clients = asyncio.gather(*map(self.talk, self.lines))
        errors = asyncio.create_task(self.err())
        for fault in self.rng.sample(self.faults, len(self.faults)):
            if len(self.live()) < 4:
                await self.start_all()
            await getattr(self, fault)(self.rng.choice(self.live()))
            self.check_gauges()
            if self.rng.random() < 0.7:
                if self.rng.random() < 0.3 and self.quorum is None:
                    self.hosts = [*self.hosts[:5], self.world.host("n5")]
                await self.start_all()
        errors.cancel()
        await self.start_all()
        await asyncio.sleep(2 * LEASE)
        self.is_over = True
        await clients
        if not any(line.fate == "acknowledged" for lines in self.lines.values() for line in lines[-4:]):
            self.problems.append("no client is served at the end")
        if not any("always" in host.node.entities.running(KIND) for host in self.hosts):
            self.problems.append("the key that always runs doesn't run")
        for key, lines in self.lines.items():
            self.check_lines(lines, await self.hosts[0].run(call, entity(KIND, key), "read", TIMEOUT))
        return self.problems

    def check_gauges(self):
        for host in self.live():
            if series(host, "entities.running") != {(KIND,): len(host.node.entities.running(KIND))}:
                self.problems.append(f"the metric of {host.name} miscounts its entities")

    async def start(self, host):
        def app(node):
            server = partial(Conversation, self, host)
            node.entities.register(KIND, server, idle_timeout=3.5, always=("always",), quorum=self.quorum)

        if not host.running:
            contacts = [other.name for other in self.hosts]
            await host.start(app, contact_nodes=contacts, lease_ms=int(LEASE * 1000), net_ticktime_ms=4000)

    async def start_all(self):
        if len(self.live()) < len(self.hosts):
            for host in self.hosts:
                await self.start(host)
            await asyncio.sleep(1.5 * LEASE)

    async def talk(self, key):
        """Add numbered lines to one key, each on a random node, one after the other."""
        lines = self.lines[key]
        while not self.is_over:
            host = self.rng.choice(self.live())
            lines.append(line := Line(f"{key}-{len(lines)}", len(lines), host.node, self.world.now))
            try:
                await host.run(call, entity(KIND, key), line.text, TIMEOUT)
                line.fate = "acknowledged"
            except BarrelError as error:
                if isinstance(error, CallTimeout) and "not sent" in str(error):
                    line.fate = "not sent"
            await asyncio.sleep(self.rng.random() * 4)

    # --- faults -------------------------------------------------------------------------------------------------------

    async def suffer(self):
        await asyncio.sleep(LEASE * (2 + self.rng.random()))

    async def kill(self, host):
        """The process dies, or the whole machine falls silent."""
        host.kill()
        if self.quorum is None:
            host.disk.wipe()
        if self.rng.random() < 0.5:
            host.unplug()
        await self.suffer()
        host.plug_in()

    async def stop(self, host):
        await asyncio.gather(self.leave(host), self.suffer())

    async def stop_some(self, _):
        async def restart(host):
            await asyncio.sleep(self.rng.random() / 2)
            await self.leave(host)
            await asyncio.sleep(self.rng.random() * 1.5)
            await self.start(host)

        await asyncio.gather(*map(restart, self.rng.sample(self.live(), 2)), self.suffer())

    async def leave(self, host):
        await host.stop()
        if left := host.node.entities.running(KIND):
            self.problems.append(f"{host.name} left with the processes of {left}")
        if self.quorum is None and self.rng.random() < 0.5:
            host.disk.wipe()  # it comes back on another machine

    async def freeze(self, host):
        host.freeze(self.rng.random() * 4 * LEASE)
        await self.suffer()

    async def split(self, _):
        some = self.rng.sample(self.hosts, 2)
        self.world.partition(some, [host for host in self.hosts if host not in some])
        self.is_split = True
        if self.quorum is None:
            self.trusted_from = float("inf")
        await self.suffer()
        self.world.heal()
        self.is_split = False
        if self.quorum is None:
            await self.world.until(self.have_met)
            self.trusted_from = self.world.now + LEASE

    def have_met(self):
        return all(len(host.node.members()) == len(self.live()) for host in self.live())

    async def err(self):
        """Now and then a node takes others for dead.

        Their heartbeats come too late, and it is connected with them. Or it loses the connection with one of them. A
        key is safe then while a third host knows better. Two hosts may stop meanwhile, so this needs five.
        """
        while True:
            await asyncio.sleep(self.rng.random() * 20)
            host, *others = self.rng.sample(self.live(), len(self.live()))
            if self.is_split:
                continue
            if len(others) >= 4 and self.rng.random() < 0.5:
                host.run(host.node.disconnect, others[0].name)
                continue
            links = [self.world.link(other, host) for other in others]
            delay = LEASE * (1 + self.rng.random() / 2)
            for link in links:
                link.latency_ms += 1000 * delay
            try:
                await asyncio.sleep(LEASE / 4)
            finally:
                for link in links:
                    link.latency_ms -= 1000 * delay

    # --- what must hold -----------------------------------------------------------------------------------------------

    def check_alone(self, here: Host, key):
        """A process takes a message. No other process may run for the key."""
        for host in self.live() if self.world.now >= self.trusted_from else ():
            if host is not here and not host.port.frozen and key in host.node.entities.running(KIND):
                self.problems.append(f"after {self.world.now} s {key} has a process on {here.name} and {host.name}")

    def check_lines(self, lines, state):
        """Every acknowledged line exists once, in order. A line that was not sent doesn't exist.

        Only the messages of one sender are ordered. A client may get no answer and go on from another node. Its former
        line can then still be under way, and arrive later.
        """
        for line in lines:
            count = state.count(line.text)
            if line.began < self.trusted_from and count < 2:
                continue  # the other side may have survived
            if (count != 1 and line.fate == "acknowledged") or count > (line.fate != "not sent"):
                self.problems.append(f"{line.text} was {line.fate} and exists {count} times")
        by_text = {line.text: line for line in lines}
        late = [by_text[text] for text in state if by_text[text].began >= self.trusted_from]
        for place, line in enumerate(late):
            for other in late[:place]:
                if other.number > line.number and (line.fate == "acknowledged" or line.node is other.node):
                    self.problems.append(f"{other.text} is before {line.text}")


def problems(seed, faults, quorum=None):
    world = World(seed, network=NETWORK, clocks=Clocks(drift_ppm=10_000))
    return world.play(lambda world: Conversations(world, faults, quorum).play())


@pytest.mark.parametrize("seed", SEEDS)
def test_every_acknowledged_line_exists_once_while_nodes_come_and_go(seed):
    assert problems(seed, ["kill", "stop", "stop_some"]) == []


@pytest.mark.parametrize("seed", SEEDS)
def test_one_process_of_each_key_survives_a_partition(seed):
    assert problems(seed, ["split"]) == []


@pytest.mark.parametrize("seed", SEEDS)
def test_with_a_quorum_partitions_and_frozen_nodes_do_no_harm(seed):
    assert problems(seed, ["kill", "stop", "split", "freeze"], quorum=3) == []
