"""Raises an error if a node's objects are used from another thread than that of its event loop.

The check is in the public methods. In a lower layer, such as a ``Driver``, some state would have changed already.
"""

from __future__ import annotations

import inspect
from _thread import get_ident
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing
from functools import wraps
from operator import attrgetter
from typing import Any, Final, TypeVar

from barrel_p2p.process.current import runtime_of

Class = TypeVar("Class", bound=type)

_SPECIAL: Final = ("__setitem__", "__delitem__", "__aiter__", "__aexit__")


def loop_only(runtime: str, *, but: str = "") -> Callable[[Class], Class]:
    """Let the public methods that a class defines raise ``NotInProcess`` in another thread than that of their node.

    Args:
        runtime: The attribute with the ``Runtime``, such as ``_context.runtime``. While it is None, any thread passes.
        but: The methods that need no check, with spaces between them. They only read, or mind the thread themselves.
            A read must not fill a cache in another thread, because the event loop may have outdated the value.
    """

    def decorate(cls: Class) -> Class:
        for name, method in list(vars(cls).items()):
            if inspect.isfunction(method) and (name[0] != "_" or name in _SPECIAL) and name not in but.split():
                setattr(cls, name, wraps(method)(_checked(method, attrgetter(runtime))))
        return cls

    return decorate


def _checked(method: Callable[..., Any], runtime_in: Callable[[Any], Any]) -> Callable[..., Any]:
    """A coroutine is checked when it runs, because any thread may make one and hand it to the node's event loop."""

    def check(self: Any) -> None:
        if (runtime := runtime_in(self)) is not None and get_ident() != runtime.thread:
            runtime_of(runtime)  # raises

    def function(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
        check(self)
        return method(self, *arguments, **keywords)

    async def coroutine(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
        check(self)
        return await method(self, *arguments, **keywords)

    async def generator(self: Any, /, *arguments: Any, **keywords: Any) -> AsyncIterator[Any]:
        check(self)
        async with aclosing(method(self, *arguments, **keywords)) as items:
            async for item in items:
                yield item
                check(self)

    if inspect.isasyncgenfunction(method):
        return generator
    return coroutine if inspect.iscoroutinefunction(method) else function
