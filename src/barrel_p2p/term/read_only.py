"""The lists, dicts and sets that come out of a map. A change to one of them would reach no node, so it raises.

They are subclasses, so ``isinstance``, ``==`` and ``json`` work as with plain ones. All that is made from them is
plain: copies, pickles, the results of operators, and what their class constructs, as for ``dataclasses.asdict``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import chain
from typing import Any, ClassVar, Final, NoReturn
from uuid import UUID

from barrel_p2p._native import holds_only
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.types import STRUCT, Atom, Pid, Port, Reference
from barrel_p2p.term.verbatim import VersionedSet


class _ReadOnly:
    __slots__ = ()
    _plain: ClassVar[Any]
    _example: ClassVar[str]

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return cls._plain(*args, **kwargs)

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise TypeError(
            "a value of a replicated map is read-only, because a change inside it would reach no other node. "
            f"Assign to its key, as in `{self._example}`. Or change `value = m[key].copy()`, and set `m[key] = value`"
        )

    def copy(self) -> Any:
        """Return a copy that can be changed at every depth."""
        return _writable(self)

    __copy__ = copy

    def __reduce__(self) -> Any:
        return self._plain, (self._plain(self),)


def _on_copy(operator: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """An operator such as ``+=`` makes a new value, which Python then assigns to the key."""
    return lambda value, operand: operator(value.copy(), operand)


class ReadOnlyList(_ReadOnly, list[Any]):
    __slots__ = ()
    _plain = shown_as = list
    _example = "m[key] += [item]"

    __setitem__ = __delitem__ = _ReadOnly._refuse
    append = clear = extend = insert = pop = remove = reverse = sort = _ReadOnly._refuse
    __iadd__ = _on_copy(list.__iadd__)
    __imul__ = _on_copy(list.__imul__)


class ReadOnlyDict(_ReadOnly, dict[Any, Any]):
    __slots__ = ()
    _plain = shown_as = dict
    _example = "m[key] |= {name: item}"

    __setitem__ = __delitem__ = _ReadOnly._refuse
    clear = pop = popitem = setdefault = update = _ReadOnly._refuse
    __ior__ = _on_copy(dict.__ior__)


class ReadOnlySet(_ReadOnly, set[Any]):
    __slots__ = ()
    _plain = shown_as = set
    _example = "m[key] |= {item}"

    add = clear = discard = pop = remove = update = _ReadOnly._refuse
    difference_update = intersection_update = symmetric_difference_update = _ReadOnly._refuse
    __ior__ = _on_copy(set.__ior__)
    __iand__ = _on_copy(set.__iand__)
    __isub__ = _on_copy(set.__isub__)
    __ixor__ = _on_copy(set.__ixor__)

    def __repr__(self) -> str:
        return repr(set(self))


class ReadOnlyVersionedSet(ReadOnlySet, VersionedSet):
    __slots__ = ()
    _plain = VersionedSet


#: Nobody can change an object of these classes, nor a part of it.
_IMMUTABLE: Final[set[type]] = {
    *(type(None), bool, int, float, str, bytes, Atom, Pid, Port, Reference),
    *(date, datetime, time, timedelta, Decimal, UUID),
}
#: A value that a map holds needs no further look if it has one of these classes.
SHARED: Final = _IMMUTABLE | {ReadOnlyList, ReadOnlyDict, ReadOnlySet, ReadOnlyVersionedSet}

_SETS: Final[dict[type, type]] = {set: ReadOnlySet, VersionedSet: ReadOnlyVersionedSet}

# The functions below use plain loops. So each level of a value takes one frame, and the deepest value fits the stack.


def is_read_only(value: Any) -> bool:
    """Whether a value that a map holds is ready for its readers. The class of a tuple doesn't tell."""
    if type(value) is not tuple:
        return type(value) in SHARED
    if not holds_only(value, SHARED):
        for part in value:
            if not is_read_only(part):
                return False
    return True


def own_list(value: list[Any]) -> ReadOnlyList:
    """A list for one reader. ``heapq`` bypasses the methods of a list, and must not change the one that a map holds."""
    made = list.__new__(ReadOnlyList)
    list.extend(made, value)
    return made


def can_be_shared(value: Any) -> bool:
    """Whether all readers can have the same ``read_only`` form of a value that a map holds.

    A struct can't be shared, because it becomes an object once the program has imported its class.
    """
    kind = type(value)
    if kind in SHARED:
        return True
    parts: Iterable[Any]
    if kind is dict and STRUCT not in value:
        parts = chain(value, value.values())
    elif kind in (list, tuple, frozenset, *_SETS):
        parts = value
    else:
        return False
    if not holds_only(value, SHARED):
        for part in parts:
            if not can_be_shared(part):
                return False
    return True


def read_only(value: Any) -> Any:
    """The value with read-only containers. An object of another class stays as it is, with all that it holds."""
    kind = type(value)
    if kind in _SETS:
        frozen: Any = set.__new__(_SETS[kind])
        set.update(frozen, value)
        return frozen
    if kind not in (list, tuple, dict, TermMap):
        return value
    if not holds_only(value, SHARED):
        parts = []
        for part in value.values() if kind in (dict, TermMap) else value:
            parts.append(part if type(part) in SHARED else read_only(part))
        value = kind(zip(value, parts, strict=True) if kind in (dict, TermMap) else parts)
    if kind is list:
        frozen = own_list(value)
    elif kind is dict:
        frozen = dict.__new__(ReadOnlyDict)
        dict.update(frozen, value)
    else:
        frozen = value
    return frozen


def _writable(value: Any) -> Any:
    kind = value._plain if isinstance(value, _ReadOnly) else type(value)
    if kind in _SETS:
        return kind(value)
    if kind not in (list, tuple, dict, TermMap):
        return value
    if holds_only(value, _IMMUTABLE):
        return kind(value)
    parts = []
    for part in value.values() if kind in (dict, TermMap) else value:
        parts.append(_writable(part))
    return kind(zip(value, parts, strict=True) if kind in (dict, TermMap) else parts)
