"""Middleware: the context managers that ``Node.around_calls`` puts around the handlers of a program."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncContextDecorator, ContextDecorator
from contextvars import copy_context
from dataclasses import dataclass
from inspect import isasyncgenfunction, iscoroutine, iscoroutinefunction, isgeneratorfunction
from typing import Any, Literal

from msgspec import Struct

from barrel_p2p.errors import Refused
from barrel_p2p.process.crash_context import forget_crash, record_crash
from barrel_p2p.process.current import current
from barrel_p2p.process.lineage import Lineage, own_lineage
from barrel_p2p.process.reasons import ungrouped
from barrel_p2p.term.types import Pid


@dataclass(frozen=True, slots=True)
class CallInfo:
    """A call or a cast that a node is about to handle, for ``Node.around_calls``."""

    role: Literal["server", "pool", "entity", "function"]
    """What handles the call or the cast."""
    target: str
    """The class of a server, the name of a pool, the kind of an entity, or the module of a function."""
    method: str
    """The marked method or the function, or else ``handle_call`` or ``handle_cast``."""
    caller: str | None
    """The node that the request names as its sender, which proves nothing. None for a plain ``cast``."""
    key: Any = None
    """The key of an entity. None for the other roles."""


Middleware = Callable[[CallInfo], AbstractContextManager[object] | AbstractAsyncContextManager[object]]


class _Origin(Struct, frozen=True):
    """The supervised child that has added a middleware.

    Attributes:
        names: Those of the process, of its class or function, and of the factory.
    """

    lineage: Lineage
    pid: Pid
    names: tuple[str | None, str, str]

    def replaces(self, earlier: _Origin) -> bool:
        if self.names != earlier.names or earlier.lineage.runtime.runs(earlier.pid):
            return False
        return self.lineage.continues(earlier.lineage)


class MiddlewareChain:
    """The middleware of a node, of which the first is the outermost.

    Middleware has no name under which a restarted child could replace it. Its origin serves as one.
    """

    def __init__(self) -> None:
        self.factories: list[Middleware] = []
        self._origins: dict[int, _Origin] = {}  # by the position in ``factories``

    def add(self, factory: Middleware) -> None:
        origin = _origin_of(factory)
        if origin is not None:
            for position, earlier in self._origins.items():
                if origin.replaces(earlier):
                    self.factories[position] = factory
                    self._origins[position] = origin
                    return
            self._origins[len(self.factories)] = origin
        self.factories.append(factory)


def _origin_of(factory: Middleware) -> _Origin | None:
    """None unless a restart will repeat this call: the code is a supervised function, or a supervised ``init``."""
    process = current.get()
    lineage = own_lineage()
    if process is None or process.coro is None or process.is_past_init or lineage is None:
        return None
    code = process.label or getattr(process.coro, "__qualname__", None)
    factory_name = getattr(factory, "__qualname__", type(factory).__qualname__)
    return _Origin(lineage, process.pid, (process.name, str(code), factory_name))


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
        _add_note(error)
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
        _add_note(replacement)
        raise
    finally:
        del error, info  # The traceback may hold this frame.


def _add_note(error: BaseException) -> None:
    if isinstance(ungrouped(error), Refused):
        forget_crash()
    else:
        record_crash(copy_context())
