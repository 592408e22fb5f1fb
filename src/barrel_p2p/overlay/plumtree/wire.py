"""The messages of ``Plumtree`` as terms of the Erlang library: ``{'$barrel_p2p_plumtree', Msg}``.

Each message names its sender, which must be the peer at the other end of the channel. Forged and malformed messages are
dropped, and counted by reason.
"""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.errors import DecodeError, EncodeError
from barrel_p2p.overlay.plumtree.bundles import are_parts, is_bundle
from barrel_p2p.overlay.plumtree.events import Gossip, Graft, IHave, Message, Prune
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.tolerance import passing_on
from barrel_p2p.term.types import Atom

TAG: Final = Atom("$barrel_p2p_plumtree")
PROCESS: Final = Atom("barrel_p2p_plumtree")  # the registered name that receives the messages

AROUND_PAYLOAD: Final = 2  # levels of a message
MAX_ID: Final = 64  # bytes; ids of the Erlang library have 32
_GOSSIP: Final = Atom("gossip")
_IHAVE: Final = Atom("ihave")
_GRAFT: Final = Atom("graft")
_FIELDS: Final = {"gossip": 5, "ihave": 3, "graft": 3, "prune": 2}


class PlumtreeWire:
    """Encodes and decodes the messages of the node ``name``.

    Args:
        codec: Packs payloads for the cache.

    Attributes:
        dropped: How many messages were dropped, by reason.
    """

    def __init__(self, name: str, codec: Codec | None = None) -> None:
        self._name = Atom(name)
        self._codec = codec or Codec(exact_empty_str=True)
        self._prune = (TAG, (Atom("prune"), self._name))
        self.dropped: dict[str, int] = {}

    def encode(self, message: Message) -> tuple[Any, ...]:
        if type(message) is Gossip:
            return (TAG, (_GOSSIP, message.id, Atom(message.tag), self.payload_of(message), self._name))
        if type(message) is IHave:
            return (TAG, (_IHAVE, message.id, self._name))
        if type(message) is Graft:
            return (TAG, (_GRAFT, message.id, self._name))
        return self._prune

    def payload_of(self, message: Gossip) -> Any:
        """Return the payload, also of a broadcast from the cache."""
        if message.payload is None and message.packed is not None:
            return self._codec.decode(message.packed)
        return message.payload

    def decode(self, term: Any, peer: str) -> Message | None:
        """Return the message in a term that ``peer`` sent, or None if it was dropped."""
        message = self._decode(term, peer)
        if isinstance(message, str):
            self._drop(message)
            return None
        return message

    def part_of(self, id: bytes, tag: str, packed: bytes) -> Gossip | None:
        """Return the part of a bundle as a broadcast, or None if it was dropped."""
        try:
            return Gossip(id, tag, self._codec.decode(packed), len(packed))
        except DecodeError:
            self._drop("part that is no term")
            return None

    def _drop(self, reason: str) -> None:
        self.dropped[reason] = self.dropped.get(reason, 0) + 1

    def _decode(self, term: Any, peer: str) -> Message | str:
        """Return the message, or why it is dropped. There are few reasons, because each gets a counter."""
        if not (isinstance(term, tuple) and len(term) == 2 and term[0] == TAG and isinstance(term[1], tuple)):
            return "not an envelope"
        body = term[1]
        kind = body[0] if body else None
        if not isinstance(kind, Atom) or kind not in _FIELDS:
            return "unknown message"
        if len(body) != _FIELDS[kind]:
            return "wrong number of fields"
        if peer == self._name:
            return "from this node itself"
        if not isinstance(body[-1], Atom) or body[-1] != peer:
            return "claimed sender is not the peer"
        if kind == "prune":
            return Prune()
        id = body[1]
        if not isinstance(id, bytes) or not 0 < len(id) <= MAX_ID:
            return "not an id"
        if kind == "ihave":
            return IHave(id)
        if kind == "graft":
            return Graft(id)
        if not isinstance(body[2], Atom):
            return "tag is not an atom"
        if is_bundle(id) and not are_parts(body[3], id):
            return "not a bundle"
        try:
            packed = passing_on(self._codec.encode, body[3])
            return Gossip(id, body[2], body[3], len(packed), packed)
        except EncodeError:  # such as a fun in a format that no node reads any more
            return "payload that can't be passed on"
