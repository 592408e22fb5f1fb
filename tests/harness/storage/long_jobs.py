"""Random histories in which transfers take minutes, while hosts join, stop and die, and an operator takes backups.

A transfer begins again only if its own host has stopped or died. Each backup is restored at the end, and must then
neither make nor lose money. Accounts are poor, so a debit that has succeeded may be refused after a restore.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from itertools import count
from pathlib import Path

from barrel_p2p import Entity, idempotency_key, method
from barrel_p2p.testing.scenario import Network
from barrel_p2p.testing.world import World
from harness.storage.backups import ADMINS, begin_anew, operator, states
from harness.storage.histories import is_settled

ACCOUNTS, OPENING = range(3), 10
PAUSES_S = (0, 0, 5, 35, 70, 100)  # Their sums lie around the minute for which a backup waits.


class Account(Entity):
    kind = "account"

    async def init(self, key, state=None):
        self.balance = OPENING if state is None else state

    @method(atomic=True)
    async def add(self, amount):
        if self.balance + amount < 0:
            return False
        self.balance += amount
        await self.save(self.balance)
        return True


class Transfer(Entity):
    kind = "transfer"

    def __init__(self, began):
        self.began = began

    async def init(self, key, state=None):
        self.order = state

    @method(atomic=True)
    async def submit(self, order):
        self.order = order
        await self.save(order)
        await self.remind_after("pay", 0)

    async def handle_reminder(self, name):
        order = self.order
        if order["stage"] in ("paid", "declined"):
            return
        self.began(self.key, self.node)
        before, between, after = order["pauses"]
        await asyncio.sleep(before)
        if order["stage"] == "accepted" and not await self.book("payer", -order["amount"]):
            return await self.reach("declined")
        if order["saves_between"]:
            await self.reach("debited")
        await asyncio.sleep(between)
        await self.book("payee", order["amount"])
        await asyncio.sleep(after)
        await self.reach("paid")

    def book(self, party, amount):
        return Account.ref(self.order[party], timeout=600, request_id=idempotency_key(party)).add(amount)

    async def reach(self, stage):
        self.order["stage"] = stage
        await self.save(self.order)


class LongJobs:
    """One run. ``runs`` has the node on which each transfer has begun last, and ``ended`` the nodes that are gone."""

    def __init__(self, world: World, folder: Path) -> None:
        self.world, self.rng, self.folder = world, world.rng, folder
        self.is_concurrent = self.rng.random() < 0.7
        self.keys = count()
        self.accepted = set()
        self.runs = {}
        self.ended = []
        self.repeated = []
        self.backups = {}
        self.steps: list[str] = []

    def app(self, node) -> None:
        node.entities.register(Account)
        node.entities.register("transfer", lambda: Transfer(self.began), concurrent_reminders=self.is_concurrent)

    def began(self, key, node) -> None:
        if key in self.runs and self.runs[key] not in self.ended:
            self.repeated.append((key, self.runs[key].name, node.name, self.steps[-1]))
        self.runs[key] = node

    async def play(self) -> None:
        self.hosts = await self.world.cluster(3, self.app, admin_nodes=ADMINS)
        self.ops = await operator(self.world, self.hosts[0], None)
        steps = [self.join, self.back_up, self.rng.choice((self.kill, self.restart, self.back_up))]
        for step in self.rng.sample(steps, len(steps)):
            await self.settle()
            await asyncio.gather(*(self.submit() for _ in range(8)))
            await asyncio.sleep(self.rng.uniform(0, 10))
            self.steps.append(step.__name__)
            await step()
        await self.check(self.accepted)
        assert not self.repeated, (self.repeated, self.steps)
        for file, accepted in self.backups.items():
            self.steps.append(f"restore {file.name}")
            await self.restore(file)
            await self.check(accepted)

    async def settle(self) -> None:
        await self.world.until(lambda: all(is_settled(self.hosts, kind) for kind in ("account", "transfer")), 200)

    async def submit(self) -> None:
        rng, key = self.rng, next(self.keys)
        payer, payee = rng.sample(ACCOUNTS, 2)
        order = {"stage": "accepted", "payer": payer, "payee": payee, "amount": rng.randint(1, OPENING)}
        order |= {"pauses": [pause + rng.random() for pause in rng.choices(PAUSES_S, k=3)]}
        order |= {"saves_between": rng.random() < 0.5}
        await rng.choice(self.hosts).run(Transfer.ref(key, timeout=60).submit, order)
        self.accepted.add(key)

    async def join(self) -> None:
        contacts = [host.name for host in self.hosts]
        self.hosts.append(await self.world.start("late", self.app, contact_nodes=contacts, admin_nodes=ADMINS))

    async def kill(self) -> None:
        host = self.rng.choice(self.hosts[1:])
        self.ended.append(host.node)
        self.rng.choice((host.kill, host.power_off))()
        await asyncio.sleep(self.rng.uniform(0, 30))
        await host.start()

    async def restart(self) -> None:
        host = self.rng.choice(self.hosts[1:])
        self.ended.append(host.node)
        await host.restart()

    async def back_up(self) -> None:
        """The disk is slow, so that many steps are due between the reads of the two kinds."""
        self.ops.file = self.folder / str(len(self.steps))
        self.ops.host.disk.delay = self.rng.uniform(1, 4)
        self.backups[self.ops.file] = set(self.accepted)
        await self.ops.back_up()

    async def restore(self, file: Path) -> None:
        self.hosts = await begin_anew(self.world, self.hosts[:1], self.app)
        await self.ops.host.start()
        await self.world.until(lambda: self.ops.host.node.ready)
        self.ops.file, self.ops.host.disk.delay = file, 0
        await self.ops.restore()

    async def check(self, accepted: set[int]) -> None:
        for _ in range(40):
            orders = await states(self.hosts[0], "transfer")
            if all(order["stage"] in ("paid", "declined") for order in orders.values()):
                break
            await asyncio.sleep(20)
        assert orders.keys() == accepted, self.steps
        expected = Counter(dict.fromkeys(ACCOUNTS, OPENING))
        for order in orders.values():
            assert order["stage"] in ("paid", "declined"), (order, self.steps)
            if order["stage"] == "paid":
                expected[order["payer"]] -= order["amount"]
                expected[order["payee"]] += order["amount"]
        balances = dict.fromkeys(ACCOUNTS, OPENING) | await states(self.hosts[0], Account)
        assert balances == dict(expected), (balances, expected, self.steps)


def play(seed: int, folder: Path) -> None:
    world = World(seed, network=Network(latency_ms=(1, 20), jitter_ms=2, loss=0.005))
    world.play(lambda world: LongJobs(world, folder).play(), limit=10_000)
