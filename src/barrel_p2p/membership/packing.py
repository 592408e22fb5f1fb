"""Heartbeats in six bytes each. All neighbours get the same messages, so they are encoded once::

    {table, [{Node, Number, LeftMs, Creation}]}
    {beats, [{Node, Number, LeftMs, Creation}], <<Slot:16, Growth:16, LeftMs:16, ...>>}

Both sides keep a table with the last heartbeat of each node. A node's *slot* is its position there. A packed heartbeat
names a slot, and says by how much the number has grown. The list has the heartbeats that don't fit that form, and a new
node in it takes the next slot.

A receiver must get each message, in order. One that has missed some starts again with ``table``, which renews no lease.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Final

from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.membership.node_leases import MAX_INTEGER, Heartbeat, is_heartbeat
from barrel_p2p.term.types import Atom

TABLE: Final = Atom("table")
BEATS: Final = Atom("beats")
PACKED: Final = struct.Struct(">HHH")
MAX_FIELD: Final = 0xFFFF
MAX_SLOTS: Final = 4 * MAX_NODES  # A sender starts a new table beyond half of this, and one message adds a quarter.

Row = tuple[Atom, int, int, int]


class Malformed(ValueError):
    """A peer sent a term that isn't a message of this protocol."""


class HeartbeatTable:
    """One end of a stream of heartbeats. The sender calls ``pack``, and the receiver ``unpack``."""

    def __init__(self) -> None:
        self._rows: list[Row] = []
        self._slots: dict[Atom, int] = {}  # until the sender starts a new table

    def __len__(self) -> int:
        return len(self._rows)

    def snapshot(self) -> tuple[Atom, list[Row]]:
        """The message that prepares a receiver for the next result of ``pack``."""
        return TABLE, list(self._rows)

    def pack(self, heartbeats: Mapping[Atom, Heartbeat]) -> tuple[Atom, list[Row], bytes]:
        whole: list[Row] = []
        packed = bytearray()
        for node, heartbeat in heartbeats.items():
            row = (node, *heartbeat)
            short_form = self._short_form(row)
            if short_form is None:
                whole.append(row)
            else:
                packed += short_form
            self._put(row)
        return BEATS, whole, bytes(packed)

    def unpack(self, message: object) -> dict[Atom, Heartbeat]:
        """Return the heartbeats of a message. Raises Malformed, after which the table is useless."""
        match message:
            case (Atom("table"), list() as rows):
                self._rows.clear()
                self._slots.clear()
                self._take_whole(rows)
                return {}
            case (Atom("beats"), list() as rows, bytes() as packed):
                return self._take_whole(rows) | self._take_packed(packed)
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
        if slot < len(self._rows):
            self._rows[slot] = row
        else:
            self._rows.append(row)

    def _take_whole(self, rows: list[object]) -> dict[Atom, Heartbeat]:
        if len(self._rows) + len(rows) > MAX_SLOTS:
            raise Malformed("too many nodes")
        heartbeats: dict[Atom, Heartbeat] = {}
        for row in rows:
            if type(row) is not tuple or not is_heartbeat(row[1:]) or type(row[0]) is not Atom:
                raise Malformed("not a heartbeat")
            if max(row[1:]) > MAX_INTEGER:
                raise Malformed("a number is too large")
            self._put(row)
            heartbeats[row[0]] = row[1:]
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
