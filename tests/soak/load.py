"""The work of a soak. Each step uses new keys and names, and ends all that it has begun."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import aclosing

from barrel_p2p import Entity, Node, method, receive, spawn
from barrel_p2p.membership.service import Membership
from barrel_p2p.metrics.meter import MAX_NAMES
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.testing.growth import tables
from harness.internals import service_of

TOMBSTONES = ("._dead", "._dead_in", "._dead_in[]", "._buckets[]")  # the ends of their tables' paths
#: Tables with a fixed bound that a soak doesn't reach: the buckets of a map, and the heap with replaced reminders.
BOUNDED = ("._buckets", "._alarms")


class Ticket(Entity):
    kind = "ticket"

    async def init(self, key, state=None):
        pass

    @method
    async def book(self, expires_in):
        await self.remind_after("expire", expires_in)
        await self.save("booked")

    @method
    async def refund(self):
        await self.remind_after("expire", 1)  # replaces the one of the booking
        await self.save(None)

    @method(concurrent=True)
    async def seats(self):
        for seat in range(100):
            yield seat

    async def handle_reminder(self, name):
        await self.save(None)


def prepare_host(node: Node, **map_options) -> None:
    node.entities.register(Ticket, idle_timeout=1)
    node.maps.open("sessions", persist=True, **map_options)
    for number in range(MAX_NAMES):  # the first names keep their metrics, so only later ones show a leak
        service_of(node, RegistryService).meters.track(f"early user {number}", "registry")


async def log_in(node: Node, user: str) -> None:
    """A process with a topic, a group, a name and a map key of its own."""

    async def session():
        try:
            node.pubsub.subscribe(user)
            node.groups.join("online")
            node.groups.join(user)
            node.registry.register(user)
            sessions = node.maps.open("sessions")
            sessions[user] = "online"
            await node.pubsub.publish(user, "welcome")
            await receive(timeout=5)
            await asyncio.sleep(1)
            sessions.discard(user)
        except Exception as error:
            ended.put_nowait(error)
        else:
            ended.put_nowait(None)

    ended = asyncio.Queue()
    spawn(session, node=node)
    if error := await ended.get():
        raise error


async def buy(node: Node, key: str) -> None:
    """One ticket is refunded, and the reminder of another one fires. A stream is left before its end."""
    refunded, expiring = (Ticket.ref(f"{key} {which}", node, timeout=30) for which in "ab")
    await refunded.book(600)
    await expiring.book(2)
    async with aclosing(refunded.seats()) as seats:
        await anext(seats)
    await refunded.refund()


async def visit(node: Node, user: str, **map_options) -> None:
    """All that a client does."""
    await node.maps.open("sessions", **map_options).synced()
    await buy(node, user)
    await log_in(node, user)


def table_sizes(node: Node) -> dict[str, int]:
    """The largest table at each path, from the services, the connections and the metrics of a node."""
    kernel = service_of(node, Membership)._context
    roots = {kind.__name__: service for kind, service in node._services._services.items()}
    for part in (kernel.connections, kernel.runtime, kernel.telemetry, kernel.carrier):
        for name in (*getattr(part, "__dict__", ()), *getattr(part, "__slots__", ())):
            roots[f"{type(part).__name__}.{name}"] = getattr(part, name, None)
    sizes: Counter[str] = Counter()
    for path, size in tables(roots):
        if not path.endswith(BOUNDED):
            sizes[path] = max(sizes[path], size)
    return sizes


def grown(earlier: list[dict[str, int]], later: list[dict[str, int]], margin: int) -> list[str]:
    """The figures that stay above all earlier ones by a tenth and a margin."""
    found = []
    for name in later[-1]:
        before, after = max(one.get(name, 0) for one in earlier), min(one.get(name, 0) for one in later)
        if after > 1.1 * before + margin:
            found.append(f"{name} grew from {before} to {after}")
    return found
