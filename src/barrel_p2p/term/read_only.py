"""The lists, dicts and sets that come out of a replicated map. A change to one would reach no node, so it raises.

They are subclasses, so ``isinstance``, ``==`` and ``json`` work as with plain ones. All that is made from them is
plain: copies, pickles, the results of operators, and what their class constructs, as for ``dataclasses.asdict``.
A frozen object comes out with such containers in its fields, and with one as its ``__dict__``. Its class may also have
made those of ``collections``.

``heapq`` changes a list without calling its methods. So a value that is a list is copied for each reader. Lists further
inside are shared nevertheless, because copying them would take as long as rebuilding the value.
"""

from __future__ import annotations

import inspect
import operator
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import cached_property, lru_cache, partial
from importlib import import_module
from itertools import chain
from typing import Any, ClassVar, Final, NoReturn
from uuid import UUID

from msgspec import Struct

from barrel_p2p._native import holds_only
from barrel_p2p.support.attributes import slots_of
from barrel_p2p.term import arrays, attrs_classes, fields, models, objects
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.types import STRUCT, Atom, Pid, Port, Reference
from barrel_p2p.term.verbatim import VersionedSet


class _ReadOnly:
    __slots__ = ()
    _plain: ClassVar[Any]  # the class of its copies
    shown_as: ClassVar[Any]  # the standard class that other modules treat it as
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


