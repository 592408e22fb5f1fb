"""The table of effects: each public operation that affects other nodes, in each situation of a node's join.

**The effect arrives, or the program gets an error.** A warning is enough only where no caller is left. A program makes
one operation as soon as its node has started. It then stops at once, unless the effect would end with its node.

A new operation needs a row in ``ROWS``. ``tests/simulation/node/test_effects.py`` runs all cells.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from barrel_p2p import Atom, Entity, GenServer, cast, entity, global_, receive, self_pid, spawn, via
from harness.internals import service_behind
from harness.replication.replicas import Tally

ARRIVES, ERROR, WARNING = "arrives", "error", "warning"
LOCAL = "stays local"  # The effect ends with its node, and no other node was there to miss it.
LOCK = (Atom("printer"), Atom("job"))


class Recorder(GenServer):
    async def init(self, notes):
        self.notes = notes

    async def handle_cast(self, note):
        self.notes.append(note)


@dataclass(frozen=True)
class Row:
    """``prepare(node)`` runs on the receiver, and returns a function that tells whether the effect has arrived.

    Attributes:
        ends_with_node: The node runs on until the effect is seen.
        alone: The outcome for a client without contacts or connections.
        cut_off: The outcome for a member that can't reach its contacts.
    """

    prepare: Callable
    act: Callable
    ends_with_node: bool = False
    alone: str = ERROR
    cut_off: str = ERROR


def listening(feature):
    async def prepare(node):
        notes = []

        async def listen():
            getattr(node, feature).subscribe("notes")
            notes.append(await receive())

        spawn(listen)
        return lambda: bool(notes)

    return prepare


def serving(name):
    async def prepare(node):
        notes = []
        await Recorder.start(notes, name=name)
        return lambda: notes == ["note"]

    return prepare


async def hosting(node):
    notes = []

    class Inbox(Entity):
        kind = "inbox"

        async def handle_cast(self, note):
            notes.append(note)

    node.entities.register(Inbox)
    return lambda: notes == ["note"]


async def holding_map(node):
    prices = node.maps.open("prices")
    return lambda: prices.get("tea") == 3


def write_map(node):
    node.maps.open("prices")["tea"] = 3


def write_and_close_map(node):
    write_map(node)
    node.maps.close("prices")


async def holding_crdt(node):
    visits = node.replicate("visits", Tally())
    return lambda: visits.state == {1: 1}


def write_and_close_crdt(node):
    visits = node.replicate("visits", Tally())
    visits.write(1)
    visits.close()
    visits.state.clear()  # The object is the program's again.


def write_and_reopen_crdt(node):
    write_and_close_crdt(node)
    node.replicate("visits", Tally())


async def firing(node):
    fired = []
    node.reminders.handle("bill", lambda key, payload: fired.append(key))
    return lambda: fired == [("bill", 1)]


async def with_reminder(node):
    await node.reminders.remind_after(("bill", 1), 3600)
    copy = service_behind(node.reminders).copy
    return lambda: not copy.entries()


async def seeing_service(node):
    return lambda: bool(node.registry.lookup("job"))


async def offer_server(node):
    await Recorder.start([], name=via("pool", "job"))


async def seeing_group(node):
    return lambda: bool(node.groups.members("jobs"))


async def seeing_name(node):
    return lambda: node.global_.whereis_name("job") is not None


async def seeing_lock(node):
    async def is_taken():
        rival = (LOCK[0], Atom("rival"))
        is_free = await node.global_.set_lock(rival, retries=0)
        await node.global_.del_lock(rival)
        return not is_free

    return is_taken


async def take_lock(node):
    async with asyncio.timeout(15):
        await node.global_.set_lock(LOCK)


POOL, SERVICE, GLOBAL = via("pool", "notes"), via("registry", "notes"), global_("notes")

ROWS = {
    "publish": Row(listening("pubsub"), lambda node: node.pubsub.publish("notes", "note")),
    "gossip": Row(listening("gossip"), lambda node: node.gossip.broadcast("notes", "note")),
    "cast to a pool": Row(serving(POOL), lambda node: cast(POOL, "note"), alone=WARNING),
    "cast to a service": Row(serving(SERVICE), lambda node: cast(SERVICE, "note"), alone=WARNING),
    "cast to a global name": Row(serving(GLOBAL), lambda node: cast(GLOBAL, "note"), alone=LOCAL),
    "cast to an entity": Row(
        hosting, lambda node: cast(entity("inbox", "ann"), "note"), alone=WARNING, cut_off=WARNING
    ),
    "offer a server": Row(seeing_service, offer_server, True, alone=LOCAL, cut_off=LOCAL),
    "write to a map": Row(holding_map, write_map),
    "write to a map, and close it": Row(holding_map, write_and_close_map),
    "write to a CRDT": Row(holding_crdt, lambda node: node.replicate("visits", Tally()).write(1)),
    "write to a CRDT, and close it": Row(holding_crdt, write_and_close_crdt),
    "write to a CRDT, and open it again": Row(holding_crdt, write_and_reopen_crdt),
    "set a reminder": Row(firing, lambda node: node.reminders.remind_after(("bill", 1), 1)),
    "cancel a reminder": Row(with_reminder, lambda node: node.reminders.cancel(("bill", 1))),
    "register": Row(seeing_service, lambda node: node.registry.register("job"), True, alone=LOCAL, cut_off=LOCAL),
    "join a group": Row(seeing_group, lambda node: node.groups.join("jobs"), True, alone=LOCAL, cut_off=LOCAL),
    "global name": Row(seeing_name, lambda node: node.global_.register_name("job", self_pid(), timeout=15), True),
    "lock": Row(seeing_lock, take_lock, True),
}
