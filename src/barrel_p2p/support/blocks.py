"""The decorators of ``contextlib`` for generators, but these leave the exception of a block alone.

``contextlib`` assigns to ``__traceback__``. That fails for a frozen dataclass, and the failure replaces the exception.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Generator, Iterator
from functools import partial, wraps
from types import TracebackType
from typing import Any, Generic, ParamSpec, TypeVar, cast

Parameters = ParamSpec("Parameters")
Value = TypeVar("Value", covariant=True)
Function = TypeVar("Function", bound=Callable[..., Any])
AsyncFunction = TypeVar("AsyncFunction", bound=Callable[..., Awaitable[Any]])


def contextmanager(function: Callable[Parameters, Iterator[Value]]) -> Callable[Parameters, Manager[Value]]:
    @wraps(function)
    def manager(*args: Parameters.args, **kwargs: Parameters.kwargs) -> Manager[Value]:
        return Manager(partial(function, *args, **kwargs))

    return manager


def asynccontextmanager(
    function: Callable[Parameters, AsyncIterator[Value]],
) -> Callable[Parameters, AsyncManager[Value]]:
    @wraps(function)
    def manager(*args: Parameters.args, **kwargs: Parameters.kwargs) -> AsyncManager[Value]:
        return AsyncManager(partial(function, *args, **kwargs))

    return manager


class Manager(Generic[Value]):
    """A context manager for one block. It can also decorate a function."""

    def __init__(self, start: Callable[[], Iterator[Value]]) -> None:
        self._start = start
        self._steps = cast("Generator[Value, None, None]", start())
        self._is_used = False

    def __enter__(self) -> Value:
        if self._is_used:
            raise _used_twice()
        self._is_used = True
        return next(self._steps)

    def __exit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> bool | None:
        try:
            if error is None:
                next(self._steps)
            else:
                self._steps.throw(error)
        except StopIteration:
            return error is not None
        except BaseException as raised:
            if error is None or not _has_passed(error, raised):
                raise
            error.with_traceback(trace)  # This frame holds the error, so it must leave the traceback.
            return False
        raise RuntimeError(f"{self._steps} may yield only once")

    def __call__(self, function: Function) -> Function:
        @wraps(function)
        def within(*args: Any, **kwargs: Any) -> Any:
            with Manager(self._start):
                return function(*args, **kwargs)

        return cast("Function", within)


class AsyncManager(Generic[Value]):
    """Runs an async generator around the block of ``async with``."""

    def __init__(self, start: Callable[[], AsyncIterator[Value]]) -> None:
        self._start = start
        self._steps = cast("AsyncGenerator[Value, None]", start())
        self._is_used = False

    async def __aenter__(self) -> Value:
        if self._is_used:
            raise _used_twice()
        self._is_used = True
        return await anext(self._steps)

    async def __aexit__(self, kind: object, error: BaseException | None, trace: TracebackType | None) -> bool | None:
        try:
            if error is None:
                await anext(self._steps)
            else:
                await self._steps.athrow(error)
        except StopAsyncIteration:
            return error is not None
        except BaseException as raised:
            if error is None or not _has_passed(error, raised):
                raise
            error.with_traceback(trace)
            return False
        raise RuntimeError(f"{self._steps} may yield only once")

    def __call__(self, function: AsyncFunction) -> AsyncFunction:
        @wraps(function)
        async def within(*args: Any, **kwargs: Any) -> Any:
            async with AsyncManager(self._start):
                return await function(*args, **kwargs)

        return cast("AsyncFunction", within)


def _used_twice() -> RuntimeError:
    return RuntimeError("this context manager serves one block: call its function again for each `with`")


def _has_passed(error: BaseException, raised: BaseException) -> bool:
    """Whether a generator has let an error through. Python wraps the errors that end an iteration (PEP 479)."""
    is_wrapped = isinstance(error, (StopIteration, StopAsyncIteration)) and raised.__cause__ is error
    return raised is error or is_wrapped
