"""The hosts of a history, and the steps that its episodes are made of."""

from __future__ import annotations

import asyncio

from barrel_p2p import Node
from barrel_p2p.term.node_name import FINGERPRINT_DIGITS
from barrel_p2p.testing.world import Host, World
from harness.deployments.ledger import Ledger
from harness.deployments.program import PERSISTENT, VOLATILE, Run

HOUR_S = 3600
NEVER_S = 150  # five rounds of anti-entropy


class Fleet:
    """The first two members are the contacts.

    Attributes:
        with_rare: The hosts that also open the rare tables.
        persists: Whether the version that is being deployed keeps maps on disk.
        pause_s: The mean time between two actions of the programs.
    """

    def __init__(self, world: World, size: int) -> None:
        self.world = world
        self.rng = world.rng
        self.ledger = Ledger(world)
        self.members = [world.host(f"n{number}") for number in range(size)]
        self.with_rare = set(self.rng.sample(self.members, 3))
        self.runs: dict[Host, Run] = {}
        self.persists = True
        self.pause_s = 1.0
        self._contacts = [host.name for host in self.members[:2]]
        self._actions_at_start = 8 * (world.seed % 2)
        self._skipped_s = 0

    def new_host(self, name: str) -> Host:
        host = self.world.host(name)
        host.jump_clock(self._skipped_s)
        return host

    def new_client(self) -> Host:
        host = self.new_host(f"client-{self.rng.randbytes(FINGERPRINT_DIGITS // 2).hex()}")
        self.with_rare.add(host)
        return host

    def victim(self) -> Host:
        """Choose a running node for a fault."""
        host = self.rng.choice([host for host in self.runs if host.name not in self._contacts])
        self.ledger.healthy.discard(self.runs[host].number)
        return host

    async def launch(self, host: Host) -> None:
        """Start a node, and don't wait until it is ready."""

        def program(node: Node) -> None:
            run = Run(node, self.world, self.ledger, has_rare=host in self.with_rare, persists=self.persists)
            self.runs[host] = run
            run.act(self._actions_at_start)

        await host.start(program, contact_nodes=self._contacts)

    async def start(self, host: Host) -> None:
        await self.launch(host)
        await self.world.until(lambda: host.node.ready and host.node.nodes(), within=NEVER_S)

    async def stop(self, host: Host) -> None:
        self._end_run(host, may_lose=())
        await host.stop()

    def kill(self, host: Host) -> None:
        self._end_run(host, may_lose=VOLATILE)
        host.kill()

    def power_off(self, host: Host) -> None:
        self._end_run(host, may_lose=VOLATILE + PERSISTENT)
        host.power_off()

    def _end_run(self, host: Host, may_lose: tuple[str, ...]) -> None:
        run = self.runs.pop(host)
        self.ledger.healthy.discard(run.number)
        for name in may_lose:
            self.ledger.may_lose(name, run.number)

    async def act(self, host: Host, times: int) -> None:
        await host.run(self.runs[host].act, times)

    async def work(self) -> None:
        """Let random nodes act, now and then in a burst."""
        while True:
            await asyncio.sleep(self.rng.expovariate(1 / self.pause_s))
            if self.runs:
                host = self.rng.choice(list(self.runs))
                host.run(self.runs[host].act, self.rng.choice([1] * 30 + [40]))  # The host may be blocked.

    async def sleep_any(self, *seconds: float) -> None:
        await asyncio.sleep(self.rng.choice(seconds))

    async def skip_hours(self, hours: int) -> None:
        """Let all wall clocks jump, because idle hours cost too much CPU time."""
        self.ledger.healthy.clear()
        await asyncio.sleep(65)  # Broken connections end first, or their messages would be under way for hours.
        self._skipped_s += hours * HOUR_S
        for host in self.world.hosts.values():
            host.jump_clock(hours * HOUR_S)
        await asyncio.sleep(12)
