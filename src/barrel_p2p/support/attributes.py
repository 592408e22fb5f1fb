"""Reads the attributes of many objects of one class."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from functools import lru_cache
from operator import attrgetter
from typing import Any


def getter_of(names: Iterable[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Like ``attrgetter``, but the result is a tuple for any number of names, and a dot is a part of a name."""
    plain = [str(name) for name in names]  # Python caches no look-up by a subclass of ``str``
    if len(plain) > 1 and all(name.isidentifier() for name in plain):
        return attrgetter(*plain)
    return lambda value: tuple([getattr(value, name) for name in plain])


@lru_cache(1024)
def slots_of(kind: type) -> tuple[str, ...]:
    """The slots of a class and of its bases, in alphabetical order."""
    return tuple(name for name, member in inspect.getmembers_static(kind) if inspect.ismemberdescriptor(member))
