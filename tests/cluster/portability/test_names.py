"""Two names never share a file. Where the file system would confuse them, the second one is refused."""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path

import pytest

from barrel_p2p import BarrelError, ConfigError, Entity, Node, method
from barrel_p2p.auth.keys import TrustStore
from barrel_p2p.testing import LocalCluster
from harness.cluster import Cluster
from harness.waiting import until

SecondName = Callable[[], AbstractContextManager[object]]


@pytest.fixture
def ignores_case(tmp_path: Path) -> bool:
    (tmp_path / "probe").touch()
    return (tmp_path / "PROBE").exists()


@pytest.fixture
def second_name(ignores_case: bool) -> SecondName:
    return lambda: pytest.raises(ConfigError, match="ignores case") if ignores_case else nullcontext()


async def test_maps(cluster: Cluster, second_name: SecondName) -> None:
    alice = await cluster.node("alice")
    alice.maps.open("Acme", persist=True)["plan"] = "gold"
    alice.maps.close("Acme")
    with second_name():
        alice.maps.open("acme", persist=True)["plan"] = "free"
    alice.maps.delete("acme")
    assert alice.maps.open("Acme", persist=True)["plan"] == "gold"


class Upper(Entity):
    kind = "Cart"

    async def init(self, key, state=None):
        pass

    @method
    async def put(self, item: str) -> str:
        await self.save(item)
        return item


class Lower(Upper):
    kind = "cart"


@pytest.mark.slow
async def test_kinds(cluster: Cluster, second_name: SecondName) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    alice.entities.register(Upper)
    with second_name():  # before the first kind has a file
        alice.entities.register(Lower)
    assert await Upper.ref("ann").put("tea") == "tea"
    bob.entities.register(Lower)  # which asks alice for her states of this kind
    assert await Lower.ref("ann").put("milk") == "milk"


def test_pins(tmp_path: Path, second_name: SecondName) -> None:
    trust = TrustStore(tmp_path)
    trust.pin("Bob@host", bytes(32))
    with second_name():
        trust.pin("bob@host", bytes(32))
    trust.unpin("bob@host")
    assert TrustStore(tmp_path).pins() == {"Bob@host": bytes(32)}


@pytest.mark.slow
async def test_the_name_of_a_peer(cluster: Cluster, ignores_case: bool, caplog: pytest.LogCaptureFixture) -> None:
    alice, first = await cluster.neighbours("alice", "Bob")
    second = await cluster.node("bob", data_dir=cluster.directory / "second", discovery_dir=None)
    with suppress(BarrelError):
        await second.connect(alice.name, alice.listen_address)
    await until(lambda: "ignores case" in caplog.text if ignores_case else second.name in alice.nodes())
    assert TrustStore(cluster.directory / "alice" / "keys").pins()[first.name] == first.keys.public_key
    assert await first.ping(alice.name)


async def test_node_directories(tmp_path: Path, second_name: SecondName, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    async with Node("Bob@127.0.0.1", cookie="secret") as first:
        key = first.keys.public_key
    with second_name():
        async with Node("bob@127.0.0.1", cookie="secret") as second:
            assert second.keys.public_key != key


async def test_the_nodes_of_a_local_cluster(tmp_path: Path, second_name: SecondName) -> None:
    async with LocalCluster(names=("Bob",), directory=tmp_path) as cluster:
        await cluster.stop(cluster.nodes[0])
        with second_name():
            await cluster.add("bob")


@pytest.mark.slow
async def test_endpoint_files(cluster: Cluster, second_name: SecondName) -> None:
    first = await cluster.node("Bob")
    with second_name():
        await cluster.node("bob", data_dir=cluster.directory / "second")
    alice = await cluster.node("alice")
    assert await alice.ping(first.name)


async def test_the_names_of_devices(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    for name in ("nul", "COM1", "aux.old"):
        with pytest.raises(ConfigError, match="Windows reserves") if sys.platform == "win32" else nullcontext():
            alice.maps.open(name, persist=True)
            assert (cluster.directory / "alice" / "maps" / f"{name}.db").is_file()
    alice.maps.open("null", persist=True)
