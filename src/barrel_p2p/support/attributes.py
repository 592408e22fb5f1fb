"""Reads the attributes of many objects of one class."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any


def getter_of(names: Iterable[str]) -> Callable[[Any], tuple[Any, ...]]:
    """Like ``attrgetter``, but the result is a tuple for any number of names."""
    plain = [str(name) for name in names]  # Python caches no look-up by a subclass of ``str``
    if not plain:
        return lambda value: ()
    get = attrgetter(*plain)
    if len(plain) == 1:
        return lambda value: (get(value),)
    return get


def slots_of(kind: type) -> list[str]:
    """The slots of a class and of its bases, in alphabetical order."""
    return [name for name, member in inspect.getmembers_static(kind) if inspect.ismemberdescriptor(member)]