def _on_copy(in_place: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    """An operator such as ``+=`` makes a new value, which Python then assigns to the key."""
    return lambda value, operand: in_place(value.copy(), operand)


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
        if not all(map(operator.is_, self, sorted(self, **how))):
            self._refuse()


class ReadOnlyDict(_ReadOnly, dict[Any, Any]):
    __slots__ = ()
    _plain: ClassVar[Any] = dict
    shown_as: ClassVar[Any] = dict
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


class ReadOnlyAttributes(ReadOnlyDict):
    """The ``__dict__`` of a frozen object, which ``vars`` hands out. The code of its class may still fill caches."""

    __slots__ = ("is_cache",)
    is_cache: Callable[[Any], bool]

    def __setitem__(self, name: Any, value: Any) -> None:  # type: ignore[override]
        if not self.is_cache(name):
            self._refuse()
        dict.__setitem__(self, name, value)

    def setdefault(self, key: Any, default: Any = None) -> Any:
        if key not in self:
            self[key] = default
        return self[key]

    def _refuse(self, *_: Any, **__: Any) -> NoReturn:
        raise TypeError(
            "the attributes of an object from a replicated map are read-only, because all its readers share them. "
            "Change `dict(vars(obj))` instead, or write `m[key] = replace(m[key], field=value)`"
        )

    __delitem__ = clear = pop = popitem = update = _refuse


class _ReadOnlyCollection(_ReadOnly):
    """A class of ``collections``. Some of them have a setting besides their items."""

    __slots__ = ()

    def __reduce__(self) -> Any:
        return _rebuilt(self, lambda part: part).__reduce__()

    def __repr__(self) -> str:
        return repr(self.copy())


class ReadOnlyCounter(_ReadOnlyCollection, ReadOnlyDict, Counter[Any]):
    __slots__ = ()
    _plain = shown_as = Counter

    subtract = _ReadOnly._refuse
    __iadd__ = _on_copy(operator.iadd)
    __isub__ = _on_copy(operator.isub)
    __iand__ = _on_copy(operator.iand)
    __ior__ = _on_copy(operator.ior)


class ReadOnlyOrderedDict(_ReadOnlyCollection, ReadOnlyDict, OrderedDict[Any, Any]):
    __slots__ = ()
    _plain = shown_as = OrderedDict

    move_to_end = _ReadOnly._refuse
    __ior__ = _on_copy(operator.ior)


class ReadOnlyDefaultDict(_ReadOnlyCollection, ReadOnlyDict, defaultdict[Any, Any]):
    __slots__ = ()
    _plain = shown_as = defaultdict

    def __missing__(self, key: Any) -> Any:
        """Reading a missing key is no change. The default isn't stored, so it is read-only too."""
        if self.default_factory is None:
            raise KeyError(key)
        return read_only(self.default_factory())


class ReadOnlyDeque(_ReadOnlyCollection, deque[Any]):
    __slots__ = ()
    _plain = shown_as = deque
    _example = "m[key] += [item]"

    __setitem__ = __delitem__ = _ReadOnly._refuse
    append = appendleft = clear = extend = extendleft = insert = _ReadOnly._refuse
    pop = popleft = remove = reverse = rotate = _ReadOnly._refuse
    __iadd__ = _on_copy(operator.iadd)
    __imul__ = _on_copy(operator.imul)


#: Nobody can change an object of these classes, nor a part of it.
_IMMUTABLE: Final[set[type]] = {
    *(type(None), bool, int, float, str, bytes, Atom, Pid, Port, Reference),
    *(date, datetime, time, timedelta, Decimal, UUID),
}
_COLLECTIONS: Final[dict[type, type]] = {
    Counter: ReadOnlyCounter,
    OrderedDict: ReadOnlyOrderedDict,
    defaultdict: ReadOnlyDefaultDict,
    deque: ReadOnlyDeque,
}
_SHOWN_AS: Final[dict[type, type]] = {
    **{made: kind for kind, made in _COLLECTIONS.items()},
    ReadOnlyAttributes: dict,
    ReadOnlyList: list,
    ReadOnlyDict: dict,
    ReadOnlySet: set,
    ReadOnlyVersionedSet: set,
}
#: A value that a map holds needs no further check if it has one of these classes.
SHARED: Final = _IMMUTABLE | _SHOWN_AS.keys()

_SETS: Final[dict[type, type]] = {set: ReadOnlySet, VersionedSet: ReadOnlyVersionedSet}

_CONTAINERS: Final = frozenset({list, tuple, dict, TermMap, frozenset, *_SETS})
_WITH_PAIRS: Final = frozenset({dict, Counter, OrderedDict, defaultdict})
_WITH_ITEMS: Final = frozenset({list, tuple, frozenset, deque, *_SETS})
#: The containers that have a read-only form.
PROTECTED: Final = frozenset({*_CONTAINERS, *_COLLECTIONS})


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
    if kind in _WITH_PAIRS and STRUCT not in value:
        parts = chain(value, value.values())
    elif kind in _WITH_ITEMS:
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
            if type(part) not in SHARED and not can_be_shared(part):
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
    kind: Any = type(value)
    names = [name for name in (*getattr(value, "__dict__", ()), *slots_of(kind)) if name not in declared]
    if not names:
        return True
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
    if kind in _COLLECTIONS:
        return _read_only_collection(_rebuilt(value, read_only))
    if _is_frozen(kind):
        changes = {}
        for name, part in fields.of(value).items():
            if type(part) not in SHARED and (made := read_only(part)) is not part:
                changes[name] = made
        return _read_only_object(value, changes)
    if isinstance(value, Enum) and isinstance(value, (int, str)):
        Made.any_with_members = True
    return arrays.read_only(value)


def _read_only_container(value: Any) -> Any:
    kind = type(value)
    if kind in (tuple, frozenset, TermMap):
        return value
    _record_container()
    if kind is list:
        return own_list(value)
    if kind is dict:
        frozen: Any = dict.__new__(ReadOnlyDict)
        dict.update(frozen, value)
    else:
        frozen = set.__new__(_SETS[kind])
        set.update(frozen, value)
    return frozen


def _read_only_collection(value: Any) -> Any:
    kind: Any = type(value)
    _record_container()
    made = kind.__new__(_COLLECTIONS[kind])
    if kind is deque:
        deque.__init__(made, value, value.maxlen)
        return made
    if kind is defaultdict:
        made.default_factory = value.default_factory
    for key, part in value.items():
        kind.__setitem__(made, key, part)
    return made


def _read_only_object(value: Any, changes: dict[str, Any]) -> Any:
    """The original stays as it is, because it may be the program's own, such as the default of a field."""
    kind: Any = type(value)
    if not kind.__dictoffset__ or issubclass(kind, (tuple, Struct, BaseException)):
        return fields.replaced(value, changes)
    if _has_read_only_attributes(value):  # Another thread has read it first.
        return value
    made = objects.replacer(kind)(value, changes)
    if made is not value:
        _record_container()
        attributes = dict.__new__(ReadOnlyAttributes)
        dict.update(attributes, made.__dict__)
        attributes.is_cache = _cache_test(kind, tuple(attributes))
        object.__setattr__(made, "__dict__", attributes)
    return made


def _has_read_only_attributes(value: Any) -> bool:
    return type(getattr(value, "__dict__", None)) is ReadOnlyAttributes


@lru_cache(1024)
def _cache_test(kind: type, present: tuple[str, ...]) -> Callable[[Any], bool]:
    """A cache is a new attribute with a private name, or with that of a member, as for ``cached_property``."""
    return lambda name: isinstance(name, str) and name not in present and (name.startswith("_") or hasattr(kind, name))


def _rebuilt(value: Any, convert: Callable[[Any], Any]) -> Any:
    """A plain copy of a container of ``collections``, with converted items."""
    if isinstance(value, deque):
        return deque(list(map(convert, value)), value.maxlen)
    pairs = dict(zip(value, map(convert, value.values()), strict=True))
    if isinstance(value, defaultdict):
        return defaultdict(value.default_factory, pairs)
    return Counter(pairs) if isinstance(value, Counter) else OrderedDict(pairs)


def _record_container() -> None:
    if not Made.any_container:
        _teach_yaml()
        Made.any_container = True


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
    kind: Any = type(value)
    if kind in _IMMUTABLE or holds_only(value, _IMMUTABLE):
        return value
    if kind in _SHOWN_AS:
        if isinstance(value, _ReadOnlyCollection):
            return _rebuilt(value, plain)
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
    if _has_read_only_attributes(value):
        return objects.replacer(kind)(value, changes)
    if not changes or kind not in (list, tuple, dict):
        return fields.replaced(value, changes)
    return value | changes if kind is dict else kind([changes.get(*each) for each in enumerate(value)])


def _writable(value: Any) -> Any:
    kind = value._plain if isinstance(value, _ReadOnly) else type(value)
    if kind in _SETS:
        return kind(value)
    if kind in _COLLECTIONS:
        return _rebuilt(value, _writable)
    if kind not in (list, tuple, dict, TermMap):
        return value
    if holds_only(value, _IMMUTABLE):
        return kind(value)
    parts = []
    for part in value.values() if kind in (dict, TermMap) else value:
        parts.append(_writable(part))
    return kind(zip(value, parts, strict=True) if kind in (dict, TermMap) else parts)
