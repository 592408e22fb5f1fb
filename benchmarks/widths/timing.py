"""Groups of rows, and their clocks. A program prints each figure as a line of JSON."""

from __future__ import annotations

import asyncio
import gc
import json
import resource
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final, NamedTuple, TypeVar

import psutil

COOKIE: Final = "the cookie of this benchmark"
Function = TypeVar("Function", bound=Callable[..., Any])


class Group(NamedTuple):
    """The function gets its size, and a ``LocalCluster`` unless ``nodes`` is 0.

    Attributes:
        has_target: ``--targets`` runs it.
        is_new: The last release lacks its feature.
    """

    function: Callable[..., Any]
    sizes: tuple[int, ...]
    nodes: int
    has_target: bool
    is_new: bool
    options: dict[str, Any]


GROUPS: Final[dict[str, Group]] = {}


def group(
    *sizes: int, nodes: int = 1, name: str = "", has_target: bool = False, is_new: bool = False, **options: Any
) -> Callable[[Function], Function]:
    def register(function: Function) -> Function:
        GROUPS[name or function.__name__] = Group(function, sizes, nodes, has_target, is_new, options)
        return function

    return register


def report(row: str, seconds: float, beside: str | None = None, *, clock: str = "cpu") -> None:
    print(json.dumps({"row": row, "seconds": seconds, "beside": beside, "clock": clock}), flush=True)


def leave_out(what: str, why: str) -> None:
    print(json.dumps({"left_out": what, "why": why}), flush=True)


@contextmanager
def timed(row: str, count: int = 1, beside: str | None = None, *, clock: str = "cpu") -> Iterator[None]:
    """Time a block of ``count`` operations. ``beside`` names the block that is its reference."""
    gc.collect()
    children = psutil.Process().children(recursive=True)
    now = time.perf_counter if clock == "wall" else lambda: _cpu_seconds(children)
    began = now()
    yield
    report(row, (now() - began) / count, beside, clock=clock)


async def each(
    row: str, count: int, step: Callable[[int], object], beside: str | None = None, *, clock: str = "cpu"
) -> None:
    """Time ``await step(0)``, ``await step(1)`` and so on."""
    with timed(row, count, beside, clock=clock):
        for number in range(count):
            await step(number)


def repeat(row: str, count: int, step: Callable[[int], object], beside: str | None = None) -> None:
    with timed(row, count, beside):
        for number in range(count):
            step(number)


async def longest_step(row: str, work: Awaitable[object]) -> None:
    """Report the most CPU time that one turn of the event loop takes during the work."""
    gc.collect()
    task = asyncio.ensure_future(work)
    longest = 0.0
    while not task.done():
        began = time.thread_time()
        await asyncio.sleep(0)
        longest = max(longest, time.thread_time() - began)
    task.result()
    report(row, longest)


async def until(condition: Callable[[], object]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.005)


def _cpu_seconds(children: list[psutil.Process]) -> float:
    ended = resource.getrusage(resource.RUSAGE_CHILDREN)
    total = time.process_time() + ended.ru_utime + ended.ru_stime
    for child in children:
        with suppress(OSError):  # It has ended.
            total += time.clock_gettime((~child.pid << 3) | 2)  # as clock_getcpuclockid(3) numbers it on Linux
    return total
