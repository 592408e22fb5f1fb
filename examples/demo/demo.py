"""Twelve nodes on this machine, step by step. Run it with ``make demo``. It fails if a step doesn't happen."""

import asyncio
import hashlib
import logging
import os
import secrets
import tempfile
import time
from collections import Counter

from barrel_p2p import AuthError, Entity, GenServer, Node, Stream, call, method, monitor, receive, self_pid, via
from barrel_p2p.testing import LocalCluster

NAMES = ("ann", "bob", "cat", "dan", "eve", "fay", "gus", "hal", "ida", "joe", "kim", "lou")
COOKIE = secrets.token_hex()


class Greeter(GenServer):
    async def handle_call(self, request: str, from_: object) -> str:
        return f"hello from {short(self_pid().node)}"


class Cart(Entity):
    kind = "cart"

    async def init(self, key: str, state: list[str] | None = None) -> None:
        self.items = state or []

    @method(atomic=True)
    async def add(self, item: str) -> tuple[str, list[str]]:
        self.items.append(item)
        await self.save(self.items)
        return self_pid().node, self.items


async def overlay(cluster: LocalCluster) -> None:
    """Twelve nodes form an overlay. Each knows all members, but has few neighbours"""

    def is_settled() -> bool:
        links = {(node.name, peer) for node in cluster.nodes for peer in node.active_view()}
        is_symmetric = all((b, a) in links for a, b in links)
        return is_symmetric and all(node.active_view() and len(node.members()) == 12 for node in cluster.nodes)

    await until(is_settled)
    for node in cluster.nodes:
        assert len(node.active_view()) <= 5
        say(f"{short(node.name)}: {' '.join(sorted(map(short, node.active_view())))}")


async def setting(cluster: LocalCluster) -> None:
    """A setting in a replicated map reaches all twelve nodes"""
    maps = [await node.maps.aopen("settings") for node in cluster.nodes]
    maps[0]["model"] = "large"
    say("ann sets 'model' to 'large'")
    for settings in maps:
        async for model in settings.watch("model"):
            if model == "large":
                break
    say(f"the watches of all {len(maps)} nodes give 'large'")


async def member(cluster: LocalCluster) -> None:
    """A watch reports the members that come and go"""
    changes = cluster.nodes[0].watch_members()

    async def expect(node: Node, status: str) -> None:
        change = await anext(change async for change in changes if change.node == node.name)
        assert change.status == status, change
        say(f"ann hears that {short(change.node)} has {change.status}")

    guest = await cluster.add("max")
    await expect(guest, "joined")
    await cluster.stop(guest)
    await expect(guest, "left")


async def service(cluster: LocalCluster) -> None:
    """A pool spreads calls over two workers, and survives the death of one"""
    ann, pool = cluster.nodes[0], via("pool", "greeter")
    first, second, *_ = (node for node in cluster.nodes[1:] if node.name not in ann.active_view())

    async def greet() -> None:
        answers = Counter(await asyncio.gather(*(call(pool, "hi", timeout=30) for _ in range(10))))
        say(f"ann makes ten calls: {', '.join(f'{count} x {text!r}' for text, count in sorted(answers.items()))}")

    monitor(await Greeter.start(name=pool, node=first))
    await Greeter.start(name=pool, node=second)
    await until(lambda: len(ann.registry.lookup("greeter")) == 2)
    say(f"{short(first.name)} and {short(second.name)} offer 'greeter', and aren't ann's neighbours")
    await greet()
    await cluster.kill(first)
    say(f"{short(first.name)} is killed, and ann's monitor fires: {(await receive())[-1]}")
    await greet()


async def migration(cluster: LocalCluster) -> None:
    """A stream survives the migration of its connection"""

    async def checksum(stream: Stream) -> None:
        await stream.write(hashlib.sha256(await stream.read()).digest())

    ann, peer, half = cluster.nodes[0], cluster.nodes[-1], os.urandom(4 << 20)
    peer.streams.register_acceptor("upload", checksum)
    async with await ann.streams.open("upload", peer.name) as stream:
        await stream.write(half)
        say(f"ann uploads 4 MiB to {short(peer.name)}, on the UDP ports {ports(ann, peer)}")
        await ann.migrate_peer(peer.name)
        await stream.write(half)
        await stream.close()
        assert await stream.read() == hashlib.sha256(half + half).digest()
    say(f"the connection moves to {ports(ann, peer)}, and 4 MiB more follow")
    say("the checksum of all 8 MiB is right")


async def impostor(cluster: LocalCluster) -> None:
    """An impostor has the cookie and the name of a member, but not its key"""
    ann, victim = cluster.nodes[0], cluster.nodes[-1]
    with tempfile.TemporaryDirectory() as directory:
        async with Node(victim.name, cookie=COOKIE, data_dir=directory, discovery_dir=None) as stranger:
            try:
                await stranger.connect(ann.name, ann.listen_address)
            except AuthError as error:
                assert error.reason == "rejected:key_mismatch", error
                say(f"ann refuses the false {short(victim.name)}: {error.reason}")
            else:
                raise AssertionError("ann has let the impostor in")


async def entity(cluster: LocalCluster) -> None:
    """An entity survives the death of its host"""
    hosts, cart = {node.name: node for node in cluster.nodes[-3:]}, Cart.ref("user-42", timeout=60)
    for node in hosts.values():
        node.entities.register(Cart)
    await cart.add("tea")
    await until(lambda: all(node.ready for node in hosts.values()))
    host, items = await cart.add("jam")
    say(f"the cart runs on {short(host)}, and saves {items}")
    await cluster.kill(hosts[host])
    successor, items = await cart.add("bread")
    assert items == ["tea", "jam", "bread"]
    say(f"{short(host)} is killed, and the cart goes on at {short(successor)}: {items}")


def say(text: str) -> None:
    print(f"   {text}", flush=True)


def short(name: str) -> str:
    return name.partition("@")[0]


def ports(one: Node, other: Node) -> str:
    return f"{other.path_stats(one.name).peer_address[1]} and {one.path_stats(other.name).peer_address[1]}"


async def until(condition) -> None:
    while not condition():  # noqa: ASYNC110 - the conditions span several nodes
        await asyncio.sleep(0.05)


async def main() -> None:
    logging.basicConfig(level="ERROR")  # the kills and the impostor would cause warnings
    began, steps = time.monotonic(), (overlay, setting, member, service, migration, impostor, entity)
    print("barrel_p2p: Erlang's distribution for Python, over authenticated QUIC")
    async with asyncio.timeout(180), LocalCluster(names=NAMES, cookie=COOKIE) as cluster:
        for number, step in enumerate(steps, 1):
            print(f"\n{number}. {step.__doc__}", flush=True)
            await step(cluster)
    print(f"\nAll {len(steps)} steps passed in {time.monotonic() - began:.0f} s. Next: docs/guide/first-cluster.md")


if __name__ == "__main__":
    asyncio.run(main())
