"""Pools on real nodes: handlers that compute, blocking callers, the end of ``main``, and commands."""

import asyncio
import re
import time

import pytest

from barrel_p2p import Atom, ChildSpec, GenServer, Supervisor, call, export_observer, run, sync, via
from barrel_p2p.testing.local import COOKIE, LocalCluster
from harness.cli.shell import Shell
from harness.pools import POOL, Worker, failures
from harness.waiting import until


async def test_a_handler_that_never_awaits_skips_expired_calls_too(cluster):
    handled = []

    class Computing(GenServer):
        async def handle_call(self, seconds, from_):
            handled.append(seconds)
            time.sleep(seconds)  # noqa: ASYNC251

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    await bob.join(alice.name)
    await Computing.start(name=POOL, node=alice)
    await until(lambda: bob.registry.lookup("work"))
    for caller in alice, bob:
        handled.clear()
        await failures([call(POOL, 0.05, 0.1, node=caller) for _ in range(100)])
        await call(POOL, 0, 60, node=caller)
        assert len(handled) < 50


@pytest.mark.smoke("pools")
async def test_calls_finish_when_main_returns_and_its_supervisor_ends_afterwards(cluster, monkeypatch):
    monkeypatch.setattr("barrel_p2p.node.program._freeze_imports", lambda: None)  # it would affect later tests
    alice, log = await cluster.node("alice"), []

    async def main(node):
        await Supervisor.start_link([ChildSpec("worker", (Worker, (node, log)), name=POOL)])
        await until(lambda: log)
        return "returned"

    options = cluster.options("bob") | {"contact_nodes": [alice.name], "drain_timeout_ms": 60_000}
    program = asyncio.get_running_loop().run_in_executor(None, lambda: run(main, "bob@127.0.0.1", **options))
    await until(lambda: alice.registry.lookup("work"))
    assert await call(POOL, 0.5, 60, node=alice) == "bob@127.0.0.1"
    assert await program == "returned"


@pytest.mark.slow
async def test_blocking_code_and_commands_reach_a_pool_through_another_node(tmp_path):
    discovery = tmp_path / "nodes" / "discovery"

    def barrel(*words, **options):
        words = (*words, "--discovery-dir", str(discovery))
        return asyncio.to_thread(Shell(tmp_path).run, *words, BARREL_COOKIE=COOKIE, **options)

    def blocking():
        with sync.client(cookie=COOKIE, contact_nodes=[front.name], discovery_dir=discovery) as client:
            return {client.call(POOL, 0, 60) for _ in range(40)}

    async with LocalCluster(3, directory=tmp_path / "nodes") as cluster:
        front, seen, unseen = cluster.nodes
        for node in front, seen:
            export_observer(node)
        for node in seen, unseen:
            await Worker.start(node, [], name=via("pool", "work", meta={"v": int(node is seen)}), node=node)
        await Worker.start(seen, [], name=via("registry", Atom("atom")), node=seen)
        await until(lambda: len(front.registry.lookup("work")) == 2)
        assert await asyncio.to_thread(blocking) == {seen.name, unseen.name}
        assert seen.name in await barrel("call", front.name, "--service", ":atom", "0")
        assert "ValueError" in await barrel("call", front.name, "--service", "work", '"raise"', status=1)
        assert "nobody is registered" in await barrel("call", front.name, "--service", "none", "0", status=1)
        top = await barrel("top", front.name, "--once", "--interval", "0.1")
        for row in "work +2 instances +0 ", f" +{seen.name} +0 +0 .*'v': 1", f" +{unseen.name} +- +- .*'v': 0":
            assert re.search(f"^{row}", top, re.MULTILINE), top
