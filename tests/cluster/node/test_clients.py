"""``barrel_p2p.client``: nodes without a name of their own, which leave nothing behind."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

import pytest

import barrel_p2p
from barrel_p2p import AuthError, ConfigError, GenServer, Node, NotConnected, call, receive, self_pid, send, via
from barrel_p2p.membership.service import Membership
from barrel_p2p.node.client import PREFIX
from barrel_p2p.node.config import load
from harness.cluster import Cluster
from harness.internals import service_of
from harness.net.ports import reserve_port
from harness.paths import ROOT
from harness.process.processes import Echo
from harness.waiting import until


@pytest.fixture
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory for temporary files."""
    directory = tmp_path / "temporary"
    directory.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    return directory


def client(cluster: Cluster, **options: Any) -> Node:
    kept = cluster.options("client", **options)
    del kept["data_dir"]
    return barrel_p2p.client(**kept)


async def test_clients_call_servers_and_leave_nothing_behind(cluster: Cluster, tmp_path: Path, temporary: Path) -> None:
    bob = await cluster.node("bob")
    await Echo.start_link(name="echo")
    found = sorted((tmp_path / "discovery").iterdir())
    async with client(cluster) as one, client(cluster) as two:
        assert one.name != two.name
        assert [await call(("echo", bob.name), 1, node=node) for node in (one, two)] == [1, 1]
        info = bob.peer_info(one.name)
        assert info is not None and info.public_key == one.keys.public_key
    assert bob.keys.pins == {}
    assert not list((tmp_path / "bob" / "keys" / "trusted").iterdir())
    assert not os.listdir(temporary)
    assert sorted((tmp_path / "discovery").iterdir()) == found


@pytest.mark.slow
async def test_a_client_in_a_cluster_is_reached_but_owns_no_keys(cluster: Cluster, temporary: Path) -> None:
    async def greet(pid: Any) -> None:
        send(pid, "hello")

    stranger = await cluster.node("stranger")
    alice, bob = await cluster.neighbours("alice", "bob")
    pid = await Echo.start(node=bob)
    bob.registry.register("echo", pid)
    await until(lambda: bool(alice.registry.lookup("echo")))
    async with client(cluster, contact_nodes=(alice.name,)) as client_node:
        assert await call(via("registry", "echo"), "the first call", node=client_node) == "the first call"
        await until(
            lambda: (
                service_of(client_node, Membership).table.alive(bob.name)
                and service_of(bob, Membership).table.alive(client_node.name)
            )
        )
        for node in (alice, bob, client_node):
            assert node.members() == node.placement.members() == [alice.name, bob.name]
            assert not set(map(node.placement.owner, range(64))) - {alice.name, bob.name}
        barrel_p2p.spawn(greet, self_pid(), node=stranger)
        assert await receive(timeout=20) == "hello"


class Scale(GenServer):
    async def init(self) -> None:
        self.weights: list[int] = []

    async def handle_cast(self, load: bytes) -> None:
        self.weights.append(len(load))

    async def handle_call(self, request: Any, from_: Any) -> Any:
        return self.weights


@pytest.mark.parametrize("connected", [False, True])
async def test_what_a_client_sends_at_its_end_arrives(cluster: Cluster, connected: bool, temporary: Path) -> None:
    bob = await cluster.node("bob")
    await Scale.start(node=bob, name="scale")
    async with client(cluster) as sender:
        if connected:
            await sender.connect(bob.name)
        for _ in range(10):
            barrel_p2p.cast(("scale", bob.name), bytes(1_000_000))
    assert await call("scale", 0, node=bob) == [1_000_000] * 10


