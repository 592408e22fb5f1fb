"""Warns if the code of a class changes a field that has arrived.

A ``__post_init__`` runs again for each message and for each load of a saved state. So one that sets a time or a quota
resets it. Released programs may rely on that, so the change stays.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p._native import Codec
from barrel_p2p.errors import EncodeError
from barrel_p2p.term import plain_classes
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
        if _differs(held, part) and is_first(kind, ("changes", name)):
            text = (
                "%s has changed its field %r while it was received or loaded. "
                "Its __post_init__ or __init__ runs each time, so make that code keep a value that it is given"
            )
            log.warning(text, plain_classes.name_of(kind), name)
    return value


def _differs(held: Any, arrived: Any) -> bool:
    if isinstance(held, str):
        arrived = text_if_valid(arrived)
    try:
        return bool(held != arrived) and not _is_copy(held, arrived)
    except Exception:  # arrays of numpy have no answer
        return False


def _is_copy(held: Any, arrived: Any) -> bool:
    """An object without ``__eq__`` differs from its own copy, but has the same canonical encoding."""
    codec = Codec()
    try:
        return codec.canonical(held) == codec.canonical(arrived)
    except EncodeError:
        return False
