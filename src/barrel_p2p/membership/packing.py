"""Heartbeats in six bytes each. All neighbours get the same messages, so they are encoded once::

    {table, [{Node, Number, LeftMs, Creation}]}
    {beats, [{Node, Number, LeftMs, Creation}], <<Slot:16, Growth:16, LeftMs:16, ...>>}

Both sides keep a table with the last heartbeat of each node. A node's *slot* is its position there. A packed heartbeat
names a slot, and says by how much the number has grown. The list has the heartbeats that don't fit that form, and a new
node in it takes the next slot.

A receiver must get each message, in order. One that has missed some starts again with ``table``, which renews no lease.

A message may end with the stated addresses of the nodes in its list, as one binary (``net/discovery/stated.py``).
An address is sent once, and stays in the table until the node's creation changes.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping
from typing import Any, Final

from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.membership.node_leases import MAX_INTEGER, Heartbeat, is_heartbeat
from barrel_p2p.net.discovery import stated
from barrel_p2p.net.discovery.stated import Stated
from barrel_p2p.term.types import Atom

TABLE: Final = Atom("table")
BEATS: Final = Atom("beats")
PACKED: Final = struct.Struct(">HHH")
MAX_FIELD: Final = 0xFFFF
MAX_SLOTS: Final = 4 * MAX_NODES  # A sender starts a new table beyond half of this, and one message adds a quarter.

Row = tuple[Atom, int, int, int]
Message = tuple[Any, ...]


class Malformed(ValueError):
    """A peer sent a term that isn't a message of this protocol."""


class HeartbeatTable:
    """One end of a stream of heartbeats. The sender calls ``pack``, and the receiver ``unpack``.

    Attributes:
        unread: The nodes whose addresses have arrived. The receiver removes each that it has dealt with.
    """

    def __init__(self) -> None:
        self._rows: list[Row] = []
        self._slots: dict[Atom, int] = {}  # until the sender starts a new table
        self._addresses: dict[Atom, Stated] = {}  # likewise, or until the node has another creation
        self.unread: dict[Atom, None] = {}  # at most as long as the address

    def __len__(self) -> int:
        return len(self._rows)

    def address_of(self, node: Atom) -> tuple[int, Stated] | None:
        """The creation of a node, and the address of that incarnation."""
        address = self._addresses.get(node)
        return None if address is None else (self._rows[self._slots[node]][3], address)

    def snapshot(self) -> Message:
        """The message that prepares a receiver for the next result of ``pack``."""
        return TABLE, list(self._rows), *_encoded([self._addresses.get(row[0]) for row in self._rows])

    def pack(
        self, heartbeats: Mapping[Atom, Heartbeat], address_of: Callable[[Atom], Stated | None] = lambda _: None
    ) -> Message:
        whole: list[Row] = []
        addresses: list[Stated | None] = []
        packed = bytearray()
        for node, heartbeat in heartbeats.items():
            row = (node, *heartbeat)
            short_form = self._short_form(row)
            self._put(row)
            address = address_of(node)
            if address is not None and address != self._addresses.get(node):
                self._addresses[node] = address
                whole.append(row)
                addresses.append(address)
            elif short_form is None:
                whole.append(row)
                addresses.append(None)
            else:
                packed += short_form
        return BEATS, whole, bytes(packed), *_encoded(addresses)

    def unpack(self, message: object) -> dict[Atom, Heartbeat]:
        """Return the heartbeats of a message. Raises Malformed, after which the table is useless."""
        match message:
            case (Atom("table"), list() as rows, *addresses):
                for part in (self._rows, self._slots, self._addresses, self.unread):
                    part.clear()
                self._take_whole(rows, addresses)
                return {}
            case (Atom("beats"), list() as rows, bytes() as packed, *addresses):
                return self._take_whole(rows, addresses) | self._take_packed(packed)
        raise Malformed("unknown message")

    def _short_form(self, row: Row) -> bytes | None:
        node, number, left_ms, creation = row
        slot = self._slots.get(node)
        if slot is None:
            return None
        _, last_number, _, last_creation = self._rows[slot]
        growth = number - last_number
        if creation != last_creation or not 0 <= growth <= MAX_FIELD or left_ms > MAX_FIELD:
            return None
        return PACKED.pack(slot, growth, left_ms)

    def _put(self, row: Row) -> None:
        slot = self._slots.setdefault(row[0], len(self._rows))
        if slot == len(self._rows):
            self._rows.append(row)
            return
        if row[3] != self._rows[slot][3]:
            self._addresses.pop(row[0], None)
        self._rows[slot] = row

    def _take_whole(self, rows: list[object], rest: list[object]) -> dict[Atom, Heartbeat]:
        if len(self._rows) + len(rows) > MAX_SLOTS:
            raise Malformed("too many nodes")
        heartbeats: dict[Atom, Heartbeat] = {}
        for row, address in zip(rows, _decoded(rest, len(rows)), strict=True):
            if type(row) is not tuple or not is_heartbeat(row[1:]) or type(row[0]) is not Atom:
                raise Malformed("not a heartbeat")
            if max(row[1:]) > MAX_INTEGER:
                raise Malformed("a number is too large")
            self._put(row)
            heartbeats[row[0]] = row[1:]
            if address is not None:
                self._addresses[row[0]] = address
                self.unread[row[0]] = None
        return heartbeats

    def _take_packed(self, packed: bytes) -> dict[Atom, Heartbeat]:
        rows = self._rows
        if len(packed) % PACKED.size or len(packed) > len(rows) * PACKED.size:
            raise Malformed("wrong length")
        heartbeats: dict[Atom, Heartbeat] = {}
        for slot, growth, left_ms in PACKED.iter_unpack(packed):
            if slot >= len(rows):
                raise Malformed("unknown slot")
            node, number, _, creation = rows[slot]
            number += growth
            rows[slot] = (node, number, left_ms, creation)
            heartbeats[node] = (number, left_ms, creation)
        return heartbeats


def _encoded(addresses: list[Stated | None]) -> tuple[bytes, ...]:
    """The end of a message."""
    return (stated.encode(addresses),) if any(addresses) else ()


def _decoded(rest: list[object], count: int) -> list[Stated | None]:
    match rest:
        case []:
            return [None] * count
        case [bytes() as data]:
            try:
                return stated.decode(data, count)
            except ValueError as error:
                raise Malformed(str(error)) from None
    raise Malformed("unknown message")
