"""The bytes of a login and of a client's join, as topics, members and past clients grow.

    python benchmarks/growth.py > benchmarks/results/growth.md

Three hosts run in the simulator, so the figures don't depend on the machine.
"""

from __future__ import annotations

import asyncio
from typing import Final

from barrel_p2p import receive, send, spawn
from barrel_p2p.testing.world import World
from barrel_p2p.testing.world.host import Host

STEPS: Final = {
    "topics": (0, 40, 1_000, 10_000, 100_000),
    "members": (0, 100, 1_000, 10_000),
    "past clients": (0, 10, 100, 300),
}
LOGINS: Final = 50
HEAD: Final = """\
# Bytes of a login and of a join

`python benchmarks/growth.py` counts the bytes of all messages among three simulated hosts, with their heartbeats.
A login subscribes to a topic and joins a group. A join is the first second of a client, and its exit.
Each past client has joined a group, registered a name, and written and removed a key of a map.

| what grows | count | login | join |
|---|---:|---:|---:|"""


async def log_in(host: Host, user: str) -> None:
    host.node.pubsub.subscribe(user)
    host.node.groups.join("online")
    await receive()


async def visit(world: World, hosts: list[Host], user: str | None = None) -> None:
    client = await world.client(contact_nodes=[host.name for host in hosts])
    sessions = await client.run(client.node.maps.open, "sessions")
    if user is not None:
        await client.run(spawn, log_in, client, user)
        await client.run(client.node.registry.register, user)
        await client.run(sessions.update, {user: 1})
        await client.run(sessions.discard, user)
    await asyncio.sleep(1)
    await client.stop()


async def grow(world: World, hosts: list[Host], what: str, numbers: range) -> None:
    node = hosts[0].node

    async def subscribe() -> None:
        for number in numbers:
            node.pubsub.subscribe(f"user:{number}")
        await receive()

    if what == "topics":
        await hosts[0].run(spawn, subscribe)
    for number in numbers if what != "topics" else ():
        if what == "members":
            await hosts[0].run(lambda: node.groups.join("online", spawn(receive)))
        else:
            await visit(world, hosts, f"visitor:{number}")
    await asyncio.sleep(60)


def curve(what: str) -> None:
    sent = 0

    def count(sender: str, receiver: str, data: bytes) -> None:
        nonlocal sent
        sent += len(data)

    async def story(world: World) -> None:
        world.links.tap = count
        hosts = await world.cluster(3, lambda node: node.maps.open("sessions") and None)
        for former, size in zip((0, *STEPS[what]), STEPS[what], strict=False):
            await grow(world, hosts, what, range(former, size))
            before = sent
            await visit(world, hosts)
            join = sent - before
            await asyncio.sleep(5)
            before, users = sent, []
            for number in range(LOGINS):
                users.append(await hosts[0].run(spawn, log_in, hosts[0], f"login:{number}"))
                await asyncio.sleep(0.1)
            print(f"| {what} | {size:,} | {(sent - before) // LOGINS:,} | {join:,} |", flush=True)
            for user in users:
                await hosts[0].run(send, user, "bye")

    World().play(story, limit=100_000)


if __name__ == "__main__":
    print(HEAD)
    for name in STEPS:
        curve(name)
