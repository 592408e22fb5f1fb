"""Chooses where a dial over QUIC goes: the user's settings come first, then the stated address, and a guess last.

A node's *stated* address is the one that it has announced to its cluster. The *usual* port is the one in the dialling
node's own options. A *fallback* is dialled too, once the first addresses have failed or used their head start.

=========================================  ==================================================================
what knows the node                        what is tried beside it, as a *fallback*
=========================================  ==================================================================
an address that ``connect`` was given      the stated address, once the node has restarted
``peers``                                  nothing
``discover``                               nothing
an endpoint file or a service record       the stated address
the stated port, at the host in the name   the stated IP address; the usual ports if the stated one is unsure
the address of a former member             nothing
the usual port, at the host in the name    4433
=========================================  ==================================================================

If one of the first two has the DNS name of the node itself, the stated IP address is a fallback for the answer of DNS,
which may be stale. The hook ``on_address`` gets no stated IP address, because it may know only the configured hosts.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial

from msgspec import Struct

from barrel_p2p.errors import NotConnected
from barrel_p2p.net.discovery.lookup import Found, Resolver, Source, addresses_of, is_ip, resolved
from barrel_p2p.net.discovery.stated import Stated
from barrel_p2p.options import Address, Options
from barrel_p2p.term.node_name import host_of
from barrel_p2p.term.types import Atom

Discover = Callable[[Atom], Awaitable[Found]]


class Lease(Struct, frozen=True):
    """What the cluster has told of a node's latest incarnation.

    Attributes:
        is_doubtful: The node counts as dead, or a dial has failed. Its next incarnation may listen at the usual port.
    """

    creation: int | None = None
    stated: Stated | None = None
    is_alive: bool = False
    is_doubtful: bool = False


class Cluster:
    """What a ``Locator`` asks of membership. This class itself knows no node."""

    def lease_of(self, node: Atom) -> Lease:
        return Lease()

    async def await_address(self, node: Atom) -> None:
        """Wait for a moment if the name of a node may have overtaken its address."""


class Locator:
    """The addresses that one node dials.

    Args:
        given: The addresses that ``connect`` was given, and those of contacts from service records.

    Attributes:
        cluster: Membership sets it.
        former: Where the members of a seed listened before its restart.
        given_source: A command that guesses an address sets it to ``GUESS``, before it gives that to ``connect``.
    """

    def __init__(self, options: Options, given: dict[Atom, Address], resolve: Resolver) -> None:
        self.cluster = Cluster()
        self.former: dict[Atom, Address] = {}  # until joining releases the former member
        self.given_source = Source.GIVEN
        self._options = options
        self._given = given
        # The incarnation that ``connect`` has reached. It stays as long as the address.
        self._given_for: dict[Atom, int] = {}
        self._resolve = resolve

    def record_incarnation(self, name: Atom, creation: int) -> None:
        """Record which incarnation of a node is meant by the address that ``connect`` was given."""
        self._given_for[name] = creation

    async def lookup(self, name: Atom, discover: Discover) -> Found:
        """Find the addresses of a node. Raises NotConnected."""
        given = self._given.get(name)
        try:
            if given is None:
                found = await discover(name)
            else:
                found = Found(await addresses_of(*given, self._resolve), self.given_source)
        except NotConnected:  # Name servers also cache the answer that a name doesn't exist.
            if addresses := await self._without_dns(name, given):
                return Found(addresses, Source.STATED)
            raise
        match found.source:
            case Source.BACKEND:
                return found
            case Source.RECORD:
                return found._replace(fallbacks=self._stated_address(name))
            case Source.GUESS if given is None:
                return self._improve_guess(name, found)
            case _:
                return found._replace(fallbacks=await self._beside_setting(name, given))

    async def _without_dns(self, name: Atom, given: Address | None) -> list[Address]:
        if given is not None or name in self._options.peers:
            return await self._beside_setting(name, given)
        return self._stated_address(name) or ([self.former[name]] if name in self.former else [])

    async def _beside_setting(self, name: Atom, given: Address | None) -> list[Address]:
        """The fallbacks of an address that the user has set."""
        lease = self.cluster.lease_of(name)
        if lease.stated is None or not lease.stated.port:
            return []
        has_restarted = self._given_for.get(name, lease.creation) != lease.creation
        if given is not None and has_restarted:
            hosts = await resolved(host_of(name), self._resolve)
            return [*self._stated_address(name), *((host, lease.stated.port) for host in hosts)]
        host, port = given or self._options.peers[name]
        is_own_dns_name = host.removesuffix(".") == host_of(name) and not is_ip(host)
        return [(ip, port) for ip, _ in self._stated_address(name)] if is_own_dns_name else []

    def _stated_address(self, name: Atom) -> list[Address]:
        """The stated address of a node, if that is known without DNS."""
        stated, host = self.cluster.lease_of(name).stated, host_of(name)
        if stated is None or not stated.port:
            return []
        if stated.ip and self._options.on_address is None:
            return [(stated.ip, stated.port)]
        return [(host, stated.port)] if is_ip(host) else []

    def _improve_guess(self, name: Atom, guess: Found) -> Found:
        """Replace the usual port by a better one. The host in the name stays first, as it may have a new address."""
        if name in self._options.peers:  # Its entry doesn't resolve, and may be that of a relay.
            return guess
        lease = self.cluster.lease_of(name)
        stated = lease.stated
        if stated is not None and stated.port:
            fallbacks = self._stated_address(name)
            if stated.may_be_mapped or lease.is_doubtful or self._options.on_address is not None:
                fallbacks += [*guess.addresses, *guess.fallbacks]
            addresses = [(host, stated.port) for host, _ in guess.addresses]
            return Found(addresses, Source.STATED, fallbacks, partial(_has_stated, name, stated.port))
        if (former := self.former.get(name)) is not None:
            addresses = [*((host, former[1]) for host, _ in guess.addresses), former]
            return Found(list(dict.fromkeys(addresses)), Source.STATED)
        if stated is not None:
            return guess._replace(doubt=partial(_is_on_loopback, name))
        return guess._replace(doubt=partial(_has_no_port, name)) if lease.is_alive else guess


def _has_stated(name: Atom, port: int) -> str:
    return f"{name} has stated the UDP port {port}. Check that it runs, and that no firewall blocks that port"


def _is_on_loopback(name: Atom) -> str:
    return (
        f"{name} listens only on loopback, so other machines can't dial it. Give a node a name with its machine's "
        "address, and give a client contact_nodes. The usual port was tried"
    )


def _has_no_port(name: Atom) -> str:
    return (
        f"{name} is in this cluster, but its port hasn't arrived. Nodes of the Erlang library neither state "
        "addresses nor pass them on. List the node in the option peers, or check that no firewall blocks the usual "
        "port, which was tried"
    )
