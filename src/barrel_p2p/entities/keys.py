"""Keys of entities, and the order in which hosts take them over."""

from __future__ import annotations

from collections.abc import Hashable
from functools import lru_cache
from typing import Any, Final

from barrel_p2p.cluster.placement import rendezvous
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError, DecodeError
from barrel_p2p.storage.contract import PARTS
from barrel_p2p.support.shown import printable, shown
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.former_keys import former_key, warn_of_changed_key
from barrel_p2p.term.keys import key_bytes, term_key
from barrel_p2p.term.size import fits, is_huge, size_within
from barrel_p2p.term.texts import text_if_valid
from barrel_p2p.term.types import Atom

AROUND_KEY: Final = 3  # The levels of nesting that a ``view`` message adds around a key.
MAX_TEXT: Final = 200  # The most characters of a key or an error in a report.
MAX_KEY: Final = 4096  # The largest key in bytes, as in a map.
_TOO_LARGE: Final = f"the key of an entity takes at most {MAX_KEY} bytes"
LAYOUT_ROW: Final = b"\0layout"  # No key has this row. It has a state if the kind has records.
_CODEC: Final = Codec(exact_empty_str=True)


class Key:
    """The key of an entity. Two keys are equal exactly if Erlang sees the same term.

    Attributes:
        term: The key as the user gave it.
        id: Hashable.
    """

    __slots__ = ("_part", "id", "term")

    def __init__(self, term: Any) -> None:
        """Raises ValueError for a term that has no hash that all nodes share, or is too large."""
        self.term = term
        kind = term.__class__
        is_simple = len(term) * 4 < MAX_KEY if kind is str else kind is int and term.bit_length() <= 64
        is_small = is_simple or fits(term, MAX_KEY)
        if not is_small and is_huge(term, MAX_KEY):  # Hashing it would block the node.
            raise ValueError(_TOO_LARGE)
        self.id: Hashable = term_key(term)
        self._part: int | None = None
        if not is_simple:
            self._part = rendezvous.partition(term, PARTS)
            if not is_small:
                raise ValueError(_TOO_LARGE)
            size_within(term, AROUND_KEY)
            warn_of_changed_key(term)

    @property
    def part(self) -> int:
        """The partition. All its keys have the same owner. It may be hashed late, as most messages need only ``id``."""
        if self._part is None:
            self._part = rendezvous.partition(self.term, PARTS)
        return self._part

    def row(self) -> bytes:
        """The key of the state on disk. The rows of a partition are neighbours."""
        return bytes((self.part,)) + key_bytes(self.id)

    def former_rows(self) -> list[bytes]:
        """The other rows that 0.3.0 may have used. It kept our partition for ``always``, and for a validated model."""
        former = former_key(self.term, self.id)
        if former is None:
            return []
        row = Key(former).row()
        return [row, bytes((self.part,)) + row[1:]]

    def __repr__(self) -> str:
        return printable(repr(self.term))


def id_of(name: Any) -> tuple[str, Hashable]:
    """The kind and the ``Key.id`` of an entity, without the cost of a ``Key``."""
    if not isinstance(name, tuple) or len(name) != 2 or not isinstance(name[0], str):
        raise ConfigError(f"the name of an entity is (kind, key), not {name!r:.200}: use entity(kind, key)")
    kind, key = name
    if key.__class__ is str:
        return kind, key.encode()
    if key.__class__ is not int and is_huge(key, MAX_KEY):
        raise ValueError(_TOO_LARGE)
    return kind, term_key(key)


@lru_cache(maxsize=1024)
def _scores(node: Atom) -> tuple[int, ...]:
    return tuple(rendezvous.score(node, part) for part in range(PARTS))


@lru_cache(maxsize=256)
def owners_of(hosts: tuple[Atom, ...]) -> tuple[Atom, ...]:
    """The owner of each partition. Empty without hosts."""
    tables = [(_scores(host), host) for host in hosts]
    return tuple(max((scores[part], host) for scores, host in tables)[1] for part in range(PARTS)) if tables else ()


def preference_list(hosts: tuple[Atom, ...], part: int) -> list[Atom]:
    """The hosts in the order in which they own a partition. Each one takes over when the earlier ones have gone."""
    return sorted(hosts, key=lambda host: (_scores(host)[part], host), reverse=True)


def next_owner(hosts: tuple[Atom, ...], part: int, owner: Atom) -> Atom:
    """The host that would take over from the owner of a partition. The owner itself if there is no other one."""
    return next((host for host in preference_list(hosts, part) if host != owner), owner)


def probe_row(part: int) -> bytes:
    """A row of a partition that no key has."""
    return bytes((part,)) + b"probe"


def describe(kind: str, row: bytes) -> str:
    """The entity of a row, as its user would write it."""
    try:
        return f"entity({kind!r}, {term_of(row)!r:.200})"
    except DecodeError:
        return f"an entity of {kind!r}"


def text_of(value: Any) -> str:
    """A key or an error, short and on one line."""
    return printable(shown(value, MAX_TEXT))


def log_fields(kind: str, key: Key, method: str | None = None) -> dict[str, str]:
    """The ``extra`` of a log line about an entity. A key that is a text appears without quotes."""
    text = printable(key.term[:MAX_TEXT]) if key.term.__class__ is str else text_of(key.term)
    return {"kind": kind, "key": text} | ({"method": method} if method else {})


def term_of(row: bytes) -> Any:
    """The key of a row. Equal keys have one row, so a binary that is text comes back as ``str``."""
    return _with_texts(_CODEC.decode(b"\x83" + row[1:]))


def _with_texts(term: Any) -> Any:
    if term.__class__ not in (tuple, list):
        return text_if_valid(term)
    parts = []
    for part in term:
        parts.append(_with_texts(part))
    return term.__class__(parts)


def stored_key(context: ServiceContext, key: Key) -> bytes:
    """The field ``key`` of a record."""
    return b"" if key.term.__class__ is str else context.codec.encode_stored(key.term)
