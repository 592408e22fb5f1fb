"""Middleware: the context managers that ``Node.around_calls`` puts around the handlers of a program."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Hashable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncContextDecorator, ContextDecorator
from contextvars import copy_context
from dataclasses import dataclass
from inspect import isasyncgenfunction, iscoroutine, iscoroutinefunction, isgeneratorfunction
from itertools import count
from typing import Any, Literal

from barrel_p2p.errors import Refused
from barrel_p2p.process.crash_context import forget_crash, note_crash
from barrel_p2p.process.current import current
from barrel_p2p.process.installers import Installers
from barrel_p2p.process.reasons import ungrouped


@dataclass(frozen=True, slots=True)
class CallInfo:
    """A call or a cast that a node is about to handle, for ``Node.around_calls``.

    Attributes:
        role: What handles it.
        target: The class of a server, the name of a pool, the kind of an entity, or the module of a function.
        method: The marked method or the function, or else ``handle_call`` or ``handle_cast``.
        caller: The node that the request names as its sender, which proves nothing. None for a plain ``cast``.
        key: The key of an entity. None for the other roles.
    """

    role: Literal["server", "pool", "entity", "function"]
    target: str
    method: str
    caller: str | None
    key: Any = None


Middleware = Callable[[CallInfo], AbstractContextManager[object] | AbstractAsyncContextManager[object]]


class MiddlewareChain:
    """The middleware of a node, of which the first is the outermost.

    Middleware has no name under which a restarted process could replace it. Its origin serves as one.
    """

    def __init__(self) -> None:
        self.factories: list[Middleware] = []
        self._replaceable: dict[Hashable, Middleware] = {}
        self._installers = Installers()

    def add(self, factory: Middleware) -> None:
        origin = _origin_of(factory)
        if origin is None:
            self.factories.append(factory)
            return
        for number in count():  # One origin may add several, as in a loop.
            key = origin, number
            if key not in self._replaceable:
                self.factories.append(factory)
                break
            if self._installers.has_ended(key):
                position = self.factories.index(self._replaceable[key])
                self.factories[position] = factory
                break
        self._replaceable[key] = factory
        self._installers.note(key)


def _origin_of(factory: Middleware) -> Hashable | None:
    """The names of the current process, of its class or function, and of the factory.

    None unless the process is the child of a supervisor, because nothing else restarts.
    """
    process = current.get()
    if process is None or process.coro is None:
        return None
    runtime = process.runtime
    if process.pid not in runtime.supervisors and runtime.starting_supervisors.isdisjoint(process.links or ()):
        return None
    code = process.label or getattr(process.coro, "__qualname__", None)
    return process.name, str(code), getattr(factory, "__qualname__", type(factory).__qualname__)


def is_of_library(code: object) -> bool:
    """Whether a class or a function is the library's own."""
    return str(getattr(code, "__module__", "")).startswith("barrel_p2p.")


def check_factory(factory: object) -> None:
    """Refuse middleware that would fail each call."""
    rule = "around_calls takes a function that returns a context manager"
    if not callable(factory) or isinstance(factory, (ContextDecorator, AsyncContextDecorator)):
        raise TypeError(f"{rule}, not {factory!r:.80}")
    if isgeneratorfunction(factory):
        raise TypeError(f"{rule}: add @contextmanager")
    if isasyncgenfunction(factory) or iscoroutinefunction(factory):
        raise TypeError(f"{rule}: an async def needs a yield and @asynccontextmanager")


async def run_within(
    middleware: Sequence[Middleware], call: CallInfo, handler: Callable[..., Awaitable[Any]], *arguments: Any
) -> Any:
    """Await ``handler(*arguments)`` within all middleware, of which the first is the outermost.

    The result of ``__exit__`` is ignored. If it could swallow an exception, an atomic method would store half its work.
    """
    if not middleware:
        return await handler(*arguments)
    factory, *inner = middleware
    manager = factory(call)
    await _enter(manager)
    try:
        result = await run_within(inner, call, handler, *arguments)
    except BaseException as error:
        _note(error)
        await _exit(manager, error)
        raise
    await _exit(manager, None)
    return result


async def _enter(manager: object) -> None:
    if isinstance(manager, AbstractAsyncContextManager):
        await manager.__aenter__()
    elif isinstance(manager, AbstractContextManager):
        manager.__enter__()
    else:
        if iscoroutine(manager):
            manager.close()
        raise TypeError(
            f"a factory of around_calls must return a context manager, not {type(manager).__name__}: use "
            "@contextmanager or @asynccontextmanager, and nullcontext() to skip a call"
        )


async def _exit(
    manager: AbstractContextManager[object] | AbstractAsyncContextManager[object], error: BaseException | None
) -> None:
    info = (None, None, None) if error is None else (type(error), error, error.__traceback__)
    try:
        if isinstance(manager, AbstractAsyncContextManager):
            await manager.__aexit__(*info)
        else:
            manager.__exit__(*info)
    except BaseException as replacement:
        _note(replacement)
        raise
    finally:
        del error, info  # The traceback may hold this frame.


def _note(error: BaseException) -> None:
    if isinstance(ungrouped(error), Refused):
        forget_crash()
    else:
        note_crash(copy_context())
