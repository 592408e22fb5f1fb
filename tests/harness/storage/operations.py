"""Random histories in which an operator restores backups and forgets hosts, and these hosts return after collections.

A dict says what each key must hold. All hosts have all states, so even ``forget_host`` may lose nothing.
"""

from __future__ import annotations

import asyncio
from pathlib import Path

from barrel_p2p import Entity, method
from barrel_p2p.storage.embedded.collection import collect
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.testing.scenario import Network
from barrel_p2p.testing.world import World
from harness.storage.histories import LEASE, is_settled

KIND, KEYS, AUDIT_S = "voucher", range(6), 3


class Voucher(Entity):
    kind = KIND

    def __init__(self, audits):
        self.audits = audits

    async def init(self, key, state=None):
        self.value = state

    @method
    async def put(self, value):
        self.value = value
        await self.save(value)

    @method
    async def get(self):
        return self.value

    @method
    async def plan_audit(self):
        await self.remind_after("audit", AUDIT_S)

    async def handle_reminder(self, name):
        self.audits.append(await values())


async def values():
    return dict(zip(KEYS, await asyncio.gather(*(Voucher.ref(key, timeout=60).get() for key in KEYS)), strict=True))


class Operations:
    """One run. Each backup has a reminder that reads all keys, and is overdue at a restore."""

    def __init__(self, world: World, file: Path) -> None:
        self.world, self.rng, self.file = world, world.rng, file
        self.hosts = [world.host(f"shop-{number}") for number in range(self.rng.choice((2, 2, 3, 3, 4, 5)))]
        self.expected = dict.fromkeys(KEYS)
        self.backed_up = {}
        self.audits = []
        self.steps: list[str] = []

    async def play(self) -> None:
        await self.start(self.hosts)
        any_step = (self.write, self.collect, self.forget, self.bring_back, self.restore, self.back_up, self.restart)
        steps = [self.forget, self.write, self.collect, self.bring_back, self.restore]
        for step in self.rng.choices(any_step, k=4):
            steps.insert(self.rng.randint(0, len(steps)), step)
        for step in self.write, self.back_up, *steps:
            self.steps.append(step.__name__)
            await step(self.rng.choice(self.live()))
            if self.rng.random() < 0.3:  # Reading starts the keys, which changes their rows.
                await self.check()
        await self.start(self.away())
        await self.check()

    def live(self):
        return [host for host in self.hosts if host.running]

    def away(self):
        return [host for host in self.hosts if not host.running]

    def app(self, node) -> None:
        node.entities.register(KIND, lambda: Voucher(self.audits), idle_timeout=6)

    async def start(self, hosts) -> None:
        for host in hosts:
            await host.start(self.app, contact_nodes=[other.name for other in self.hosts])
        await self.world.until(lambda: is_settled(self.live(), KIND), 200)

    async def check(self) -> None:
        found = await self.rng.choice(self.live()).run(values)
        assert (found, self.audits) == (self.expected, []), (found, self.expected, self.audits, self.steps)

    async def check_audit(self) -> None:
        await self.world.until(lambda: self.audits, 60)
        await asyncio.sleep(1)
        assert self.audits == [self.expected], (self.audits, self.expected, self.steps)
        self.audits.clear()

    async def write(self, host) -> None:
        for key in self.rng.sample(KEYS, 4):
            self.expected[key] = None if self.expected[key] and self.rng.random() < 0.7 else len(self.steps)
            await host.run(Voucher.ref(key, timeout=60).put, self.expected[key])

    async def back_up(self, host) -> None:
        await host.run(Voucher.ref("auditor", timeout=60).plan_audit)
        await host.run(host.node.entities.backup, KIND, self.file)
        self.backed_up = {key: value for key, value in self.expected.items() if value}
        await self.check_audit()

    async def restore(self, host) -> None:
        overwrite = self.rng.random() < 0.5
        self.expected |= {key: value for key, value in self.backed_up.items() if overwrite or not self.expected[key]}
        await host.run(host.node.entities.restore, KIND, self.file, overwrite=overwrite)
        await self.check_audit()

    async def collect(self, _) -> None:
        for host in self.live():
            await host.run(collect, host.node._service(EmbeddedStore).kinds[KIND].driver)

    async def forget(self, host) -> None:
        if others := [other for other in self.live() if other is not host]:
            await asyncio.sleep(2)  # A save returns before the slowest replica has it.
            for other in self.rng.sample(others, self.rng.randint((len(others) + 1) // 2, len(others))):
                other.power_off()
            await asyncio.sleep(1.5 * LEASE)
            await host.run(host.node.entities.forget_host, KIND, accept_loss=True)
            await self.start([])

    async def bring_back(self, _) -> None:
        if away := self.away():
            await self.start(self.rng.sample(away, self.rng.randint(1, len(away))))

    async def restart(self, host) -> None:
        await host.stop()
        await self.start([host])


def play(seed: int, file: Path) -> None:
    world = World(seed, network=Network(latency_ms=(1, 20), jitter_ms=2, loss=0.005))
    world.play(lambda world: Operations(world, file).play())
