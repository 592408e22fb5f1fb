"""A node of the rolling upgrade. It uses every feature without a pause, and keeps a record for the test.

Work with the whole cluster goes on while other nodes stop and start. Work that is addressed to one node goes only to
the *partners*, which are the nodes that the test has not announced to stop.
"""

from __future__ import annotations

import asyncio
import itertools
import traceback
from collections import Counter, defaultdict

import services
import typed
from commands import PATIENCE, obey, settings, until
from dealings import dealings, export_views, same
from samples import KEYS, LARGE, OBJECTS, VALUES, describe
from services import Conversation, Desk, Visits, echo

import barrel_p2p
from barrel_p2p import Atom, call, entity, receive, self_pid, send, spawn_link, spawn_monitor, via

SAMPLES = [*VALUES, *OBJECTS]
KIND = "support-chat.v2"
TOPIC, TAG = "prices/茶", "stock_levels"
BY_VOTES = ("nightly report", 2026)
PAUSE = 0.25  # seconds between two steps of each kind of work


def sample(number):
    return SAMPLES[number % len(SAMPLES)]


class Shop:
    def __init__(self, node, names, life):
        self.node = node
        self.names = names
        self.others = [name for name in names if name != node.name]
        self.life = life  # tells this run of the node from its others
        self.quotes = via("registry", f"quotes for {node.name}")
        self.partners = []
        self.dealing_with = set()
        self.working = True
        self.workers = 0
        self.failures = []
        self.done = Counter()  # steps by kind of work
        self.heard = defaultdict(list)  # numbers of broadcasts by kind and sender
        self.fired = []
        self.fences = []
        self.resent = Counter()  # how often each entry of the catalogue has arrived

    # --- commands of the test -----------------------------------------------------------------------------------------

    async def open(self):
        """Offer all services. This comes after the join, because a lone host of 0.1.0 starts entities anew."""
        node = self.node
        await until(lambda: set(node.placement.members()) == set(self.names), "all nodes are members")
        node.export(services)
        export_views(node)
        if node.options.proto_dist != "inet_tcp":
            node.streams.register_acceptor("backup/каталог", services.mirror)
        desk = await Desk.start_link(name="desk")
        for other in self.others:  # a node would prefer an instance of its own
            node.registry.register(f"quotes for {other}", desk)
        await node.global_.sync(timeout=PATIENCE)
        assert await node.global_.register_name(("manager", node.name), desk, timeout=PATIENCE)
        self.orders = node.maps.open("orders", persist=True)
        self.sessions = node.maps.open("sessions")
        self.catalogue = node.maps.open("catalogue", persist=True, anti_entropy_ms=500, validator=self._arrived)
        self.visits = node.replicate("visits", Visits(self.life))
        node.entities.register(KIND, Conversation)
        node.entities.register(typed.Wallet)
        self.listener = spawn_link(self._listen, self_pid())
        await receive(timeout=PATIENCE)

    async def fill_catalogue(self):
        for number, key in enumerate(KEYS):
            if number % len(self.names) == self.names.index(self.node.name):
                self.catalogue[key] = (number, self.life, sample(number) if number else LARGE)

    async def work(self):
        await until(lambda: len(self.node.registry.lookup(f"quotes for {self.node.name}")) == 2, "both peers serve")
        for step in (self.service_calls, self.entities, self.maps, self.broadcasts, self.reminders):
            self.workers += 1
            spawn_link(self._repeat, step)
        for other in self.others:
            self.workers += 1
            spawn_link(self._repeat, self.deal, other)

    async def change_global_names(self):
        """The test asks one node at a time, because nodes that compete for the lock back off for seconds."""
        name = ("stocktaking", self.node.name)
        assert await self.node.global_.register_name(name, self_pid(), timeout=PATIENCE)
        for other in self.others:
            await self.node.rpc(other, "shop", "sees_global", [name, self_pid()], None)
        await self.node.global_.unregister_name(name, timeout=PATIENCE)
        for other in self.others:
            await self.node.rpc(other, "shop", "sees_global", [name, None], None)

    async def use_entities(self):
        await typed.see_hosts(self.node, self.names)
        for other in self.others:
            await typed.methods(self.node, other)
            await typed.atomic_calls(self.node, other)
            await typed.outbox(self.node, self.node.name, other)
            await typed.administration(self.node, other)

    async def set_partners(self, partners):
        self.partners = partners
        await until(lambda: self.dealing_with <= set(partners), "the last dealing has ended")

    async def rest(self):
        self.working = False
        await until(lambda: not self.workers, "all work has ended", PATIENCE * 1.5)

    async def close(self):
        """Take no more reminders, because 0.1.0 loses those that are unread when it stops."""
        send(self.listener, ("close", self_pid()))
        await receive(timeout=PATIENCE)

    async def record(self):
        overlay = self.node.statistics().overlay
        return {
            "failures": self.failures,
            "done": self.done,
            "heard": self.heard,
            "fired": self.fired,
            "fences": self.fences,
            "fence": self.node.election.fence(BY_VOTES),
            "resent": self.resent,
            "refused": {**overlay.refused, **overlay.dropped},
            "visits": self.visits.state.counts,
        }

    async def view(self):
        """What all nodes must agree on, even while they work."""
        node = self.node
        catalogue = list(self.catalogue.items())
        leaders = [node.election.leader(name) for name in [BY_VOTES, *map(self._election_of, self.names)]]
        return {
            "members": sorted(node.placement.members()),
            "leaders": [leader and leader.node for leader in leaders],
            "places": [node.placement.owners(key, 3) for key in KEYS],
            "hosts": [node.entities.owner(KIND, key) for key in KEYS],
            "catalogue": {describe(key): describe(value) for key, (_, _, value) in catalogue},
            "writers": {describe(key): life for key, (_, life, _) in catalogue},
        }

    async def contents(self):
        return [{describe(key): describe(kept[key]) for key in kept} for kept in (self.orders, self.sessions)]

    async def greet_conversations(self):
        """Append a line to every conversation."""
        requests = [(key, ("append", (self.life, "hello"), sample(number))) for number, key in enumerate(KEYS)]
        answers = await asyncio.gather(*(call(entity(KIND, key), request, PATIENCE) for key, request in requests))
        same([key for key, _ in answers], KEYS)

    async def conversations(self):
        answers = await asyncio.gather(*(call(entity(KIND, key), "read", PATIENCE) for key in KEYS))
        return [state["lines"] for _, state in answers]

    # --- work ---------------------------------------------------------------------------------------------------------

    async def _repeat(self, step, *arguments):
        for number in itertools.count():
            if not self.working or self.failures:
                break
            try:
                await step(number, *arguments)
            except Exception:
                self.failures.append(f"{step.__name__}: {traceback.format_exc()}")
            else:
                self.done[step.__name__] += 1
            await asyncio.sleep(PAUSE)
        self.workers -= 1

    async def service_calls(self, number):
        same(await call(self.quotes, ("echo", sample(number)), PATIENCE), echo(sample(number)))

    async def entities(self, number):
        key, line = KEYS[number % len(KEYS)], (self.life, number)
        its_key, state = await call(entity(KIND, key), ("append", line, sample(number)), PATIENCE)
        same((its_key, state["lines"][-1], state["attachment"]), (key, line, sample(number)))

    async def maps(self, number):
        for kept in (self.orders, self.sessions):
            kept[self.life, number] = KEYS[number % len(KEYS)]
            if number % 3 == 2:
                del kept[self.life, number - 2]
        self.visits.write(1)
        await self._wait_for_peers()

    async def broadcasts(self, number):
        message = ("pubsub", self.life, number, sample(number))
        if number % 2:
            self.node.pubsub.broadcast(TOPIC, message)
        else:
            await self.node.pubsub.publish(TOPIC, message)
        self.node.gossip.broadcast(TAG, ("gossip", self.life, number, sample(number)))
        await self._wait_for_peers()

    async def reminders(self, number):
        await self.node.reminders.remind_after(("invoice", self.life, number), number % 4, sample(number))
        await self.node.reminders.remind_after(("dunning", self.life, number), 3600)
        await self.node.reminders.cancel(("dunning", self.life, number))
        await self._wait_for_peers()

    async def _wait_for_peers(self):
        """Backpressure. On a busy machine, heartbeats would queue behind this work until a lease ends."""
        await asyncio.gather(*(self.node.ping(peer, PATIENCE) for peer in self.node.nodes()))

    async def deal(self, number, peer):
        if peer not in self.partners:
            return
        kinds = dealings(self.node)
        self.dealing_with.add(peer)
        spawn_monitor(self._deal, kinds[number % len(kinds)], peer, sample(number))  # with a mailbox of its own
        *_, reason = await receive()
        self.dealing_with.remove(peer)
        assert reason == "normal", reason

    async def _deal(self, dealing, partner, value):
        try:
            await dealing(self.node, partner, value)
        except Exception:
            self.failures.append(f"{dealing.__name__} with {partner}: {traceback.format_exc()}")
        self.done[f"{dealing.__name__} with {partner}"] += 1

    # --- events -------------------------------------------------------------------------------------------------------

    def _arrived(self, value):
        """A validator sees each value that a peer sends, even if the map has it already."""
        self.resent[describe(KEYS[value[0]])] += 1
        return True

    @staticmethod
    def _election_of(name):
        return f"feed of {name}"

    async def _listen(self, parent):
        node = self.node
        node.pubsub.subscribe(TOPIC)
        node.gossip.subscribe(TAG)
        node.reminders.subscribe()
        node.registry.subscribe(f"quotes for {node.name}")
        node.monitor_nodes()
        node.election.lead(BY_VOTES, quorum=2)
        for name in self.names:  # each node leads one, so each version leads and follows
            node.election.lead(self._election_of(name), priority=int(name == node.name), quorum=None)
        send(parent, "listening")
        while True:
            try:
                self._note(await receive())
            except Exception:
                self.failures.append(traceback.format_exc())

    def _note(self, message):
        match message:
            case ("pubsub", _, _, _) | ("plumtree_broadcast", _):
                kind, life, number, value = message if message[0] == "pubsub" else message[1][1]
                same(value, sample(number))
                self.heard[f"{kind} of {life}"].append(number)
            case ("barrel_p2p_reminder", (what, life, number), payload, token):
                same((what, payload), ("invoice", sample(number)))
                self.fired.append((life, number, token))
            case ("barrel_p2p_leader", name, ("elected", fence)) if name == BY_VOTES:
                self.fences.append(fence)
            case ("nodedown", peer) if peer in self.partners:
                self.failures.append(f"lost the connection to {peer}, which lives")
            case ("barrel_p2p_service_event", ("service_down" | "service_unregistered", _, peer, *_)):
                if peer in self.partners:
                    self.failures.append(f"counts {peer} as dead, which lives: {message}")
            case ("close", parent):
                self.node.reminders.unsubscribe()
                send(self_pid(), ("closed", parent))  # comes after the last reminder
            case ("closed", parent):
                send(parent, Atom("closed"))


if __name__ == "__main__":
    options = settings()
    life = options.pop("life")

    async def main(node):
        await obey(Shop(node, options["contact_nodes"], life))

    barrel_p2p.run(main, **options)
