"""The fields that an object came with, but that its class doesn't have.

Another version of the program needs them. So they are written with the object again, and a node that replicates, passes
on or saves an object erases nothing. They are kept beside the object, because slots and tuples have no room for them.

An entry lives as long as its object. Objects that allow no weak reference are held until a sweep finds that nothing
else refers to them. Nodes of several threads share the table, so each change is one operation of a ``dict``.
"""

from __future__ import annotations

import gc
import sys
import sysconfig
import weakref
from typing import Any, Final

from msgspec import Struct

#: The lowest generation of a full collection. Free-threaded Python has no others, and calls its automatic ones 0.
_FULL_GENERATION: Final = 0 if sysconfig.get_config_var("Py_GIL_DISABLED") else 2


class Unknown(Struct, frozen=True):
    """The unknown fields of one object.

    Attributes:
        were_stored: They come from stored data, and only go back there. So no reply has a field that all versions of
            the class have dropped.
    """

    fields: dict[Any, Any]
    were_stored: bool


class _Table:
    def __init__(self) -> None:
        self.unknown: dict[int, Unknown] = {}  # by the id of the object
        self.watched: dict[int, weakref.ref[Any]] = {}
        self.held: dict[int, Any] = {}
        self.sweep_at = 0  # twice as many objects as the last sweep has left, so sweeps take constant time per object

    def add(self, value: Any, unknown: Unknown) -> None:
        key = id(value)
        try:
            self.watched[key] = weakref.ref(value, lambda _: self._forget(key))
        except TypeError:
            if self._collected not in gc.callbacks:
                gc.callbacks.append(self._collected)
            if len(self.held) >= self.sweep_at:
                self._sweep()
            self.held[key] = value
        self.unknown[key] = unknown

    def _forget(self, key: int) -> None:
        self.unknown.pop(key, None)
        self.watched.pop(key, None)

    def _sweep(self) -> None:
        for key in reversed(list(self.held)):  # an object is younger than its parts
            self._release(key)
        self.sweep_at = 2 * len(self.held)

    def _release(self, key: int) -> None:
        pinned = [self.held.get(key)]  # so that no other thread frees the object and reuses its id meanwhile
        # The table, the list and the argument hold it. Without the GIL a count is read in two parts, and can miss a
        # reference that passes between two other threads at that instant. So it is read again.
        if sys.getrefcount(pinned[0]) == 3 and sys.getrefcount(pinned[0]) == 3:
            self.unknown.pop(key, None)
            self.held.pop(key, None)

    def _collected(self, phase: str, info: dict[str, int]) -> None:
        if phase == "stop" and info["generation"] >= _FULL_GENERATION:
            self._sweep()


_table: Final = _Table()


def keep(value: Any, unknown: Unknown) -> None:
    """Remember the unknown fields of a new object."""
    _table.add(value, unknown)


def passed_on(original: Any, copy: Any) -> Any:
    """Give a copy the unknown fields of its original, and return it."""
    if (unknown := _table.unknown.get(id(original))) is not None:
        keep(copy, unknown)
    return copy


def exist() -> bool:
    """Whether any object has unknown fields."""
    return bool(_table.unknown)


def of(value: Any) -> Unknown | None:
    return _table.unknown.get(id(value))
