"""The messages between the hosts of a kind::

    {view, Creation, Digest, Number, Seen, Leaves, Question, Answer, Keys}   see ``hosts.views``
    {bye}                                   this host has stopped
    {find, Key, Node}                       tell Node which process has the key
    {find_all, Keys, Timeouts}              the same for the sender, with its callers' timeouts in ms, or -1
    {released, Key}                         the process that ran here has ended
    {timer, Key, Ms, Message}               send the entity this message then
    {try_store, Partition}                  can you read from the store? See ``hosts.probes``
    {store_works}                           yes
    {ping, Number}                          any node may ask, see ``routing.probes``; the answer is ``{pong, Number}``
    {acks, Number, Keys, Binary}            from any node; see ``atomic.acks``
    {acked, Number, Results}                the answer, with one byte per key

and to any node that has asked for a process::

    {found, Key, Pid}
    {failed, Key, Reason}                   it didn't start
    {waits, Key, Text}                      it waits for its store
    {stalled, [{Text, Partitions}], Text}   keys of these partitions wait, and why queued starts wait, or ""
    {overloaded, Keys, Timeouts}            these keys don't start for callers with at most these timeouts, in ms
                                            Without keys, it says that a stalled store is only slow.
    {reminding, Key, Name}                  this reminder holds up its calls, or "" once it has ended.
    {gone, Key, Pid}                        it has ended, so forget the pid
    {forgotten, Key, Pid}                   the answer: no further message to the pid will come

Each is sent as ``{Kind, Message}`` to the registered name ``barrel_p2p_entities``. Unknown messages are ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Sequence
from math import ceil, inf
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.entities.keys import Key
from barrel_p2p.support.slices import batched
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid

ENTITIES: Final = Atom("barrel_p2p_entities")  # the name that nodes send to, and the prefix of the services of hosts

VIEW, BYE, FIND, RELEASED = Atom("view"), Atom("bye"), Atom("find"), Atom("released")
FOUND, FAILED, GONE, FORGOTTEN = Atom("found"), Atom("failed"), Atom("gone"), Atom("forgotten")
WAITS, TIMER = Atom("waits"), Atom("timer")
TRY_STORE, STORE_WORKS = Atom("try_store"), Atom("store_works")
FIND_ALL, STALLED, OVERLOADED = Atom("find_all"), Atom("stalled"), Atom("overloaded")
PING, PONG = Atom("ping"), Atom("pong")
REMINDING: Final = Atom("reminding")
ACKS: Final = Atom("acks")
ACKED: Final = Atom("acked")

MAX_HOSTS: Final = 256  # The most hosts per kind. At this size, a change takes 130,000 messages.
MAX_KEYS: Final = 64  # The most keys in one ``find_all`` or ``acks``.
TERMS_AT_ONCE: Final = 1024  # The number of keys of a view that are read in one step.
MAX_BYTES: Final = 32 << 10  # A message with a list is full at this size, which is half of the least ``max_message``.
MAX_TIMEOUT_S: Final = 1e6  # A longer timeout counts as none.
HOLD_S: Final = 20.0  # How long a host keeps an unanswered question. The asking node retries sooner.


class PeerLost(Struct, frozen=True):
    """The channel to a node is gone, and what was under way with it."""

    peer: Atom


class SendTo(Struct, frozen=True):
    """Send to a node, which may be this one. Connect to it if necessary."""

    peer: Atom
    message: Any


def _list(part: Any) -> list[Any]:
    if part.__class__ is not list:
        raise ValueError
    return part


def _keys(part: Any) -> list[Key]:
    return [Key(term) for term in _list(part)]


class _Terms(dict[Hashable, Any]):
    """The keys of a view that ``read_long_view`` has read."""


def is_long_view(message: Any) -> bool:
    is_view = message.__class__ is tuple and message and message[0].__class__ is Atom and message[0] == VIEW
    return bool(is_view) and message[-1].__class__ is list and len(message[-1]) > TERMS_AT_ONCE


def read_long_view(message: tuple[Any, ...], then: Callable[[Any], None]) -> Iterator[None]:
    """Read the keys of a view in steps. ``then`` gets the message, unless it is malformed."""
    terms = _Terms()
    for batch in batched(message[-1], TERMS_AT_ONCE):
        try:
            terms.update(_terms(batch))
        except (ValueError, TypeError, RecursionError):
            return
        yield
    then((*message[:-1], terms))


def _terms(part: Any) -> dict[Hashable, Any]:
    """Keys by their ids. A view may list all keys of a host, and a ``Key`` for each would take too long."""
    if isinstance(part, _Terms):
        return part
    return dict(zip(map(term_key, _list(part)), part, strict=True))


def to_ms(timeout: float) -> int:
    """A timeout on the wire. It is rounded up, so that no deadline is too early."""
    return -1 if timeout > MAX_TIMEOUT_S else max(0, ceil(timeout * 1000))


def _timeout(ms: Any) -> float:
    if ms.__class__ is not int:
        raise ValueError
    return ms / 1000 if 0 <= ms <= MAX_TIMEOUT_S * 1000 else inf


def _timeouts(part: Any) -> list[float]:
    return list(map(_timeout, _list(part)))


def _reasons(part: Any) -> dict[int, str]:
    reasons: dict[int, str] = {}
    for text, partitions in part:
        if not isinstance(text, str) or partitions.__class__ is not bytes:
            raise ValueError
        reasons |= dict.fromkeys(partitions, text)
    return reasons


#: The parts of each message: a type, or a function that checks and converts.
_FIELDS: Final[dict[str, tuple[Any, ...]]] = {
    VIEW: (int, int, int, int, bool, int, int, _terms),
    BYE: (),
    FIND: (Key, Atom),
    FIND_ALL: (_keys, _timeouts),
    RELEASED: (Key,),
    TIMER: (Key, int, object),
    FOUND: (Key, Pid),
    FAILED: (Key, object),
    WAITS: (Key, str),
    REMINDING: (Key, str),
    STALLED: (_reasons, str),
    OVERLOADED: (_keys, _timeouts),
    PING: (int,),
    PONG: (int,),
    ACKS: (int, _keys, bytes),
    ACKED: (int, bytes),
    GONE: (Key, Pid),
    FORGOTTEN: (Key, Pid),
}
_PLAIN: Final = (int, bool, str, bytes, Atom, Pid, object)
_TYPES: Final = {what: tuple(p if p in _PLAIN else object for p in parts) for what, parts in _FIELDS.items()}
_READERS: Final = {
    what: [(place, part) for place, part in enumerate(parts, 1) if part not in _PLAIN]
    for what, parts in _FIELDS.items()
}


def read(message: Any) -> Sequence[Any] | None:
    """Check a message of another node. Keys become ``Key``. None: it is malformed."""
    if message.__class__ is not tuple or not message or message[0].__class__ is not Atom:
        return None
    types = _TYPES.get(message[0])
    if types is None or len(message) != len(types) + 1 or not all(map(isinstance, message[1:], types)):
        return None
    parts = list(message)
    try:
        for place, reader in _READERS[message[0]]:
            parts[place] = reader(parts[place])
    except (ValueError, TypeError, RecursionError):
        return None
    return parts
