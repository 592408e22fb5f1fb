"""The lists, dicts and sets that come out of a map. A change to one of them would reach no node, so it raises.

They are subclasses, so ``isinstance``, ``==`` and ``json`` work as with plain ones. All that is made from them is
plain: copies, pickles, the results of operators, and what their class constructs, as for ``dataclasses.asdict``.
A frozen object comes out with such containers in its fields.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache, partial
from importlib import import_module
from itertools import chain
from operator import is_
from typing import Any, ClassVar, Final, NoReturn
from uuid import UUID

from barrel_p2p._native import holds_only
from barrel_p2p.support.attributes import slots_of
from barrel_p2p.term import arrays, attrs_classes, fields, models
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
            f"Assign to its key, as in `{self._example}`. Or change `value = m[key].copy()`, and set `m[key] = value`. "
            "In a frozen object, change a copy of the field, and write `m[key] = replace(m[key], field=copy)`"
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
    append = clear = extend = insert = pop = remove = reverse = _ReadOnly._refuse
    __iadd__ = _on_copy(list.__iadd__)
    __imul__ = _on_copy(list.__imul__)

    def sort(self, **how: Any) -> None:
        """``replace`` gives this list to a ``__post_init__``, which may have sorted it before."""
        if not all(map(is_, self, sorted(self, **how))):
            self._refuse()


class ReadOnlyDict(_ReadOnly, dict[Any, Any]):
    __slots__ = ()
    _plain = shown_as = dict
    _example = "m[key] |= {name: item}"

    __setitem__ = __delitem__ = _ReadOnly._refuse
    clear = pop = popitem = update = _ReadOnly._refuse
    __ior__ = _on_copy(dict.__ior__)

    def setdefault(self, key: Any, default: Any = None) -> Any:
        return self[key] if key in self else self._refuse()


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
_SHOWN_AS: Final[dict[type, type]] = {
    ReadOnlyList: list,
    ReadOnlyDict: dict,
    ReadOnlySet: set,
    ReadOnlyVersionedSet: set,
}
#: A value that a map holds needs no further look if it has one of these classes.
SHARED: Final = _IMMUTABLE | _SHOWN_AS.keys()

_SETS: Final[dict[type, type]] = {set: ReadOnlySet, VersionedSet: ReadOnlyVersionedSet}

_CONTAINERS: Final = (list, tuple, dict, TermMap, frozenset, *_SETS)


class Made:
    """What this OS process has made so far. A program without such values pays for no search of them."""

    any_container = False
    any_with_members = False  # of a ``StrEnum`` or an ``IntEnum``


# The functions below use plain loops. So each level of a value takes one frame, and the deepest value fits the stack.


def own_list(value: list[Any]) -> ReadOnlyList:
    """A list for one reader. ``heapq`` bypasses the methods of a list, and must not change the one that a map holds."""
    made = list.__new__(ReadOnlyList)
    list.extend(made, value)
    return made


def can_be_shared(value: Any) -> bool:
    """Whether all readers can have the same ``read_only`` form of a value that a map holds.

    A struct can't be shared, because it becomes an object once the program has imported its class.
    """
    kind: Any = type(value)
    if kind in SHARED or isinstance(value, Enum):
        return True
    parts: Iterable[Any]
    if kind is dict and STRUCT not in value:
        parts = chain(value, value.values())
    elif kind in (list, tuple, frozenset, *_SETS):
        parts = value
    elif _is_frozen(kind) and not _may_cache(kind):
        declared = fields.of(value)
        if not _has_only_immutable_extras(value, declared):
            return False
        value = parts = tuple(declared.values())
    else:
        return False
    if not holds_only(value, SHARED):
        for part in parts:
            if not can_be_shared(part):
                return False
    return True


def _is_frozen(kind: type) -> bool:
    return fields.are_sent(kind) and fields.are_frozen(kind)


@lru_cache(1024)
def _may_cache(kind: type) -> bool:
    """Whether an object may get further attributes later, which its readers would then share."""
    has_cache = any(isinstance(member, cached_property) for _, member in inspect.getmembers_static(kind))
    return has_cache or bool(attrs_classes.cached_properties(kind))


def _has_only_immutable_extras(value: Any, declared: dict[str, Any]) -> bool:
    """The code of a class may have derived attributes that are no fields."""
    if models.is_model(type(value)):
        return not value.__pydantic_private__
    names = [name for name in (*getattr(value, "__dict__", ()), *slots_of(type(value))) if name not in declared]
    extras = [getattr(value, name, None) for name in names]
    return all(type(each) in _IMMUTABLE or (type(each) is tuple and holds_only(each, _IMMUTABLE)) for each in extras)


def read_only(value: Any) -> Any:
    """The value with read-only containers and arrays. An object that isn't frozen stays as it is, with all it holds."""
    kind = type(value)
    if kind in SHARED:
        return value
    if kind in _CONTAINERS:
        if not holds_only(value, SHARED):
            parts = []
            for part in value.items() if kind in (dict, TermMap) else value:
                if kind in (dict, TermMap):
                    parts.append((read_only(part[0]), read_only(part[1])))
                else:
                    parts.append(read_only(part))
            value = kind(parts)
        return _read_only_container(value)
    if _is_frozen(kind):
        changes = {}
        for name, part in fields.of(value).items():
            if (made := read_only(part)) is not part:
                changes[name] = made
        return fields.replaced(value, changes)
    if isinstance(value, Enum) and isinstance(value, (int, str)):
        Made.any_with_members = True
    return arrays.read_only(value)


