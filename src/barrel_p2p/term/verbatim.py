"""Values that remember how Elixir wrote them, so that they go back as they came.

Elixir has several terms for one value of Python. A time may have three digits or six, two hours may be 7,200 seconds,
and a ``MapSet`` of Elixir 1.14 has a field that later ones lack. Python writes one of these terms. Each of the others
arrives as an object of a subclass, which is equal to the plain value. What is computed from it is plain again.
"""

from __future__ import annotations

from datetime import date, datetime, time, timedelta
from typing import Any, Final

from barrel_p2p.term.times import Real


class Verbatim:
    """A date, a time or a duration with the struct that it came as."""

    __slots__ = ()

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return cls.__bases__[1](*args, **kwargs)  # Python's arithmetic calls the class of its operand

    def _plain(self) -> Any:
        base: Any = type(self).__bases__[1]
        return base(*_arguments(base, self))

    def __repr__(self) -> str:
        return repr(self._plain())

    def __reduce_ex__(self, protocol: Any) -> Any:
        struct = struct_of(self)
        return self._plain().__reduce_ex__(protocol) if struct is None else (with_struct, (self._plain(), struct))


class VerbatimDatetime(Verbatim, datetime):
    __slots__ = ("_struct",)


class VerbatimDate(Verbatim, date):
    __slots__ = ("_struct",)


class VerbatimTime(Verbatim, time):
    __slots__ = ("_struct",)


class VerbatimTimedelta(Verbatim, timedelta):
    __slots__ = ("_struct",)


_SUBCLASSES: Final[dict[type, type]] = {
    datetime: VerbatimDatetime,
    date: VerbatimDate,
    time: VerbatimTime,
    timedelta: VerbatimTimedelta,
}


def with_struct(value: Any, struct: dict[Any, Any]) -> Any:
    """An equal value that is sent as ``struct``."""
    base = type(value)
    verbatim = base.__new__(_SUBCLASSES[base], *_arguments(base, value))
    verbatim._struct = struct
    return verbatim


def struct_of(value: Verbatim) -> dict[Any, Any] | None:
    """None for a result of ``replace``, which keeps the class in some versions of Python."""
    return getattr(value, "_struct", None)


def _arguments(base: Any, value: Any) -> tuple[Any, ...]:
    """What makes an equal value of the class ``base``. Only protocols above 3 keep the ``fold`` of a time."""
    reduced = base.__reduce_ex__(value, 4) if base in (Real.datetime, time) else base.__reduce__(value)
    return reduced[1]  # type: ignore[no-any-return]


def is_same_struct(ours: dict[Any, Any], theirs: dict[Any, Any]) -> bool:
    """Whether a struct of a peer is the same term as one of ours with the same fields, which holds no containers."""
    for name, part in ours.items():
        other = theirs[name]
        kind = type(part)
        if kind is str and type(other) is bytes:
            part = part.encode()
        elif kind is not type(other) or (kind is tuple and list(map(type, part)) != list(map(type, other))):
            return False
        if part != other:
            return False
    return True


class VersionedSet(set[Any]):
    """A ``MapSet`` of Elixir 1.14 or earlier."""

    __slots__ = ()
    shown_as = set  # by ``shown``

    def __repr__(self) -> str:
        return repr(set(self))


class VersionedFrozenset(frozenset[Any]):
    """A ``VersionedSet`` that is a key or an item, and so must be hashable."""

    __slots__ = ()
    shown_as = frozenset

    def __repr__(self) -> str:
        return repr(frozenset(self))
