"""Chooses a client's address: that from which it reaches its first contact, because members can dial it there.

An IP address of the contact decides at once. A DNS name can take seconds, so it is resolved at the client's start.
It then decides only where the client listens. Its name stays, because programs and ``admin_nodes`` rely on it.
"""

from __future__ import annotations

from typing import Final

from barrel_p2p.distribution.connect.carrier import all_addresses
from barrel_p2p.net.discovery.contacts import Contacts
from barrel_p2p.net.discovery.dns import resolve_host
from barrel_p2p.net.discovery.lookup import is_ip, is_loopback, resolved
from barrel_p2p.net.host_watch import DISCARD_PORT, source_address
from barrel_p2p.options import Options
from barrel_p2p.term.node_name import LOCALHOST, LOOPBACK, host_of

ELSEWHERE: Final = "192.0.2.1"  # an address of RFC 5737 that belongs to nobody: packets to it take the default route
ELSEWHERE_IPV6: Final = "2001:db8::1"  # the same, of RFC 3849


def own_address(target: str) -> str | None:
    """The address of this host that packets to an IP address leave from. None if there is no route."""
    return source_address((target, DISCARD_PORT))


def first_host(options: Options) -> str:
    """The host in a client's name. This host alone if no node is known."""
    if (chosen := _chosen_host(options)) is not None:
        return chosen
    contact = _first_contact(options)
    if contact is not None and is_ip(host_of(contact)):
        return own_address(host_of(contact)) or LOOPBACK
    if contact is None or not _needs_dns(contact, options):
        return LOOPBACK
    by_ipv6 = own_address(ELSEWHERE_IPV6) if _allows_ipv6_name(contact) else None
    return own_address(ELSEWHERE) or by_ipv6 or LOOPBACK


async def listen_host_by_dns(options: Options) -> str | None:
    """Where a client listens whose first contact has a DNS name. None if its options decide, or its name.

    Debian resolves a machine's own name to 127.0.1.1, and a name may get its records later. Neither tells where the
    other members are, so the client then listens on all addresses. Over TCP, members dial only the name's address.
    """
    contact = _first_contact(options)
    if contact is None or options.listen_host or options.over_tcp or not _needs_dns(contact, options):
        return None
    found = await _addresses_of(contact, options)
    far = sorted((address for address in found if not is_loopback(address)), key=lambda address: ":" in address)
    return next(filter(None, map(own_address, far)), None) or all_addresses(far)


def _chosen_host(options: Options) -> str | None:
    return None if options.listen_host in (None, "", "0.0.0.0", "::") else options.listen_host


def _first_contact(options: Options) -> str | None:
    return next(iter((*options.contact_nodes, *options.peers)), None)


def _needs_dns(contact: str, options: Options) -> bool:
    """Without a chosen secret, a client stays on loopback."""
    host = host_of(contact)
    return not (is_ip(host) or host.lower() == LOCALHOST or options.uses_user_secret)


def _allows_ipv6_name(contact: str) -> bool:
    """The Erlang library refuses such names. But the nodes behind a ``dns:`` contact have addresses in theirs too."""
    return contact.startswith("dns:")


async def _addresses_of(contact: str, options: Options) -> list[str]:
    host = host_of(contact)
    if contact in options.peers:
        host, _ = options.peers[contact]
    elif contact.startswith("srv:"):
        behind = await Contacts([contact]).find()
        if not behind:
            return []
        host = host_of(behind[0].name)
    return await resolved(host, resolve_host)
