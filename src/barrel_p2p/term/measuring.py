"""Learns the size of a message without running a ``dump`` of the program, which may be slow or consume its object."""

from __future__ import annotations

import sys
from contextvars import ContextVar, Token
from typing import Any, Final, Self

from barrel_p2p.term import arrays, classes

current: Final[ContextVar[Measurement | None]] = ContextVar("barrel_p2p_measurement", default=None)


class Measurement:
    """Within its block, the codec skips each object that has its own ``dump``.

    Args:
        array_limit: The codec also skips an array of more bytes, because its term might take a copy.

    Attributes:
        has_skipped: The codec has skipped something, so its result is too small.
    """

    __slots__ = ("_array_limit", "_token", "has_skipped")

    def __init__(self, array_limit: int = sys.maxsize) -> None:
        self._array_limit = array_limit
        self.has_skipped = False

    def __enter__(self) -> Self:
        self._token: Token[Measurement | None] = current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        current.reset(self._token)

    def skips(self, value: Any) -> bool:
        is_skipped = type(value) in classes.own_loads or arrays.is_longer(value, self._array_limit)
        self.has_skipped |= is_skipped
        return is_skipped
