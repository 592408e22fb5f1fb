"""``spawn(..., node=name)`` does the same for the node's own name and for another one."""

from __future__ import annotations

from typing import Any

import pytest

from barrel_p2p import (
    NodeDown,
    NotSupported,
    Pid,
    RemoteError,
    receive,
    self_pid,
    send,
    spawn,
    spawn_link,
    spawn_monitor,
    unlink,
)
from barrel_p2p.distribution.remote import spawner
from barrel_p2p.testing import LocalCluster
from harness.internals import kernel_of
from harness.waiting import LIMIT


async def floods_itself() -> None:
    await receive()
    for number in range(3):
        send(self_pid(), number)
    await receive()


async def test_every_member_can_be_named() -> None:
    async with LocalCluster(2) as cluster:
        for node in cluster.nodes:
            node.export(floods_itself, module="jobs", name="flood")
            node.export(floods_itself)
            for function in (floods_itself, "jobs:flood"):
                pids = [await spawn(function, node=node.name), await spawn_link(function, node=node.name)]
                pid, ref = await spawn_monitor(function, node=node.name)
                assert [(type(each), each.node) for each in (*pids, pid)] == [(Pid, node.name)] * 3
                unlink(pids[1])
                send(pid, "go")
                assert await receive(timeout=LIMIT) == ("DOWN", ref, "process", pid, "normal")
        own: Any = cluster.nodes[0].name
        assert type(spawn(floods_itself, node=own)) is Pid  # as released


async def test_the_bound_of_a_mailbox_holds_on_another_node(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LocalCluster(1) as cluster:
        (alice,) = cluster.nodes
        bob = await cluster.add("bob", join=False)
        bob.export(floods_itself)
        for connected in (False, True):
            assert bool(alice.nodes()) is connected
            pid, _ = await spawn_monitor(floods_itself, node=bob.name, max_mailbox=2, when_full="exit")
            send(pid, "go")
            assert (await receive(timeout=LIMIT))[3:] == (pid, "mailbox_full")

        with pytest.raises(ValueError, match="max_mailbox must be"):
            await spawn(floods_itself, node=bob.name, max_mailbox=0)
        with pytest.raises(NodeDown):
            await spawn(floods_itself, node="nobody@127.0.0.1", max_mailbox=2)
        monkeypatch.setattr(spawner, "check_bound", lambda *_: None)  # a peer that doesn't check
        with pytest.raises(RemoteError, match="badarg"):
            await spawn(floods_itself, node=bob.name, max_mailbox=2, when_full="explode")

        kernel_of(alice).channels[bob.name].is_python = False
        with pytest.raises(NotSupported, match="Erlang node"):
            await spawn(floods_itself, node=bob.name, max_mailbox=2)