async def test_a_client_that_can_not_join_says_why(
    cluster: Cluster, temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await cluster.node("bob")
    with pytest.raises(NotConnected, match=r"^no contact lets this node in: .*its cookie differs from ours"):
        await client(cluster, contact_nodes=("bob@127.0.0.1",), cookie="another").start()
    monkeypatch.setattr("barrel_p2p.node.client.JOIN_S", 0.5)
    with pytest.raises(NotConnected, match=r"^found no way .* within 0.5 s: .*Did you mean bob@127.0.0.1\?"):
        await client(cluster, contact_nodes=("bobb@127.0.0.1",)).start()
    assert not os.listdir(temporary)


async def test_nobody_takes_the_name_of_a_client(cluster: Cluster, temporary: Path) -> None:
    bob = await cluster.node("bob", trust_mode="tofu")
    thief = await cluster.node(f"client-{'0' * 32}")
    with pytest.raises(AuthError, match="knows another key for our name"):
        await thief.connect(bob.name)
    assert bob.keys.pins == {}
    with pytest.raises(ConfigError, match="use Node, with a name"):
        barrel_p2p.client(data_dir="data")


KILLED = """
import asyncio, os, signal, sys, tempfile
import barrel_p2p

async def main():
    async with barrel_p2p.client(cookie="secret", discovery_dir=sys.argv[1]):
        os.kill(os.getpid(), signal.SIGKILL)

asyncio.run(main())
"""


@pytest.mark.slow
def test_the_next_client_removes_what_a_killed_one_has_left(tmp_path: Path, temporary: Path) -> None:
    found = tmp_path / "discovery"
    found.mkdir()
    subprocess.run([sys.executable, "-c", KILLED, found], env=os.environ | {"TMPDIR": str(temporary)}, check=False)
    (left,) = temporary.iterdir()
    assert left.name.startswith(PREFIX) and len(list(found.iterdir())) == 2
    os.utime(left, (0, 0))

    async def main() -> None:
        async with barrel_p2p.client(cookie="secret", discovery_dir=found) as node:
            assert not left.exists()
            assert [path.stem for path in found.iterdir()] == [node.name] * 2

    asyncio.run(main())
    assert not list(temporary.iterdir())


@pytest.mark.slow
@pytest.mark.unix("open files can't be deleted")
@pytest.mark.parametrize("cleaned", ["its files", "its directory"])
async def test_a_client_outlives_the_cleaning_of_temporary_files(
    cluster: Cluster, temporary: Path, cleaned: str
) -> None:
    old, new = await cluster.node("old"), await cluster.node("new")
    async with client(cluster) as worker:
        await worker.connect(old.name)
        (directory,) = [temporary / name for name in os.listdir(temporary)]
        if cleaned == "its directory":
            shutil.rmtree(directory)
        else:
            for file in [path for path in directory.rglob("*") if path.is_file()]:
                file.unlink()
            os.utime(directory, (0, 0))
            async with client(cluster):
                assert directory.exists(), "the next client takes it for that of a killed one"

        await worker.connect(new.name)
        await new.rotate_identity()
        await until(lambda: worker.keys.pins == {node.name: node.keys.public_key for node in (old, new)})
        await old.stop()
        impostor = Node(old.name, **cluster.options("impostor"))
        async with impostor:
            with pytest.raises(AuthError, match="pinned"):
                await worker.connect(old.name, impostor.listen_address)
            assert worker.keys.unpin(old.name)
            await worker.connect(old.name, impostor.listen_address)
    assert not os.listdir(temporary)


async def test_a_strict_node_lets_in_only_clients_that_it_knows(cluster: Cluster, temporary: Path) -> None:
    """The name proves whose key it is, but not that the key may connect."""

    bob = await cluster.node("bob", trust_mode="strict")
    async with client(cluster) as node:
        with pytest.raises(AuthError):
            await node.connect(bob.name)
        bob.keys.pin(node.name, node.keys.public_key)
        await node.connect(bob.name)


async def test_a_client_leaves_the_directory_the_port_and_the_ready_file_to_the_node_of_its_machine(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config = tmp_path / "node.toml"
    config.write_text(f'data_dir = "{tmp_path}/state"\nlisten_port = 9100\nready_file = "ready"\nlease_ms = 7000\n')
    monkeypatch.setenv("BARREL_CONFIG", str(config))
    options = barrel_p2p.client(**load()).options
    assert (options.data_dir, options.listen_port, options.ready_file, options.lease_ms) == (None, 0, None, 7000)
    assert barrel_p2p.client(**load() | {"listen_port": 9200}).options.listen_port == 9200
    with pytest.raises(ConfigError, match="a client makes up its own name"):
        barrel_p2p.client(name="ops@127.0.0.1")
    with pytest.raises(ConfigError, match="a client keeps no data"):
        barrel_p2p.client(**load() | {"data_dir": "other"})


async def test_a_client_finds_its_contact_at_the_port_of_the_shared_file(tmp_path, monkeypatch) -> None:
    config = tmp_path / "node.toml"
    config.write_text(f'listen_port = {reserve_port()}\ncontact_nodes = ["seed@127.0.0.1"]\n')
    monkeypatch.setenv("BARREL_CONFIG", str(config))
    options = load() | {"discovery_dir": None}
    async with Node("seed@127.0.0.1", data_dir=tmp_path / "seed", **options), barrel_p2p.client(**options) as client:
        assert client.members() == ["seed@127.0.0.1"]


@pytest.mark.parametrize("addresses", [["127.0.1.1"], []], ids=["the machine's own name", "no record"])
async def test_a_client_whose_contact_has_no_far_address_listens_on_all(monkeypatch, addresses) -> None:
    async def resolve(host):
        return addresses

    monkeypatch.setattr("barrel_p2p.node.client_address.resolve_host", resolve)
    peers = {"seed@box.invalid": ("box.invalid", 9)}
    async with barrel_p2p.client(peers=peers, cluster_secret="chosen" * 6) as far:
        assert far.listen_address[0] in ("0.0.0.0", "::")
    async with barrel_p2p.client(peers=peers) as local:
        assert local.listen_address[0] == "127.0.0.1"


async def test_a_client_has_a_ready_file_only_while_no_named_node_has_it(cluster: Cluster, tmp_path: Path) -> None:
    ready = tmp_path / "ready"
    bob = Node("bob@127.0.0.1", **cluster.options("bob", ready_file=ready))
    with bob.hold_readiness():
        await bob.start()
        async with client(cluster, ready_file=ready) as script:
            await script.connect(bob.name)
            assert script.ready
            assert not ready.exists()
    try:
        await until(ready.exists)
        async with client(cluster, ready_file=ready):
            assert ready.exists()
        assert ready.exists()
    finally:
        await bob.stop()
    assert not ready.exists()
    assert not list(ready.parent.glob(".*.barrel-lock"))

    async with client(cluster, ready_file=ready):
        await until(ready.exists)
    assert not ready.exists()
    assert not list(ready.parent.glob(".*.barrel-lock"))


async def test_a_client_needs_no_right_to_the_ready_file_of_a_node(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    ready = tmp_path / "run" / "ready"
    ready.parent.mkdir()
    bob = await cluster.node("bob", ready_file=ready)
    await until(ready.exists)
    may_access = os.access  # No mode of a directory keeps root out.
    monkeypatch.setattr(os, "access", lambda path, mode: path != ready.parent and may_access(path, mode))
    async with client(cluster, ready_file=ready) as script:
        assert await script.ping(bob.name)
    await bob.stop()
    with pytest.raises(ConfigError, match="a directory that this user can write"):
        await client(cluster, ready_file=ready).start()


VISITS = """
import asyncio, gc, json, os, sys, weakref
from concurrent.futures import ThreadPoolExecutor
import barrel_p2p
from harness.waiting import until

async def visit():
    async with barrel_p2p.client(**json.loads(sys.argv[2])) as node:
        assert await node.ping(sys.argv[1])
        return weakref.ref(node)

def resources():
    return len(os.listdir("/proc/self/fd")), len(os.listdir("/proc/self/task"))

def blocks():
    sys._clear_type_cache()  # It keeps up to 4,096 names of attributes, in slots that their addresses choose.
    gc.collect()
    return sys.getallocatedblocks()

async def main():
    # asyncio's own pool adds a thread whenever a job happens to find no idle one.
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    await asyncio.to_thread(int)
    stopped = [await visit() for _ in range(10)]
    before, blocks_before = resources(), blocks()
    stopped += [await visit() for _ in range(190)]
    await until(lambda: all(now <= then for now, then in zip(resources(), before, strict=True)))
    await until(lambda: blocks() and not any(node() for node in stopped))
    assert not [timer for timer in asyncio.get_running_loop()._scheduled if not timer.cancelled()]
    growth = blocks() - blocks_before
    assert growth < 190 * 20, growth  # a node has many thousands

asyncio.run(main())
"""


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
async def test_two_hundred_clients_leave_the_process_as_ten_do(cluster: Cluster) -> None:
    """The clients get an OS process of their own, where no other test has left threads or descriptors."""
    bob = await cluster.member("bob")
    options = cluster.options("client")
    del options["data_dir"]
    command = [sys.executable, "-c", VISITS, bob.name, json.dumps(options)]
    ended = await asyncio.to_thread(subprocess.run, command, cwd=ROOT / "tests", capture_output=True, text=True)
    assert ended.returncode == 0, ended.stderr
