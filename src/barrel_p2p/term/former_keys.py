"""The form that a key had up to 0.3.0, so that the data under it is still found.

Those releases encoded a list of integers from 0 to 255 as plain bytes, even if some were members of a registered
``IntEnum``. Since 0.4.0 such members keep their class. So the list has other bytes in rows, map keys and digests.

Up to 0.8.0, an object of attrs had its caches in its bytes. Such a key only gets a warning.
"""

from __future__ import annotations

import logging
from collections.abc import Hashable, Iterator, Mapping
from contextlib import suppress
from operator import is_
from typing import Any, Final

from barrel_p2p.errors import EncodeError
from barrel_p2p.term import classes, plain_classes
from barrel_p2p.term.attrs_classes import with_caches
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.types import STRUCT, Atom, ImproperList
from barrel_p2p.term.values import outgoing

log = logging.getLogger("barrel_p2p.term")

MAX_BYTE_LIST: Final = 65_535  # The longest list that the external term format writes as bytes.


def former_key(term: Any, index: Hashable) -> Any | None:
    """The former form of a key whose ``term_key`` is ``index``. None: it has only one form."""
    if not classes.integer_names or not isinstance(index, tuple):
        return None
    (data,) = index
    if not any(name in data for name in classes.integer_names):
        return None
    return former_form(term)


def former_form(term: Any) -> Any | None:
    """A term that has the bytes that ``term`` had in 0.3.0. None: these have not changed."""
    if not classes.integer_names:
        return None
    try:
        former = _former(term)
    except RecursionError:
        return None
    return None if former is term else former


def has_byte_list(term: Any) -> bool:
    """Whether a term may be the former form of another. The enum of that other term may not be imported yet."""
    unseen = [term]
    while unseen:
        part = unseen.pop()
        if part is None or isinstance(part, (str, bytes, int, float)):
            continue
        if isinstance(part, list) and part and _are_bytes(part) and not _was_bytes(part):
            return True
        if isinstance(part, (list, tuple)):
            unseen.extend(part)
        elif isinstance(part, dict):
            unseen.extend(part.values())
        else:
            with suppress(EncodeError):  # The codec writes it by itself, as it does a pid.
                unseen.append(outgoing(part, exact=False, for_keys=True))
    return False


def warn_of_changed_key(key: Any) -> None:
    """Warn once for each class in a key or id that 0.8.0 may have stored under other bytes."""
    if not with_caches:
        return
    for name in _struct_names(key):
        if (kind := with_caches.pop(name, None)) is not None:
            text = (
                "%s is part of an entity's key or of an id, and has cache_hash or a cached_property. If 0.8.0 or "
                "earlier has stored such keys or ids, their entities may start empty, and retries may run twice. "
                "See docs/reference/old-data.md. Newer data needs no change"
            )
            log.warning(text, plain_classes.name_of(kind))


def _struct_names(term: Any) -> Iterator[Atom]:
    """The names of the classes whose objects are parts of a term."""
    unseen = [term]
    while unseen:
        part = unseen.pop()
        if part is None or isinstance(part, (str, bytes, int, float)):
            continue
        if type(part) in classes.written or not isinstance(part, (list, tuple, dict, TermMap, ImproperList)):
            with suppress(EncodeError):  # The codec writes it by itself, as it does a pid.
                unseen.append(outgoing(part, exact=False, for_keys=True))
        elif isinstance(part, ImproperList):
            unseen += (*part.elements, part.tail)
        elif isinstance(part, Mapping):
            if isinstance(name := part.get(STRUCT), Atom):
                yield name
            unseen += (*part, *part.values())
        else:
            unseen += part


def _former(term: Any) -> Any:
    """Return the very same object if nothing in it changes."""
    if type(term) not in classes.written:
        if term is None or isinstance(term, (str, bytes, int, float)):
            return term
        if isinstance(term, list) and _was_bytes(term):
            return list(map(int, term))
        if isinstance(term, (list, tuple, dict)):
            return _former_container(term)
    try:
        struct = outgoing(term, exact=False, for_keys=True)
    except EncodeError:  # The codec writes it by itself, as it does a pid.
        return term
    former = _former(struct)
    return term if former is struct else former


def _former_container(term: list[Any] | tuple[Any, ...] | dict[Any, Any]) -> Any:
    items = term.values() if isinstance(term, dict) else term
    former = list(map(_former, items))
    if all(map(is_, former, items)):
        return term
    if isinstance(term, dict):
        return dict(zip(term, former, strict=True))
    return former if isinstance(term, list) else tuple(former)


def _was_bytes(items: list[Any]) -> bool:
    return _are_bytes(items) and any(type(item) in classes.written for item in items)


def _are_bytes(items: list[Any]) -> bool:
    if len(items) > MAX_BYTE_LIST:
        return False
    return all(isinstance(item, int) and not isinstance(item, bool) and 0 <= item <= 255 for item in items)
