"""Members whose keys follow from one secret need neither a disk nor pins."""

from __future__ import annotations

import shutil
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import AuthError, ConfigError, Node, client
from barrel_p2p.auth.cluster_secret import ClusterSecret
from barrel_p2p.term.types import Atom
from harness.cluster import COOKIE, Cluster

OLD, NEW = "old" * 20, "new" * 20


async def test_a_replaced_container_comes_back_with_an_empty_disk(cluster: Cluster, tmp_path: Path) -> None:
    peer = await cluster.node("db", cluster_secret=OLD)
    keys = set()
    for _ in range(3):
        async with Node(
            "shop@127.0.0.1", **{**cluster.options("shop", cluster_secret=OLD), "data_dir": tmp_path / "fresh"}
        ) as shop:
            await shop.connect(peer.name, peer.listen_address)
            keys.add(shop.keys.public_key)
            assert shop.keys.pins == peer.keys.pins == {}
        shutil.rmtree(tmp_path / "fresh")
    assert len(keys) == 1


@pytest.mark.smoke("connections", "secrets")
@pytest.mark.parametrize("options", [{}, {"cluster_secret": NEW}], ids=["no secret", "another secret"])
async def test_only_those_who_know_the_secret_are_members(cluster: Cluster, options: dict[str, Any]) -> None:
    member, stranger = await cluster.node("db", cluster_secret=OLD), await cluster.node("shop", **options)
    with pytest.raises(AuthError, match="give both nodes the same cluster_secret"):
        await stranger.connect(member.name, member.listen_address)
    with pytest.raises(AuthError, match="cluster_secret"):
        await member.connect(stranger.name, stranger.listen_address)


async def test_a_node_outside_the_secret_can_be_pinned(cluster: Cluster) -> None:
    """Such as a node of the Erlang library."""

    member, guest = await cluster.node("db", cluster_secret=OLD), await cluster.node("guest")
    member.keys.pin(guest.name, guest.keys.public_key)
    await guest.connect(member.name, member.listen_address)
    assert member.keys.pins == {guest.name: guest.keys.public_key}


@pytest.mark.slow
async def test_the_secret_changes_while_all_nodes_serve(cluster: Cluster) -> None:
    """First all nodes accept the new secret, then they use it, then they forget the old one."""

    steps = [OLD, f"{OLD} {NEW}", f"{NEW} {OLD}", NEW]
    for before, after in pairwise(steps):
        peer = await cluster.node("db", cluster_secret=before)
        for secret in (before, after):
            shop = await cluster.node("shop", cluster_secret=secret)
            await shop.connect(peer.name, peer.listen_address)
            await shop.stop()
        await peer.stop()


@pytest.mark.slow
async def test_a_cluster_with_pins_gets_a_secret_node_by_node(cluster: Cluster) -> None:
    db, shop = await cluster.node("db"), await cluster.node("shop")
    await shop.connect(db.name, db.listen_address)
    await shop.stop()
    shop = await cluster.node("shop", cluster_secret=OLD)  # its former key endorses the derived one
    await shop.connect(db.name, db.listen_address)
    await db.stop()
    db = await cluster.node("db", cluster_secret=OLD)
    await db.connect(shop.name, shop.listen_address)
    await shop.stop()
    shop = await cluster.node("shop", cluster_secret=OLD)
    await shop.connect(db.name, db.listen_address)
    assert db.keys.pins == shop.keys.pins == {}, "pins of derived keys are of no use any more"


async def test_clients_use_the_secret_as_well(cluster: Cluster) -> None:
    db = await cluster.node("db", cluster_secret=OLD)
    async with client(cluster_secret=OLD, cookie=COOKIE, peers={db.name: db.listen_address}) as client_node:
        await client_node.connect(db.name)
        assert db.keys.pins == {}


async def test_the_key_of_a_member_changes_with_the_secret_only(cluster: Cluster) -> None:
    node = await cluster.node("db", cluster_secret=OLD)
    assert node.keys.public_key == ClusterSecret([OLD]).identity(node.name).public_key
    with pytest.raises(ConfigError, match="change the secret"):
        await node.rotate_identity()


def test_keys_are_the_same_in_every_release() -> None:
    """Nodes of two releases must agree about them."""
    assert ClusterSecret(["x" * 32]).identity(Atom("a@b")).public_key.hex() == (
        "acd197ec16bbd495c8246b303a80ea9c789c987d9f3ef1a4d310327aba54c534"
    )
