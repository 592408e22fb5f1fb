"""One use of each feature of a node, for tests that ask how long a fault holds the features up.

Each node runs ``Shop.open``. A row of ``ROWS`` runs on one node, and ends when another node has seen its effect.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import count

from barrel_p2p import CallError, Entity, GenServer, NoProc, call, global_, method, receive, spawn, stop, via
from barrel_p2p.contrib.exchange import Exchange
from barrel_p2p.contrib.inboxes import Inboxes
from barrel_p2p.support.waiting import wait_until

POLL_S = 0.05
BULK = bytes(300_000)  # a few of these fill the window of a node that doesn't read


class Clerk(GenServer):
    async def handle_call(self, request, from_):
        return request


class Stock(Entity):
    kind = "stock"

    async def init(self, key, state=None):
        self.count = state or 0

    @method
    async def add(self):
        self.count += 1
        await self.save(self.count)


class Shop:
    """The program of all nodes. ``heard`` has ``(node, feature, label)`` for all that has arrived."""

    def __init__(self, *, quorum, entity_hosts, bulk=BULK):
        self.quorum = quorum
        self.entity_hosts = entity_hosts
        self.bulk = bulk
        self.heard = set()
        self.exchanges = {}
        self.labels = count()

    async def open(self, node):
        node.maps.open("prices")
        node.groups.join("clerks", await Clerk.start(name=via("registry", "clerk")))
        node.reminders.handle("restock", lambda key, label: self.heard.add((None, "reminder", label)))
        spawn(self._listen, node)
        exchange = self.exchanges[node.name] = Exchange(node, Inboxes(lambda _: 100, 3600), "shop", 3600, 3600)
        spawn(exchange.run)
        await exchange.started.wait()
        if node.name in self.entity_hosts:
            node.entities.register(Stock)

    async def _listen(self, node):
        node.pubsub.subscribe("orders")
        node.gossip.subscribe("notices")
        node.election.lead("buyer", quorum=None)
        node.election.lead("auditor", quorum=self.quorum)
        while True:
            match await receive():
                case ("plumtree_broadcast", (_, (label, _))):
                    self.heard.add((node.name, "gossip", label))
                case (int() as label, bytes()):
                    self.heard.add((node.name, "pubsub", label))


class Uses:
    """``here`` and ``there`` are healthy nodes. ``working()`` returns all nodes that can do work."""

    def __init__(self, shop, here, there, working):
        self._shop = shop
        self._here = here
        self._there = there
        self._working = working

    async def registry(self, label):
        pid = await Clerk.start(name=via("registry", label))
        await _until(lambda: self._there.registry.lookup(label))
        await stop(pid)
        await _until(lambda: self._all_work(service.node for service in self._here.registry.lookup("clerk")))

    async def pools(self, label):
        await asyncio.gather(*(call(via("pool", "clerk"), label) for _ in range(10)))

    async def absent_service(self, label):
        assert await self._here.registry.whereis(("absent", label), retries=0) is None

    async def global_(self, label):
        pid = await Clerk.start(name=global_(label))
        await _until(lambda: self._there.global_.whereis_name(label) == pid)
        await stop(pid)

    async def absent_global_name(self, label):
        with suppress(NoProc):
            await call(global_(("absent", label)), "hello")

    async def groups(self, label):
        self._here.groups.join(label)
        await _until(lambda: self._there.groups.members(label))
        await _until(lambda: self._all_work(pid.node for pid in self._here.groups.members("clerks")))

    async def maps(self, label):
        self._here.maps.open("prices")[label] = 1
        await _until(lambda: label in self._there.maps.open("prices"))

    async def synced(self, label):
        await self._here.maps.open("prices").synced()
        await self._here.maps.open(f"new {label}").synced()
        self._here.maps.close(f"new {label}")

    async def pubsub(self, label):
        await self._here.pubsub.publish("orders", (label, self._shop.bulk))
        await _until(lambda: all((node.name, "pubsub", label) in self._shop.heard for node in self._working()))

    async def gossip(self, label):
        self._here.gossip.broadcast("notices", (label, self._shop.bulk))
        await _until(lambda: all((node.name, "gossip", label) in self._shop.heard for node in self._working()))

    async def placement(self, label):
        await _until(lambda: self._all_work(self._here.placement.members()))
        await _until(lambda: self._here.placement.place(label) == self._there.placement.place(label))

    async def election(self, label):
        await _until(lambda: self._has_one_leader("buyer"))

    async def election_with_quorum(self, label):
        await _until(lambda: self._has_one_leader("auditor"))

    async def reminders(self, label):
        labels = [(label, number) for number in range(6)]  # of several owners
        for each in labels:
            await self._here.reminders.remind_after(("restock", each), 0, each)
        await _until(lambda: all((None, "reminder", each) in self._shop.heard for each in labels))

    async def entities(self, label):
        await asyncio.gather(*(Stock.ref(key).add() for key in range(6)))

    async def channel_layer(self, label):
        ours = self._shop.exchanges[self._here.name]
        theirs = self._shop.exchanges[self._there.name]
        channel = f"specific.{theirs.token}!{label}"
        await ours.change_group("add", f"room{label}", channel)
        await ours.pace(f"room{label}")
        self._here.pubsub.broadcast(ours.topic_of(f"room{label}"), (f"room{label}", b"hello"))
        await _until(lambda: theirs.inboxes.take_all(channel))

    async def calls(self, label):
        [clerk] = [each for each in self._there.registry.lookup("clerk") if each.node == self._there.name]
        assert await call(clerk.pid, label) == label

    def _all_work(self, names):
        return set(names) <= {node.name for node in self._working()}

    def _has_one_leader(self, name):
        return sum(node.election.is_leader(name) for node in self._working()) == 1


ROWS = [name for name in vars(Uses) if not name.startswith("_")]


async def use(host, uses, row, shop):
    """Use a feature on a simulated host until that succeeds."""
    while True:
        with suppress(CallError):
            return await host.run(getattr(uses, row), next(shop.labels))
        await asyncio.sleep(0.1)


async def _until(condition):
    await wait_until(condition, POLL_S)
