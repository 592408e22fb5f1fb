"""Unions within a model of pydantic whose classes travel as the same plain terms.

Unregistered named tuples and enums don't name their class, and pydantic picks the first one that fits.
"""

from __future__ import annotations

import enum
import logging
from collections import Counter
from collections.abc import Callable, Container, Iterator, Mapping
from typing import Any, Final

from barrel_p2p.term import models, tolerance

log = logging.getLogger("barrel_p2p.term")

_COLLECTIONS: Final = (list, tuple, set, frozenset)


def rival_enums(kind: type, registered: Container[type]) -> frozenset[type]:
    """The enums that share a value with another one of their union. Named tuples that are rivals get a warning."""
    rivals: set[type] = set()
    for union in models.unions(kind):
        plain = [each for each in union if each not in registered]
        if len(tuples := [each for each in plain if issubclass(each, tuple)]) > 1:
            log.warning("%s is ambiguous: one of %s may arrive as another. Register them with sendable", kind, tuples)
        enums = [each for each in plain if issubclass(each, enum.Enum) and issubclass(each, (str, int))]
        uses = Counter(member.value for each in enums for member in each)
        rivals.update(each for each in enums if any(uses[member.value] > 1 for member in each))
    return frozenset(rivals)


def check_members(
    attributes: Mapping[str, Any], load: Callable[[dict[str, Any]], Any], rivals: Container[type]
) -> None:
    """Raise EncodeError if ``load`` would make a member of these enums into another one."""
    if tolerance.is_unchecked() or not any(_members(attributes, rivals)):
        return
    try:
        arrived = load(_as_sent(attributes, rivals))
    except Exception:  # The check of the class's own code explains that.
        return
    for name, part in attributes.items():
        lost = Counter(_members(part, rivals)) - Counter(_members(getattr(arrived, name, part), rivals))
        for kind, member in lost:
            tolerance.refuse(
                f"{kind.__qualname__}.{member} in the field {name!r} of this {type(arrived).__qualname__} would arrive "
                "as a member of another enum that has the same value. Register the enums of the union with sendable"
            )


def _members(value: Any, enums: Container[type]) -> Iterator[tuple[type, str]]:
    if type(value) in enums:
        yield type(value), value.name
    elif isinstance(value, (dict, *_COLLECTIONS)):
        for part in list(value.items() if isinstance(value, dict) else value):
            yield from _members(part, enums)


def _as_sent(value: Any, enums: Container[type]) -> Any:
    if type(value) in enums:
        return value.value
    if isinstance(value, dict):
        return dict(_as_sent(list(value.items()), enums))
    for base in _COLLECTIONS:
        if isinstance(value, base):
            return base(_as_sent(part, enums) for part in list(value))
    return value
