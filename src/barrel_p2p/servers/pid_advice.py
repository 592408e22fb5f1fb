"""Tells a program that calls a typed method on a pid to use a handle.

A ``__getattr__`` could do that, but it would slow down each attribute of each pid. So ``Pid`` gets an attribute for
each marked method, which only raises ``AttributeError``.
"""

from __future__ import annotations

from typing import NoReturn

from barrel_p2p.term.types import Pid


class _MethodOfHandles:
    def __init__(self, name: str) -> None:
        self._name = name

    def __get__(self, pid: object, owner: type | None = None) -> NoReturn:
        name = self._name
        raise AttributeError(f"a pid has no method {name!r}: call it on a handle, as in YourServer.at(pid).{name}(...)")


def explain_on_pids(method: str) -> None:
    if method not in vars(Pid):
        setattr(Pid, method, _MethodOfHandles(method))
