"""Calls by a name that leads to dead processes: another process gets the request, but never a second one."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from barrel_p2p import CallError, ConfigError, GenServer, Node, NodeDown, NoProc, Stop, call, stop, via
from barrel_p2p.overlay import idle_channels
from barrel_p2p.overlay.idle_close import Unused
from barrel_p2p.overlay.service import Overlay
from harness.cluster import Cluster
from harness.internals import kernel_of, service_of
from harness.process.processes import Several
from harness.waiting import until

pytestmark = pytest.mark.slow_path


class Worker(GenServer):
    """Notes each request. Some requests end the server, or cut the connection."""

    async def init(self, requests: list[Any], cut: Any = None) -> None:
        self.requests = requests
        self.cut = cut

    async def handle_call(self, request: Any, from_: Any) -> Any:
        self.requests.append(request)
        if request == "end":
            return Stop("noproc")
        if request == "cut":
            self.cut()
        return len(self.requests)


async def started(node: Node) -> bool:
    try:
        await node.start()
    except ConfigError:  # epmd may hear a moment later that the former node has ended
        return False
    return True


@pytest.mark.slow
@pytest.mark.usefixtures("carrier")
async def test_a_request_that_reached_nobody_goes_to_another_process(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    gone, again = await cluster.node("gone"), await cluster.node("again")
    dead = [await Worker.start([], node=node) for node in (alice, bob, gone, again)]
    for pid in dead[:2]:
        await stop(pid)
    await gone.stop()
    await again.stop()
    await until(lambda: started(again))  # its former processes are gone
    requests: list[Any] = []
    alive = await Worker.start(requests, node=bob)
    assert await call(via(Several(*dead, alive), "worker"), "work", node=alice) == 1

    for pid, error in zip(dead, (NoProc, NoProc, NodeDown, NoProc), strict=True):
        with pytest.raises(error):
            await call(via(Several(pid), "worker"), "work", node=alice)
    assert requests == ["work"]


@pytest.mark.usefixtures("carrier")
async def test_a_request_that_may_have_been_handled_is_not_sent_again(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    requests: list[Any] = []
    for request in ("end", "cut"):
        for node in (alice, bob):
            cut = lambda: bob.disconnect(alice.name)  # noqa: E731
            servers = [await Worker.start(requests, cut, node=node) for _ in range(2)]
            if request == "end" or node is bob:
                with pytest.raises(CallError):
                    await call(via(Several(*servers), "worker"), request, node=alice)
    assert requests == ["end", "end", "cut"]


async def test_a_call_during_the_close_of_an_unused_channel_is_answered(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idle_channels, "RELEASE_SECONDS", 0.0)  # the nodes agree at once

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    server = await Worker.start([], node=bob)
    for number, (asker, other) in enumerate([(alice, bob), (bob, alice)], 1):
        assert await alice.ping(bob.name)
        service_of(asker, Overlay).idle.tell(Unused(other.name))
        while kernel_of(alice).connections.up(bob.name):  # noqa: ASYNC110 - the moment is too short for `until`
            await asyncio.sleep(0)
        assert await call(server, "now", node=alice) == number
        assert service_of(asker, Overlay).idle.closed == 1


@pytest.mark.slow
async def test_a_call_through_a_proxy_fails_with_its_service(cluster: Cluster) -> None:
    alice, bob, carol = await cluster.neighbours("alice", "bob", "carol")
    requests: list[Any] = []
    for node in (bob, carol):
        node.registry.register("worker", await Worker.start(requests, node=node))
    await until(lambda: len(alice.registry.lookup("worker")) == 2)
    proxy = await alice.registry.proxy("worker")
    with pytest.raises(CallError, match="EncodeError"):
        await call(proxy, object(), node=alice)
    for caller in (alice, bob):
        with pytest.raises(CallError, match="noproc"):
            await call(proxy, "end", timeout=None, node=caller)
    assert requests == ["end", "end"], "each instance got one"
