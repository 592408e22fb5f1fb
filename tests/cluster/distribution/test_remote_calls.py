"""Remote spawn and rpc: exported functions run, and all others are refused with Erlang's errors."""

from __future__ import annotations

import asyncio
import re
import time
from typing import Any

import pytest

from barrel_p2p import (
    NOREPLY,
    Atom,
    BarrelError,
    CallTimeout,
    GenServer,
    Node,
    NodeDown,
    RemoteError,
    call,
    exit,
    monitor,
    process_flag,
    receive,
    reply,
    self_pid,
    send,
    spawn,
    spawn_link,
    spawn_monitor,
)
from barrel_p2p.distribution.control import Op
from harness.cluster import Cluster, Member
from harness.internals import kernel_of, runtime_of
from harness.waiting import LIMIT, until

pytestmark = [pytest.mark.usefixtures("carrier"), pytest.mark.slow_path]


class Forwarder(GenServer):
    """Lets a process of another node answer."""

    async def handle_call(self, request: Any, from_: Any) -> Any:
        if request == "here":
            return "from bob"
        send(request, from_)
        return NOREPLY


@pytest.mark.slow
async def test_the_monitor_of_a_call_ends_whoever_answers(cluster: Cluster) -> None:
    alice, bob, carol = [await cluster.node(name) for name in ("alice", "bob", "carol")]

    async def answers() -> None:
        reply(await receive(), "from carol")

    server = await Forwarder.start(node=bob)
    process = runtime_of(bob).find(server)
    assert process is not None
    with runtime_of(carol).block():
        pid = spawn(answers)
    assert await alice.ping(bob.name)
    assert await call(server, "here", node=alice) == "from bob"
    assert not process.monitored_by
    assert await call(server, pid, node=alice) == "from carol"
    await until(lambda: not process.monitored_by)
    with pytest.raises(CallTimeout):
        await call(server, pid, 0.05, node=alice)
    await until(lambda: not process.monitored_by)
    assert not runtime_of(alice).watching and not runtime_of(alice).aliases


async def test_only_the_node_of_the_server_can_give_a_short_answer_and_only_once(cluster: Cluster) -> None:
    bob, carol, alice = [await cluster.node(name) for name in ("bob", "carol", "alice")]
    server = await Forwarder.start(node=bob)
    assert await alice.ping(bob.name)
    watch = monitor(server)
    calling = asyncio.create_task(call(server, self_pid(), LIMIT))
    _, tag = await receive(timeout=LIMIT)
    for node, ref, text in (
        (carol, tag.tail, "of another node"),
        (bob, watch, "to a monitor"),
        (bob, tag.tail, "right"),
        (bob, tag.tail, "again"),
    ):
        kernel_of(node).connections.to(alice.name).send(None, (int(Op.ANSWER), ref), text)
        assert await node.ping(alice.name)
    assert await calling == "right"
    exit(server, "kill")
    assert await receive(timeout=LIMIT) == ("DOWN", watch, "process", server, "killed")


@pytest.mark.slow
async def test_answered_calls_neither_keep_a_channel_open_nor_leave_anything_behind(cluster: Cluster) -> None:
    idle = {"dist_gc_sweep_period_ms": 100, "dist_gc_min_age_ms": 300}
    _, bob = await cluster.neighbours("carol", "bob", **idle)  # only members of an overlay close channels
    alice = await cluster.node("alice")
    await bob.connect(alice.name)
    assert await call(await Forwarder.start(node=bob), "here") == "from bob"
    await until(lambda: bob.name not in alice.nodes())
    await until(lambda: bob.name not in runtime_of(alice).peers and alice.name not in runtime_of(bob).peers)


