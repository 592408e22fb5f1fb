"""Finds out which kinds and maps a cluster has, and on which nodes.

Each living member has to answer, because a member that is silent may have data that no other node knows of.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from msgspec import Struct

from barrel_p2p.entities.admin import wire
from barrel_p2p.entities.admin.service import AT_ONCE, StateAdmin
from barrel_p2p.entities.admin.together import together
from barrel_p2p.errors import NodeDown, Refused
from barrel_p2p.support.slices import batched
from barrel_p2p.term.types import Atom

ANSWER_S: Final = 10.0  # The timeout of one node's answer.
SETTLE_TIMEOUT_S: Final = 30.0  # By then a node that has died has lost its lease, and a new one has joined.
RETRY_S: Final = 1.0


class _Unsettled(Exception):
    """The cluster is changing, so a later survey may succeed."""


class Cluster(Struct, frozen=True):
    """The answers of all nodes. The node that the operator has named comes first."""

    inventories: dict[Atom, wire.Inventory]

    def all(self, field: Callable[[wire.Inventory], Iterable[str]]) -> dict[str, list[Atom]]:
        """Each name in a field of the inventories, with the nodes that have it there."""
        nodes: dict[str, list[Atom]] = {}
        for node, inventory in self.inventories.items():
            for name in field(inventory):
                nodes.setdefault(name, []).append(node)
        return dict(sorted(nodes.items()))

    @property
    def kinds(self) -> dict[str, list[Atom]]:
        return self.all(lambda inventory: inventory.kinds)

    @property
    def maps(self) -> dict[str, list[Atom]]:
        return self.all(lambda inventory: inventory.maps)

    @property
    def runners(self) -> list[Atom]:
        return [Atom(name) for name in self.all(lambda inventory: inventory.runners)]


async def survey(admin: StateAdmin, first: Atom, *, accepts_lone: bool = False) -> Cluster:
    """``accepts_lone``: after a timeout, a node counts as all of its cluster if it has reached no other."""
    context = admin.context
    deadline = context.now() + SETTLE_TIMEOUT_S
    while True:
        is_last = context.now() >= deadline
        try:
            return await _survey_once(admin, first, accepts_lone=accepts_lone and is_last)
        except _Unsettled as error:
            if is_last:
                raise Refused(str(error)) from None
        await context.sleep(RETRY_S)


async def _survey_once(admin: StateAdmin, first: Atom, *, accepts_lone: bool) -> Cluster:
    inventories = {first: await _ask(admin, first, is_needed=True)}
    if first not in inventories[first].members:
        raise Refused(f"{first} is a client: name a member of the cluster")
    if not (inventories[first].is_ready or (accepts_lone and inventories[first].unreached)):
        raise _Unsettled(f"{first} has not joined its cluster, so it can't know all saved data. Check its log")
    while True:
        named = {Atom(node) for each in inventories.values() for node in (*each.members, *each.runners)}
        unasked = sorted(named - inventories.keys())
        if not unasked:
            return Cluster(inventories)
        for nodes in batched(unasked, AT_ONCE):
            answers = await together(_ask(admin, node, is_needed=False) for node in nodes)
            inventories.update(zip(nodes, answers, strict=True))


async def _ask(admin: StateAdmin, node: Atom, *, is_needed: bool) -> wire.Inventory:
    context = admin.context
    silent = f"{node} belongs to the cluster, but doesn't answer this command. Check that node, and the network"
    if node != context.name and not await context.ping(node, ANSWER_S):
        raise _Unsettled(context.refusal(node) or silent)
    channel = context.find_channel(node)
    if channel is not None and not channel.is_python:
        raise Refused(f"{node} is an Erlang node: name a member that runs Python")
    try:
        async with context.timeout(ANSWER_S):
            inventory = (await admin.ask_node(node, wire.Survey(is_needed))).inventory
    except (TimeoutError, NodeDown):
        raise _Unsettled(silent) from None
    assert inventory is not None
    return inventory