def _read_only_container(value: Any) -> Any:
    kind = type(value)
    if kind in (tuple, frozenset, TermMap):
        return value
    if not Made.any_container:
        _teach_yaml()
        Made.any_container = True
    if kind is list:
        return own_list(value)
    if kind is dict:
        frozen: Any = dict.__new__(ReadOnlyDict)
        dict.update(frozen, value)
    else:
        frozen = set.__new__(_SETS[kind])
        set.update(frozen, value)
    return frozen


def _teach_yaml() -> None:
    """PyYAML looks a class up exactly. It would refuse these classes, or write tags that ``safe_load`` refuses.

    The program may import PyYAML after it has read a value, so it is imported here if it is installed.
    """
    try:
        base = import_module("yaml.representer").SafeRepresenter
    except ImportError:
        return
    dumpers = [base]
    for dumper in dumpers:
        dumpers += dumper.__subclasses__()
        table = vars(dumper).get("yaml_representers", {})  # A class without a table uses that of its base.
        for kind, plain_kind in _SHOWN_AS.items():
            if plain_kind in table:
                table[kind] = partial(_represent_as, plain_kind)


def _represent_as(kind: type, dumper: Any, value: Any) -> Any:
    return dumper.yaml_representers[kind](dumper, value)


def plain(value: Any) -> Any:
    """The value without read-only containers, also within frozen objects. Parts that have none aren't copied."""
    kind = type(value)
    if kind in _IMMUTABLE or holds_only(value, _IMMUTABLE):
        return value
    if kind in _SHOWN_AS:
        value = value._plain(value)
        kind = type(value)
    parts: Iterable[tuple[Any, Any]]
    if kind in (list, tuple):
        parts = enumerate(value[:])  # in one step, because another thread may change it
    elif kind is dict:
        parts = value.copy().items()
    elif _is_frozen(kind):
        parts = fields.of(value).items()
    else:
        return value
    changes: dict[Any, Any] = {}
    for place, part in parts:
        if (made := plain(part)) is not part:
            changes[place] = made
    if not changes or kind not in (list, tuple, dict):
        return fields.replaced(value, changes)
    return value | changes if kind is dict else kind([changes.get(*each) for each in enumerate(value)])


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
