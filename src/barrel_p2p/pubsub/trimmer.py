"""Cuts a broadcast frame down to the part that one client needs.

A frame names all its readers. If each client got it whole, a member's traffic would grow with the square of the number
of its clients.

A reader may be reachable only through a client. Probes stay whole, so such a reader answers through that client. The
client then gets the reader's part too.
"""

from __future__ import annotations

from collections import OrderedDict
from typing import Any

from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.pubsub import wire
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.types import Atom


class Trimmer:
    def __init__(self) -> None:
        # An entry stays until the reader answers directly, or ``MAX_NODES`` others have followed.
        self._relays: OrderedDict[Atom, Atom] = OrderedDict()  # the client that a reader's last answer came through
        self._addressees: list[object] = []  # of the last frame, which is trimmed for one client after the other
        self._by_client: dict[Atom, list[object]] = {}  # until the index is built again

    def answered(self, reader: Atom, through: Atom, *, is_client: bool) -> None:
        """Record the peer that brought an acknowledgement of ``reader``."""
        if is_client and through != reader:
            put_newest(self._relays, reader, through, MAX_NODES)
        else:
            self._relays.pop(reader, None)

    def trim(self, term: Any, client: Atom) -> Any:
        """Return the copy of a broadcast that ``client`` gets."""
        match term:
            case (wire.FRAME, publisher, sent_at, epoch_ms, list() as addressees, list() as chunks) if chunks:
                if addressees is not self._addressees:
                    self._index(addressees)
                own = self._by_client.get(client, [])
                return (wire.FRAME, publisher, sent_at, epoch_ms, own, chunks if own else [])
        return term

    def _index(self, addressees: list[object]) -> None:
        self._addressees = addressees
        self._by_client = {}
        for row in addressees:
            match row:
                case ((Atom() as reader, _), *_):
                    self._by_client.setdefault(reader, []).append(row)
                    if reader in self._relays:
                        self._by_client.setdefault(self._relays[reader], []).append(row)
