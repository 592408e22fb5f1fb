"""Warns if the code of a class changes a field that has arrived.

A sender of this library refuses such an object (see ``trial.py``). But the fields may come from Erlang, from another
version of the class, or from ``handoff``. The change then stays, because the code may be meant to normalize them.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p._native import Codec
from barrel_p2p.errors import EncodeError
from barrel_p2p.term import plain_classes, tolerance
from barrel_p2p.term.rounding import is_rounded
from barrel_p2p.term.texts import text_if_valid
from barrel_p2p.term.versions import is_first, was_told

log = logging.getLogger("barrel_p2p.term")

_MUTABLE: Final = (list, dict, set)


def watched(kind: type, load: Callable[[dict[str, Any]], Any], attributes: dict[str, Any]) -> Any:
    """Make an object with ``load``, and compare its fields with the attributes."""
    arrived = attributes.copy()
    for name, part in attributes.items():
        if type(part) in _MUTABLE:
            arrived[name] = part.copy()
    value = load(attributes)
    for name, part in arrived.items():
        held = getattr(value, name, part)
        if held is part or was_told(kind, ("changes", name)):
            continue
        if differs(held, part) and is_first(kind, ("changes", name)):
            text = (
                "%s has changed its field %r while it was received or loaded. "
                "Its __post_init__ or __init__ runs each time, so make that code keep a value that it is given"
            )
            log.warning(text, plain_classes.name_of(kind), name)
    return value


def differs(held: Any, arrived: Any) -> bool:
    if isinstance(held, str):
        arrived = text_if_valid(arrived)
    return not (are_equal(held, arrived) or is_rounded(held, arrived) or _is_copy(held, arrived))


def are_equal(one: Any, other: Any) -> bool:
    try:
        return one is other or bool(one == other)
    except Exception:  # arrays of numpy have no answer
        return False


def _is_copy(held: Any, arrived: Any) -> bool:
    """An object without ``__eq__`` differs from its own copy, but has the same canonical encoding."""
    expected = _canonical(arrived)
    return expected is None or _canonical(held) == expected  # Of a value without a term, the codec says more.


def has_term(value: Any) -> bool:
    return _canonical(value) is not None


def _canonical(value: Any) -> bytes | None:
    try:
        return tolerance.unchecked(Codec(max_depth=1024).with_any_floats().canonical, value)
    except EncodeError:
        return None
