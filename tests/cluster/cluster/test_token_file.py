"""A file of fence tokens that a node can't understand never counts as an empty one."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from barrel_p2p import ConfigError, receive
from barrel_p2p.cluster.election import service, tokens
from harness.async_tests import async_fixture
from harness.waiting import until


@async_fixture
async def path(cluster, monkeypatch):
    """The file of a node that has led."""
    monkeypatch.setattr(service, "SETTLE_S", 0.01)
    monkeypatch.setattr("barrel_p2p.disk.pending.RETRY_S", 0.05)
    alice = await cluster.node("alice")
    alice.election.lead("feed", quorum=None)
    await receive(timeout=30)
    await alice.stop()
    yield cluster.directory / "alice" / tokens.FILE


async def test_a_file_of_a_later_release_is_refused(cluster, path):
    with closing(sqlite3.connect(path, isolation_level=None)) as file:
        file.execute("PRAGMA user_version = 2")
    with pytest.raises(ConfigError, match="reads fence tokens up to version 1"):
        await cluster.node("alice")


async def test_a_damaged_file_keeps_its_node_from_leading_until_it_is_deleted(cluster, path, caplog):
    async def refuse():
        alice = await cluster.node("alice")
        caplog.clear()
        alice.election.lead("feed", quorum=None)
        await until(lambda: "its tokens are lost" in caplog.text, 30)
        assert not alice.election.is_leader("feed")
        return alice

    path.write_bytes(b"no database" * 1000)
    await (await refuse()).stop()
    alice = await refuse()
    for damaged in path.parent.glob("tokens.db.corrupt-*"):
        damaged.unlink()
    await until(lambda: alice.election.is_leader("feed"), 30)
