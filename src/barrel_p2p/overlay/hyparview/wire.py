"""The messages of ``HyParView`` as terms of the Erlang library: ``{'$barrel_p2p_hyparview', FromNode, Msg}``.

A peer is a record of ten fields, of which the name matters, since nodes are dialled by name. A seed also remembers the
port of a sender. The other fields are addresses, times of a foreign clock and failures that somebody else counted. We
fill them as an Erlang node expects it.

Each message names its sender, which must be the peer at the other end of the channel. Forged and malformed messages are
dropped, and counted by reason. So are malformed names in a list.
"""

from __future__ import annotations

from collections import Counter
from typing import Any, Final

from barrel_p2p.overlay.hyparview.events import (
    Disconnect,
    ForwardJoin,
    Join,
    Message,
    Neighbor,
    NeighborReply,
    Shuffle,
    ShuffleReply,
)
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

TAG: Final = Atom("$barrel_p2p_hyparview")
PROCESS: Final = Atom("barrel_p2p_bridge")  # the registered name that receives the messages

MAX_NAMES: Final = 64  # read from one shuffle; the default of the Erlang library is 8
MAX_TTL: Final = 32  # hops; the paper's walks have 6. Erlang nodes forward a walk with a negative number for ever

_FIELDS: Final = {
    "join": 2, "disconnect": 2, "forward_join": 4, "neighbor": 3, "neighbor_reply": 3, "shuffle": 4, "shuffle_reply": 3,
}  # fmt: skip
_PEER, _HIGH, _LOW, _UNDEFINED = Atom("peer"), Atom("high"), Atom("low"), Atom("undefined")


class HyParViewWire:
    """Encodes and decodes the messages of the node ``name``, which listens on ``address``.

    Attributes:
        dropped: How many messages, or names in them, were dropped, by reason.
    """

    def __init__(self, name: str, address: tuple[str, int] | None = None) -> None:
        self._name = Atom(name)
        ip, port = (_UNDEFINED, _UNDEFINED) if address is None else (_ip_term(address[0]), address[1])
        self._self = (_PEER, self._name, ip, port, _UNDEFINED, True, _HIGH, _UNDEFINED, 0, _UNDEFINED)
        self.dropped: Counter[str] = Counter()

    def encode(self, message: Message) -> tuple[Any, ...]:
        return (TAG, self._name, self._encode(message))

    def _encode(self, message: Message) -> tuple[Any, ...]:
        match message:
            case Join():
                return (Atom("join"), self._self)
            case ForwardJoin(joiner, ttl):
                return (Atom("forward_join"), self._record(joiner), ttl, self._self)
            case Disconnect():
                return (Atom("disconnect"), self._self)
            case Neighbor(high):
                return (Atom("neighbor"), _HIGH if high else _LOW, self._self)
            case NeighborReply(accept):
                return (Atom("neighbor_reply"), accept, self._self)
            case Shuffle(ttl, peers):
                return (Atom("shuffle"), ttl, [self._record(peer) for peer in peers], self._self)
            case ShuffleReply(peers):
                return (Atom("shuffle_reply"), [self._record(peer) for peer in peers], self._self)

    def _record(self, name: str) -> tuple[Any, ...]:
        if name == self._name:
            return self._self
        return (_PEER, Atom(name), *(_UNDEFINED,) * 3, False, _HIGH, _UNDEFINED, 0, _UNDEFINED)

    def decode(self, term: Any, peer: str) -> Message | None:
        """Return the message in a term that ``peer`` sent, or None if it was dropped."""
        message = self._decode(term, peer)
        if isinstance(message, str):
            self.dropped[message] += 1
            return None
        return message

    def _decode(self, term: Any, peer: str) -> Message | str:
        """Return the message, or why it is dropped. There are few reasons, because each gets a counter."""
        if not (isinstance(term, tuple) and len(term) == 3 and term[0] == TAG and isinstance(term[2], tuple)):
            return "not an envelope"
        if peer == self._name:
            return "from this node itself"
        body = term[2]
        kind = body[0] if body else None
        if not isinstance(kind, Atom) or kind not in _FIELDS:
            return "unknown message"
        if len(body) != _FIELDS[kind]:
            return "wrong number of fields"
        if _name_in(body[-1]) != peer:
            return "claimed sender is not the peer"
        if kind == "join":
            return Join()
        if kind == "disconnect":
            return Disconnect()
        if kind == "neighbor":
            known = isinstance(body[1], Atom) and body[1] in (_HIGH, _LOW)
            return Neighbor(body[1] == _HIGH) if known else "unknown priority"
        if kind == "neighbor_reply":
            return NeighborReply(body[1]) if isinstance(body[1], bool) else "answer is not a boolean"
        if kind == "shuffle_reply":
            names = self._names(body[1])
            return "names are not in a list" if names is None else ShuffleReply(names)
        hops = body[2] if kind == "forward_join" else body[1]
        if not isinstance(hops, int) or isinstance(hops, bool):
            return "hops are not a number"
        ttl = min(max(hops, 0), MAX_TTL)
        if kind == "forward_join":
            joiner = _name_in(body[1])
            return "joiner is not a peer record" if joiner is None else ForwardJoin(joiner, ttl)
        names = self._names(body[2])
        return "names are not in a list" if names is None else Shuffle(ttl, names)

    def _names(self, records: Any) -> tuple[str, ...] | None:
        if not isinstance(records, list):
            return None
        names: dict[str, None] = {}
        if len(records) > MAX_NAMES:
            self.dropped["too many names"] += 1
        for record in records[:MAX_NAMES]:
            name = _name_in(record)
            if name is None:
                self.dropped["a name in a list is not a peer record"] += 1
            elif name != self._name:
                names[name] = None
        return tuple(names)


def port_of_sender(term: Any) -> int | None:
    """Return the port on which the sender of a message says that it listens. ``decode`` must have accepted it."""
    port = term[2][-1][3]
    return port if type(port) is int and 0 < port < 65536 else None


def _name_in(record: Any) -> Atom | None:
    """Return the name in a peer record, or None if the term is none."""
    if isinstance(record, tuple) and len(record) == 10 and isinstance(record[0], Atom) and record[0] == _PEER:
        name = record[1]
        if isinstance(name, Atom) and is_node_name(name):
            return name
    return None


def _ip_term(host: str) -> Any:
    parts = host.split(".")
    return tuple(int(part) for part in parts) if len(parts) == 4 and all(p.isdigit() for p in parts) else _UNDEFINED
