"""Runs the tests that are an ``async def``, each on a new event loop.

A test and its async fixtures run in one task. A node makes the task that starts it a process, and the test needs to be
that process. The usual plugins run fixtures in other tasks.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest


@dataclass(eq=False)
class Pending:
    """An async fixture that waits for the task of its test."""

    function: Callable[..., AsyncIterator[Any]]
    arguments: dict[str, Any]


def async_fixture(function: Callable[..., AsyncIterator[Any]]) -> Any:
    """Make a fixture of an async generator. As in a context manager, an error of the test is raised at ``yield``."""

    @functools.wraps(function)
    def fixture(**arguments: Any) -> Pending:
        return Pending(function, arguments)

    return pytest.fixture(fixture)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    test, fixtures = pyfuncitem.obj, pyfuncitem.funcargs
    if not inspect.iscoroutinefunction(test):
        if pending := [name for name, value in fixtures.items() if isinstance(value, Pending)]:
            pytest.fail(f"the fixture {pending[0]} is async, so the test must be an async def")
        return None
    avoids_uvloop = pyfuncitem.get_closest_marker("asyncio_loop") and sys.platform != "win32"
    factory = asyncio.SelectorEventLoop if avoids_uvloop else None
    with asyncio.Runner(loop_factory=factory) as runner:
        runner.run(_call(test, fixtures))
    return True


async def _call(test: Callable[..., Any], fixtures: dict[str, Any]) -> None:
    entered: dict[Pending, Any] = {}

    async def enter(value: Any) -> Any:
        if not isinstance(value, Pending):
            return value
        if value not in entered:
            arguments = {name: await enter(argument) for name, argument in value.arguments.items()}
            entered[value] = await stack.enter_async_context(asynccontextmanager(value.function)(**arguments))
        return entered[value]

    async with AsyncExitStack() as stack:
        values = {name: await enter(value) for name, value in fixtures.items()}
        await test(**{name: values[name] for name in inspect.signature(test).parameters if name in values})
