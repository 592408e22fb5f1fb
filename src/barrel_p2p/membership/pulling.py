"""Fetches another node's copy of a replicated state, and merges it. That is a *pull*.

A pull takes the direct path, or goes through a relay if that path is silent. It follows the node's membership record,
and so fails as soon as waiting is useless.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from barrel_p2p.membership.peer import Peer, PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.driver import ReplicaDriver
from barrel_p2p.replication.replica_events import Outcome
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom


async def pull(membership: Membership, replica: ReplicaDriver, node: Atom) -> Outcome:
    """Merge what a node has, directly or through a relay. The pull fails as soon as the node is gone."""
    return await _pull_until(membership.table.is_gone, membership, replica, node)


async def pull_while_responsive(membership: Membership, replica: ReplicaDriver, node: Atom) -> Outcome:
    """Merge what a node has. The pull fails as soon as the direct path is silent, which takes two seconds at most."""
    if not membership.table[node].is_responsive:
        return "failed"
    return await _pull_until(lambda peer: not peer.is_responsive, membership, replica, node)


async def _pull_until(
    is_hopeless: Callable[[Peer], bool], membership: Membership, replica: ReplicaDriver, node: Atom
) -> Outcome:
    changed = asyncio.Event()

    def watch(change: PeerChanged) -> None:
        if change.node == node:
            changed.set()
            if is_hopeless(change.after):
                pulling.cancel()

    pulling = start_task(_pull(membership, replica, node, changed))
    membership.watch(watch)
    try:
        with membership.paths.waiting_for(node):
            await asyncio.wait([pulling])
    finally:
        membership.unwatch(watch)
        pulling.cancel()
    return "failed" if pulling.cancelled() else pulling.result()


async def _pull(membership: Membership, replica: ReplicaDriver, node: Atom, changed: asyncio.Event) -> Outcome:
    table = membership.table
    if not table[node].is_connected:
        membership.paths.check(node)  # dials
    await wait_until(lambda: table[node].is_connected or not table[node].is_responsive, changed)
    if table[node].is_responsive:
        return await replica.pull(node)
    relay = _relay_to(membership, node)
    if relay is None:
        return "failed"
    relayed = start_task(replica.pull(node, relay=relay))
    relayed.add_done_callback(lambda _: changed.set())
    try:
        await wait_until(lambda: relayed.done() or (table[node].is_connected and table[node].is_responsive), changed)
    finally:
        await cancel_and_wait(relayed)
    if relayed.cancelled():  # The direct path works again, and the relay may never reach the node.
        return await replica.pull(node)
    if relayed.result() == "failed":
        membership.relays.failed(node, relay)
    return relayed.result()


def _relay_to(membership: Membership, node: Atom) -> Atom | None:
    """Choose a relay, if one can help. Late heartbeats point to the node itself, and not to its path."""
    peer = membership.table[node]
    if not peer.is_alive or peer.runs_erlang or peer.dial_failure == "refuses" or membership.is_late(node):
        return None
    return membership.relays.choose(node)
