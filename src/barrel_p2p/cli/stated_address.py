"""Asks a member of a cluster where a node says that it listens."""

from __future__ import annotations

from barrel_p2p import Atom, Node
from barrel_p2p.membership.service import Membership
from barrel_p2p.net.discovery.dns import resolve_host
from barrel_p2p.net.discovery.locator import Lease
from barrel_p2p.net.discovery.lookup import Answer, resolved
from barrel_p2p.node.node import PING_S
from barrel_p2p.replication.service import Replication
from barrel_p2p.term.node_name import host_of


async def stated_address(node: Node, member: Atom, target: Atom) -> Answer:
    """Join the cluster of a connected member, because each node of a cluster gets the addresses of all."""
    await node.join(member)
    await node._service(Replication).compared(PING_S)
    lease = node._service(Membership).addresses.lease_of(target)
    return await _answer(f"the member {member}", host_of(target), lease)


async def _answer(place: str, host: str, lease: Lease) -> Answer:
    stated = lease.stated
    if stated is None and lease.is_alive:
        return Answer(place, "knows it, but its port hasn't arrived: the Erlang library passes on no address")
    if stated is None:
        return Answer(place, "knows no living node of that name")
    if not stated.port:
        return Answer(place, "says that it listens only on loopback")
    hosts = dict.fromkeys(filter(None, [*await resolved(host, resolve_host), stated.ip]))
    text = f"says that it has stated the port {stated.port}" + (f" and the address {stated.ip}" if stated.ip else "")
    return Answer(place, text, tuple((each, stated.port) for each in hosts))
