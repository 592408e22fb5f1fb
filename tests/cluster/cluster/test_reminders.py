"""Reminders on real nodes: they fire once, where a process listens, and outlive their owners."""

from __future__ import annotations

import asyncio
import signal
import time
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, Node, StoreError, receive, self_pid
from barrel_p2p.cluster.reminders import absence
from barrel_p2p.disk.store import Store
from harness.cluster import Cluster, ask, new_cluster
from harness.internals import service_behind
from harness.names import NAMES, STATES, many, nth
from harness.replication.contents import keys_of
from harness.waiting import until

EVENT = Atom("barrel_p2p_reminder")
LIMIT = 40.0  # seconds; a takeover takes a lease of 3 s and a handover of 5 s, on a busy machine longer


def key_of(node: Node, owner: str) -> Any:
    """A key that a node owns."""
    return next(key for key in many(1000) if node.placement.place(key) == owner)


@pytest.mark.slow
async def test_reminders_fire_where_a_process_listens(tmp_path: Path) -> None:
    """The owner of the second key has no such process."""

    async with new_cluster(tmp_path) as cluster:
        alice, bob = await cluster.neighbours("alice", "bob")
        await until(lambda: len(alice.placement.members()) == len(bob.placement.members()) == 2)
        bob.reminders.subscribe()
        for owner in (bob.name, alice.name):
            key = key_of(bob, owner)
            assert alice.placement.place(key) == owner
            await alice.reminders.remind(key, datetime.now() + timedelta(hours=1), "late")
            await alice.reminders.remind_after(key, 0.1, STATES["history"])
            event, got, payload, token = await receive(timeout=LIMIT)
            assert (event, got, payload) == (EVENT, key, STATES["history"]) and isinstance(token, int)
            await until(lambda: not _reminders(alice) and not _reminders(bob))
        payloads = {key: nth(number, STATES) for number, key in enumerate(NAMES.values())}
        for key, payload in payloads.items():
            await alice.reminders.remind_after(key, 0, payload)
        fired = [await receive(timeout=LIMIT) for _ in payloads]
        assert {key: payload for _, key, payload, _ in fired} == payloads
        await bob.reminders.remind("never", time.time() + 3)
        await alice.reminders.cancel("never")
        await until(lambda: not _reminders(bob))
        with pytest.raises(TimeoutError):
            await receive(timeout=0)


@pytest.mark.slow
async def test_of_two_writes_in_a_row_on_different_nodes_the_second_wins(cluster: Cluster) -> None:
    """Without the overlay, neither node hears of the other's write. Only the clocks order them."""

    alice, bob = await cluster.node("alice"), await cluster.node("bob")
    keys = many(50)
    for key in keys:
        await bob.reminders.remind_after(("cancelled", key), 3600)
        await alice.reminders.cancel(("cancelled", key))
        await bob.reminders.cancel(key)
        await alice.reminders.remind_after(key, 3600)
    await alice.join(bob.name)
    await until(lambda: set(_reminders(alice)) == set(_reminders(bob)) == set(keys))


def _reminders(node: Node) -> list[object]:
    return keys_of(service_behind(node.reminders).copy._state.map)


@pytest.mark.slow
async def test_a_reminder_outlives_its_owner_and_the_whole_cluster(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(absence, "ALONE_S", 1.0)
    async with new_cluster(tmp_path) as cluster:
        async with asyncio.timeout(LIMIT), Node("alice@127.0.0.1", **cluster.options("alice", lease_ms=3000)) as alice:
            bob = await cluster.member("bob", lease_ms=3000, contact_nodes=[alice.name])
            await until(lambda: len(alice.placement.members()) == 2)
            mine, theirs = key_of(alice, alice.name), key_of(alice, bob.name)
            for key in (mine, theirs):
                await ask(alice, bob.name, "remind_after", key, 4.0)
            await until(lambda: len(_reminders(alice)) == 2)
            bob.signal(signal.SIGKILL)  # and alice stops as well
        await asyncio.sleep(0.1)
        alice = await cluster.node("alice", lease_ms=3000)
        assert set(_reminders(alice)) == {mine, theirs}
        alice.reminders.subscribe()
        fired = [await receive(timeout=LIMIT) for _ in range(2)]
        assert {event[1] for event in fired} == {mine, theirs}
        await until(lambda: not _reminders(alice))


async def test_wrong_reminders_are_refused_and_a_full_disk_is_reported(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reminders = (await cluster.node("alice")).reminders
    for at in ("tomorrow", None, True, float("nan"), 1e300):
        with pytest.raises(ValueError):
            await reminders.remind("invoice 17", at)  # type: ignore[arg-type]
    for key, payload in ((object(), 1), ("x" * 5000, 1), ("invoice 17", b"x" * 70_000), ("invoice 17", object())):
        with pytest.raises(ValueError):
            await reminders.remind(key, 0, payload)
    with pytest.raises(ValueError):
        await reminders.remind_after("invoice 17", "soon")  # type: ignore[arg-type]
    assert not (tmp_path / "alice" / "reminders.db").exists(), "a node without reminders needs no file"

    def full(*_: object, **__: object) -> None:
        raise StoreError("the disk is full")

    monkeypatch.setattr(Store, "write", full)
    with pytest.raises(StoreError):
        await reminders.remind("invoice 17", 0)
    assert keys_of(service_behind(reminders).copy._state.map) == []
    assert self_pid()
