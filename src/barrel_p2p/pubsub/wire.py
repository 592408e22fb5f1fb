"""The messages of publish/subscribe as terms. An incarnation of a node is ``{Name, Creation}``::

    {interests, [{Incarnation, Version, TakenAt, Keys | all | many | {Added, Removed}, Border}]}
    {frame, Incarnation, SentAt, EpochMs,
        [{Incarnation, Round, After, Version, TakenAt}], [{First, Topic, Times, Data}]}
    {acks, [{Publisher, Reader, Round, Cursor, Again, Hops}]}
    {ask, Incarnation, Version}
    {piece, Incarnation, Version, TakenAt, Offset, Keys, IsLast}

They go to the name ``barrel_p2p_topics``. The first two also travel as broadcasts with that tag.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from msgspec.structs import astuple

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.pubsub.messages import (
    CHUNK_BYTES,
    FRAME_BYTES,
    KEY_BYTES,
    MANY,
    MAX_TOPICS,
    TIME_BYTES,
    Ack,
    Addressee,
    Ask,
    Change,
    Chunk,
    Frame,
    Incarnation,
    Interest,
    Piece,
)
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

NAME: Final = Atom(Feature.TOPICS.value)
INTERESTS: Final = Atom("interests")
FRAME: Final = Atom("frame")
ACKS: Final = Atom("acks")
ASK: Final = Atom("ask")
PIECE: Final = Atom("piece")
ALL: Final = Atom("all")
_MANY: Final = Atom("many")

MAX_ITEMS: Final = 2 * MAX_NODES  # of a list. Each node may appear with two incarnations


class Malformed(ValueError):
    """A peer sent a term that isn't a message of this protocol."""


def of_interests(interests: Sequence[Interest], *, changes: bool = False) -> tuple[Any, ...]:
    """Without ``changes``, a node with many topics asks for all."""

    def keys(of: bytes | Change | None) -> Any:
        if isinstance(of, Change) and changes:
            return (of.added, of.removed) if of.is_known else _MANY
        return of if isinstance(of, bytes) else ALL

    return (INTERESTS, [(i.incarnation, i.version, i.taken_at, keys(i.keys), i.border) for i in interests])


def of_ask(ask: Ask) -> tuple[Any, ...]:
    return (ASK, *astuple(ask))


def of_piece(piece: Piece) -> tuple[Any, ...]:
    return (PIECE, *astuple(piece))


def of_frame(frame: Frame) -> tuple[Any, ...]:
    to, chunks = list(map(astuple, frame.to)), list(map(astuple, frame.chunks))
    return (FRAME, frame.publisher, frame.sent_at, frame.epoch_ms, to, chunks)


def of_acks(acks: Sequence[Ack]) -> tuple[Any, ...]:
    return (ACKS, list(map(astuple, acks)))


def interests_in(rows: Any) -> list[Interest]:
    return [_interest(row) for row in _list(rows)]


def acks_in(rows: Any) -> list[Ack]:
    return [_ack(row) for row in _list(rows)]


def ask_in(incarnation: Any, version: Any) -> Ask:
    return Ask(_incarnation(incarnation), _number(version))


def piece_in(fields: Sequence[Any]) -> Piece:
    match fields:
        case (incarnation, version, float() as taken_at, offset, keys, bool() as is_last):
            return Piece(
                _incarnation(incarnation),
                _number(version),
                taken_at,
                _number(offset),
                _keys(keys, 2 * MAX_TOPICS),
                is_last,
            )
    raise Malformed("not a piece")


def frame_in(fields: Sequence[Any], reader: Incarnation) -> Frame:
    """Return the frame with only its part for ``reader``, which may be nothing."""
    match fields:
        case (publisher, float() as sent_at, int() as epoch_ms, to, rows):
            ours = [_addressee(row) for row in _list(to) if type(row) is tuple and row[:1] == (reader,)][:1]
            chunks = [_chunk(row) for row in _list(rows)] if ours else []
            if abs(epoch_ms) < 1 << 63 and (len(chunks) < 2 or sum(chunk.size for chunk in chunks) <= FRAME_BYTES):
                return Frame(_incarnation(publisher), sent_at, epoch_ms, ours, chunks)
    raise Malformed("not a frame")


def _interest(row: Any) -> Interest:
    match row:
        case (incarnation, version, float() as taken_at, keys, bool() as border):
            return Interest(_incarnation(incarnation), _number(version), taken_at, _topics(keys), border)
    raise Malformed("not an interest")


def _topics(term: Any) -> bytes | Change | None:
    match term:
        case Atom() if term in (ALL, _MANY):
            return None if term == ALL else MANY
        case (bytes() as added, removed):
            return Change(_keys(added, MAX_TOPICS), _keys(removed, MAX_TOPICS - len(added) // KEY_BYTES))
    return _keys(term, MAX_TOPICS)


def _keys(term: Any, limit: int) -> bytes:
    if type(term) is not bytes or len(term) > limit * KEY_BYTES or len(term) % KEY_BYTES:
        raise Malformed("not the keys of topics")
    return term


def _addressee(row: Any) -> Addressee:
    match row:
        case (incarnation, round, after, version, float() as taken_at):
            return Addressee(incarnation, _number(round), _number(after), _number(version), taken_at)
    raise Malformed("not an addressee")


def _chunk(row: Any) -> Chunk:
    match row:
        case (first, bytes() as topic, bytes() as times, bytes() as data) if times and not len(times) % TIME_BYTES:
            if len(times) == TIME_BYTES or len(times) + len(data) <= 3 * CHUNK_BYTES:
                return Chunk(_number(first), topic, times, data)
    raise Malformed("not a chunk")


def _ack(row: Any) -> Ack:
    match row:
        case (publisher, reader, round, cursor, bool() as again, hops):
            return Ack(
                _incarnation(publisher), _incarnation(reader), _number(round), _number(cursor), again, _number(hops)
            )
    raise Malformed("not an acknowledgement")


def _incarnation(term: Any) -> Incarnation:
    match term:
        case (Atom() as name, creation) if is_node_name(name):
            return (name, _number(creation))
    raise Malformed("not a node")


def _number(term: Any) -> int:
    if type(term) is not int or not 0 <= term < 1 << 63:
        raise Malformed("not a number")
    return term


def _list(term: Any) -> list[Any]:
    if type(term) is not list or len(term) > MAX_ITEMS:
        raise Malformed("not a list")
    return term
