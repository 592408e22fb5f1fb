"""The contacts: nodes through which this node joins a cluster. They are looked up again at each attempt.

A contact is a node name such as ``seed@10.0.0.1``, or all nodes behind a DNS name. A headless service of Kubernetes,
for instance, has one DNS name for many hosts:

- ``dns:shop@members.example``: a node ``shop@ADDRESS`` for each IPv4 address of ``members.example``;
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
from barrel_p2p.net.discovery.dns import RESOLVE_TIMEOUT, ServiceRecords, resolve_host
from barrel_p2p.net.discovery.slots import SLOTS, Slot
from barrel_p2p.term.node_name import is_node_name, validate_node_name
from barrel_p2p.term.types import Atom

MAX_CONTACTS = 64  # of one DNS name; not measured; chosen as plenty, since one contact is enough to join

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

    Raises:
        ConfigError: An entry has another form, or an ``srv:`` entry needs the ``dns`` extra.
    """

    def __init__(self, entries: Sequence[str], *, slot: Slot | None = None) -> None:
        self._entries = [_parsed(entry) for entry in entries if slot is None or not entry.startswith(SLOTS)]
        self._slot = slot
        self._services = ServiceRecords() if any(kind == "srv" for kind, _, _ in self._entries) else None

    def __bool__(self) -> bool:
        return bool(self._entries) or self._slot is not None

    async def find(self) -> list[Contact]:
        """Look up all contacts. This node can be among them. An entry that can't be resolved is logged and left out."""
        found: dict[Atom, Contact] = {}
        for kind, alive, host in self._entries:
            for contact in await self._behind(kind, alive, host):
                found.setdefault(contact.name, contact)
        if self._slot is not None and (found or not self._entries):  # else a failed lookup would look complete
            found |= {name: Contact(name) for name in self._slot.workers() if name not in found}
        return list(found.values())

    async def _behind(self, kind: str, alive: str, host: str) -> list[Contact]:
        if kind == "node":
            return [Contact(Atom(f"{alive}@{host}"))]
        named: list[tuple[str, tuple[str, int] | None]]
        try:
            if kind == "dns":
                hosts = await asyncio.wait_for(resolve_host(host), RESOLVE_TIMEOUT)
                named = [(address, None) for address in hosts if ipaddress.ip_address(address).version == 4]
                missing = "has no IPv4 address"
            else:
                assert self._services is not None
                records = await asyncio.wait_for(self._services.lookup(host), RESOLVE_TIMEOUT)
                named = [] if isinstance(records, str) else [(target, (target, port)) for target, port in records]
                missing = records if isinstance(records, str) else ""
        except (OSError, UnicodeError) as error:  # TimeoutError is an OSError
            named, missing = [], f"does not resolve ({str(error) or 'no answer in time'})"
        if not named:
            subject = "its service record (SRV)" if kind == "srv" else "it"
            _log.warning("found no contact for %s: %s %s", host, subject, missing)
        return [
            Contact(Atom(name), address, rank if kind == "srv" else 0)
            for rank, (target, address) in enumerate(named[:MAX_CONTACTS])
            if is_node_name(name := f"{alive}@{target.removesuffix('.')}")
        ]


def can_change(entries: Sequence[str]) -> bool:
    """Whether a later lookup may find other nodes."""
    return any(entry.startswith(("dns:", "srv:", SLOTS)) for entry in entries)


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