async def test_rpc_returns_results_and_raises_what_happened(alice: Node, bob: Member) -> None:
    assert await alice.rpc(bob.name, "member", "echo_back", [{"a": (1, None)}]) == {"a": (1, None)}
    assert await alice.rpc(bob.name, "member", "sleep_for", [0.01]) == "slept"

    with pytest.raises(RemoteError) as error:
        await alice.rpc(bob.name, "member", "fail", ["no luck"])
    assert error.value.kind == "error"
    assert error.value.reason == ("exception", "ValueError", "no luck")
    assert [frame[:2] for frame in error.value.stack] == [("member", "fail")], "the user's frames, and no others"
    assert bytes(error.value.stack[0][3][0][1]) == b"member.py", "no directories of that host"
    text = f"member:fail on {bob.name} raised ValueError: no luck (member.py:"
    assert str(error.value).startswith(text) and str(error.value).endswith(" in fail)")
    with pytest.raises(RemoteError) as error:
        await alice.rpc(bob.name, "member", "fail", ["\n\x1b[31m" + 2000 * "a"])
    text = str(error.value)
    assert text.isprintable() and "ValueError: \\n\\x1b[31maaa" in text and "aa... (member.py:" in text
    assert len(text) < 1200 and len(error.value.reason[2]) == 2006, "the reason has all of it"

    for what in (("member", "main", []), ("os", "system", ["true"]), ("member", "fail", [])):
        with pytest.raises(RemoteError) as error:
            await alice.rpc(bob.name, *what)
        assert error.value.reason == "undef"
        missing = f"{bob.name} has no {what[0]}:{what[1]}/{len(what[2])} to call (undef); a Python node runs only what"
        assert str(error.value).startswith(missing)

    with pytest.raises(TypeError, match=r"args must be a list or tuple of the arguments, not 'x': \['x'\] for one"):
        await alice.rpc(bob.name, "member", "echo_back", "x")  # type: ignore[arg-type]
    with pytest.raises(CallTimeout):
        await alice.rpc(bob.name, "member", "sleep_for", [5], timeout=0.1)
    why = r"^bobb@127.0.0.1 is not reachable: "
    if alice.options.proto_dist == "barrel_p2p":
        why += r"bobb@127.0.0.1 was not found .*Did you mean bob@127.0.0.1\?.*nobody listens"
    with pytest.raises(NodeDown, match=why):
        await alice.rpc("bobb@127.0.0.1", "member", "nodes", [])
    with pytest.raises(NodeDown, match=why):
        await call(("member", "bobb@127.0.0.1"), "hello")
    assert not runtime_of(alice).watching


async def test_rpc_on_the_own_node_asks_the_same_exports(alice: Node) -> None:
    import math

    alice.export(math)
    assert await alice.rpc(alice.name, "math", "sqrt", [9.0]) == 3.0
    with pytest.raises(RemoteError):
        await alice.rpc(alice.name, "os", "getpid", [])


async def test_remote_spawn_links_and_monitors_from_the_first_moment(cluster: Cluster) -> None:
    await cluster.node("alice")
    bob = await cluster.member("bob")
    process_flag("trap_exit", True)
    pid = await spawn("member:loop_worker", 0.01, node=bob.name)
    assert pid.node == bob.name

    linked = await spawn_link("member:loop_worker", 0.01, node=bob.name)
    assert await receive(timeout=5) == ("EXIT", linked, "normal")
    watched, ref = await spawn_monitor("member:loop_worker", 0.01, node=bob.name)
    assert await receive(timeout=5) == ("DOWN", ref, "process", watched, "normal")

    undefined, ref = await spawn_monitor("member:nothing", 1, node=bob.name)
    message = await receive(timeout=5)
    assert message[:4] == ("DOWN", ref, "process", undefined)
    assert message[4] == (Atom("undef"), [("member", "nothing", [1], [])])
    with pytest.raises(NodeDown):
        await spawn("member:loop_worker", 1, node="ghost@127.0.0.1")


@pytest.mark.slow
@pytest.mark.parametrize("stopping", ["alice", "bob"])
@pytest.mark.parametrize("way", ["rpc", "call"])
async def test_a_call_that_its_own_node_cuts_off_does_not_blame_the_peer(cluster: Cluster, way: str, stopping: str):
    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    has_begun = asyncio.Event()

    async def hang() -> None:
        has_begun.set()
        await asyncio.Event().wait()

    async def never_answer() -> None:
        await receive()
        await hang()

    bob.export(hang, module="jobs")
    if way == "rpc":
        calling = asyncio.ensure_future(alice.rpc(bob.name, "jobs", "hang", [], timeout=None))
    else:
        calling = asyncio.ensure_future(call(spawn(never_answer, node=bob), "work", timeout=None, node=alice))
    await has_begun.wait()
    await (alice if stopping == "alice" else bob).stop()
    with pytest.raises(BarrelError) as caught:
        await calling
    assert ("this node has stopped" in str(caught.value)) == (stopping == "alice")


@pytest.mark.slow
async def test_the_log_names_an_exported_function_that_blocks(cluster: Cluster, caplog: pytest.LogCaptureFixture):
    alice, bob = await cluster.node("alice"), await cluster.node("bob")

    def crunch() -> None:
        time.sleep(0.3)

    def count_warnings() -> int:
        return len(re.findall(r"crunch \(\S+test_remote_calls.py:\d+\) of .* has blocked the event loop", caplog.text))

    bob.export(crunch, module="jobs")
    for caller in alice, alice, bob:  # The first one has no connection yet.
        await caller.rpc(bob.name, "jobs", "crunch", [])
    alice.rpc_cast(bob.name, "jobs", "crunch", [])
    await until(lambda: count_warnings() == 4)
