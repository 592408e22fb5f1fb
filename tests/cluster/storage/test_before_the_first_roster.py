"""Hosts whose files have states but no roster, as those of 0.1.0 do. ``tests/upgrade`` has the real release."""

from __future__ import annotations

import pytest

from barrel_p2p.storage.embedded.file import StateFile
from barrel_p2p.storage.embedded.orders import Merge
from barrel_p2p.storage.embedded.versions import version
from barrel_p2p.storage.embedded.wire import Row
from harness.cluster import Cluster
from harness.internals import kernel_of, service_behind
from harness.waiting import until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("leaving", ["alice", "zoe"], ids=["it has the first name", "the other host bootstraps"])
async def test_a_host_that_stops_before_there_is_a_roster_hands_its_states_over(cluster: Cluster, leaving: str) -> None:
    nodes = await cluster.neighbours(leaving, "bob")
    file = StateFile(kernel_of(nodes[0]), "entities/cart.db", lambda _: None, repr)
    await file.perform(Merge([Row(b"ann", 0, version(1, 1, 1 << 63), b"", 3, b"tea")]))
    await file.close()
    alice, bob = kinds = [service_behind(node.entities)._stores.embedded.open("cart") for node in nodes]
    names = [node.name for node in nodes]
    for kind in kinds:
        kind.set_hosts(names, is_complete=False)
    await until(lambda: all(len(kind.machine.peers.statuses) == 2 for kind in kinds))
    for kind in kinds:
        kind.set_hosts(names, is_complete=True)
    await alice.leave()
    await nodes[0].stop()
    bob.set_hosts(names[1:], is_complete=True)
    assert await bob.registers.read("cart", b"ann") == b"tea"
