"""Learns the size of a message without running a ``dump`` of the program, which may be slow or consume its object."""

from __future__ import annotations

import gc
import sys
from contextlib import suppress
from contextvars import ContextVar, Token
from types import FunctionType, ModuleType
from typing import Any, Final, Self

from barrel_p2p.term import arrays, classes

MAX_PARTS: Final = 1000  # that are counted for one object. It may refer to the whole program.
_SHARED: Final = (type, ModuleType, FunctionType)

current: Final[ContextVar[Measurement | None]] = ContextVar("barrel_p2p_measurement", default=None)


class Measurement:
    """Within its block, the codec skips each object that has its own ``dump``.

    Args:
        array_limit: The codec also skips an array of more bytes, because its term might take a copy.

    Attributes:
        skipped: The objects that the codec has skipped.
    """

    __slots__ = ("_array_limit", "_token", "skipped")

    def __init__(self, array_limit: int = sys.maxsize) -> None:
        self._array_limit = array_limit
        self.skipped: list[Any] = []

    def __enter__(self) -> Self:
        self._token: Token[Measurement | None] = current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        current.reset(self._token)

    def skips(self, value: Any) -> bool:
        is_skipped = type(value) in classes.own_loads or arrays.is_longer(value, self._array_limit)
        if is_skipped:
            self.skipped.append(value)
        return is_skipped


def memory_of(value: Any) -> int:
    """About how many bytes an object and its parts take, as far as Python knows."""
    size = 0
    seen: set[int] = set()
    parts = [value]
    while parts and len(seen) < MAX_PARTS:
        part = parts.pop()
        if id(part) not in seen and not issubclass(type(part), _SHARED):
            seen.add(id(part))
            parts += gc.get_referents(part)
            with suppress(Exception):  # of the program's own ``__sizeof__``
                size += sys.getsizeof(part)
    return size
