"""The contacts: nodes through which this node joins a cluster. They are looked up again at each attempt.

A contact is a node name such as ``seed@10.0.0.1``, or all nodes behind a DNS name. A headless service of Kubernetes,
for instance, has one DNS name for many hosts:

- ``dns:shop@members.example``: a node ``shop@ADDRESS`` for each IPv4 address of ``members.example``, or for each IPv6
  address if it has no others;
- ``srv:shop@_barrel-p2p._udp.members.example``: a node ``shop@TARGET`` for each service record, at the record's port.

A node with ``slots`` adds an entry that stands for the workers of its machine.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
from collections.abc import Sequence
from typing import Literal

from msgspec import Struct

from barrel_p2p.errors import ConfigError
from barrel_p2p.net.discovery.dns import RESOLVE_TIMEOUT, ServiceRecords, Unanswered, is_unanswered, resolve_host
from barrel_p2p.net.discovery.slots import SLOTS, Slot
from barrel_p2p.term.node_name import is_node_name, validate_node_name
from barrel_p2p.term.types import Atom

MAX_CONTACTS = 64  # of one DNS name; plenty, since one contact is enough to join

_log = logging.getLogger("barrel_p2p.discovery")


class Contact(Struct, frozen=True):
    """A node that may exist, and its address if the lookup returned one. A lower ``rank`` is tried earlier."""

    name: Atom
    address: tuple[str, int] | None = None
    rank: int = 0


class Contacts:
    """The contacts of one node.

    Args:
        entries: The contacts, in the forms above.
        slot: Knows the workers of this machine.

    Attributes:
        unanswered: The entries for which DNS has failed in the last lookup. Nodes may be behind them.

    Raises:
        ConfigError: An entry has another form, or an ``srv:`` entry needs the ``dns`` extra.
    """

    def __init__(self, entries: Sequence[str], *, slot: Slot | None = None) -> None:
        self._entries = [_parsed(entry) for entry in entries if slot is None or not entry.startswith(SLOTS)]
        self._slot = slot
        self.unanswered: tuple[str, ...] = ()
        self._services = ServiceRecords() if any(kind == "srv" for kind, _, _ in self._entries) else None

    def __bool__(self) -> bool:
        return bool(self._entries) or self._slot is not None

    async def find(self) -> list[Contact]:
        """Look up all contacts. This node can be among them. An entry that can't be resolved is logged and left out."""
        found: dict[Atom, Contact] = {}
        unanswered = []
        for kind, alive, host in self._entries:
            try:
                for contact in await self._behind(kind, alive, host):
                    found.setdefault(contact.name, contact)
            except (OSError, UnicodeError) as error:  # TimeoutError is an OSError
                _report_missing(kind, host, _failure_text(error))
                if is_unanswered(error):
                    unanswered.append(f"{kind}:{alive}@{host}")
        self.unanswered = tuple(unanswered)
        if self._slot is not None and (found or not self._entries):  # else a failed lookup would look complete
            await self._slot.refresh()
            found |= {name: Contact(name) for name in self._slot.workers() if name not in found}
        return list(found.values())

    async def _behind(self, kind: str, alive: str, host: str) -> list[Contact]:
        if kind == "node":
            return [Contact(Atom(f"{alive}@{host}"))]
        named: list[tuple[str, tuple[str, int] | None]]
        if kind == "dns":
            async with asyncio.timeout(RESOLVE_TIMEOUT):
                hosts = await resolve_host(host)
            ipv4 = [address for address in hosts if ipaddress.ip_address(address).version == 4]
            named = [(address, None) for address in ipv4 or hosts]
            if not named:
                _report_missing(kind, host, "has no address")
        else:
            assert self._services is not None
            async with asyncio.timeout(RESOLVE_TIMEOUT):
                records = await self._services.lookup(host)
            if isinstance(records, str):
                _report_missing(kind, host, records)
                return []
            named = [(target, (target, port)) for target, port in records]
        return [
            Contact(Atom(name), address, rank if kind == "srv" else 0)
            for rank, (target, address) in enumerate(named[:MAX_CONTACTS])
            if is_node_name(name := f"{alive}@{target.removesuffix('.')}")
        ]


def can_change(entries: Sequence[str]) -> bool:
    """Whether a later lookup may find other nodes."""
    return any(entry.startswith(("dns:", "srv:", SLOTS)) for entry in entries)


def _failure_text(error: OSError | UnicodeError) -> str:
    if isinstance(error, Unanswered):
        return str(error)
    return f"does not resolve ({str(error) or 'no answer in time'})"


def _report_missing(kind: str, host: str, why: str) -> None:
    subject = "its service record (SRV)" if kind == "srv" else "it"
    _log.warning("found no contact for %s: %s %s", host, subject, why)


def _parsed(entry: str) -> tuple[Literal["node", "dns", "srv"], str, str]:
    kind, colon, rest = entry.partition(":") if isinstance(entry, str) else ("", "", "")
    if colon and kind in ("dns", "srv"):
        alive, at, host = rest.partition("@")
        if at and is_node_name(f"{alive}@{host}"):
            return ("dns" if kind == "dns" else "srv"), alive, host
        raise ConfigError(f"contact_nodes: {entry!r:.80} must have the form {kind}:name@host", "contact_nodes")
    try:
        name = validate_node_name(entry)
    except ConfigError as error:
        raise ConfigError(f"contact_nodes: {error}", "contact_nodes") from None
    alive, _, host = name.partition("@")
    return "node", alive, host
