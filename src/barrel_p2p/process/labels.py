"""What the address of a pool says about metadata: ``meta``, ``where`` and ``prefer``."""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from typing import Any

from msgspec import Struct

from barrel_p2p.errors import EncodeError
from barrel_p2p.support.shown import shown
from barrel_p2p.term.keys import term_key

Meta = Mapping[Any, Any]
#: The ``term_key`` of a key and that of its value. So a text equals its bytes, and 1 differs from 1.0 and from True.
Item = tuple[Hashable, Hashable]
Items = frozenset[Item]

#: What ``where`` or ``prefer`` asks for. Metadata must have one item of each of these sets.
Condition = frozenset[Items]

NO_ITEMS: Items = frozenset()
NO_CONDITION: Condition = frozenset()


class Labels(Struct, frozen=True):
    """The keyword arguments of ``via``.

    Attributes:
        given: The arguments as they were written, by their names.
        where: The condition that an instance must meet.
        prefer: The condition that it should meet.
        limits: How many calls of each concurrent method an instance runs at once, by the class of the caller's handle.
    """

    given: dict[str, Meta]
    where: Condition = NO_CONDITION
    prefer: Condition = NO_CONDITION
    limits: Mapping[str, int] = {}

    @property
    def is_for_start(self) -> bool:
        return "meta" in self.given

    def __str__(self) -> str:
        return ", ".join(f"{word}={shown(items, 200)}" for word, items in self.given.items())


def labels_of(registry: Any, **arguments: Meta | None) -> Labels:
    """Check the keyword arguments of ``via``. The program may change its mappings afterwards."""
    given: dict[str, Meta] = {}
    conditions: dict[str, Condition] = {}
    for word, mapping in arguments.items():
        if mapping is None:
            continue
        if registry != "pool":
            raise TypeError(f'{word}= works only in via("pool", name)')
        if not isinstance(mapping, Mapping):
            raise TypeError(f'{word}= takes a mapping, such as {{"version": "2"}}, not {shown(mapping, 100)}')
        given[word] = {key: set(value) if type(value) is set else value for key, value in mapping.items()}
        conditions[word] = exactly(mapping) if word == "meta" else condition_of(mapping)
    if "meta" in given and len(given) > 1:
        raise TypeError("meta= is for the start of a server, and where= and prefer= are for its callers")
    return Labels(given, conditions.get("where", NO_CONDITION), conditions.get("prefer", NO_CONDITION))


def condition_of(mapping: Meta) -> Condition:
    """A set as a value stands for any of its items. Raises EncodeError for a key or a value without a term."""
    return frozenset(
        frozenset(_item((key, each)) for each in (value if isinstance(value, (set, frozenset)) else [value]))
        for key, value in mapping.items()
    )


def exactly(meta: Meta) -> Condition:
    """The condition to have these very items. Raises EncodeError likewise."""
    return frozenset(frozenset([_item(pair)]) for pair in meta.items())


def meets(items: Items, condition: Condition) -> bool:
    return not any(map(items.isdisjoint, condition))


def items_of(meta: Meta) -> Items:
    """The items of some metadata. An item that this node can't encode is left out, because no caller can ask for it."""
    items = set()
    for pair in meta.items():
        try:
            items.add(_item(pair))
        except EncodeError:
            continue
    return frozenset(items)


def _item(pair: tuple[Any, Any]) -> Item:
    key, value = pair
    return term_key(key), term_key(value)
