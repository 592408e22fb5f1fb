"""Reads from a console, for which no event loop of asyncio can wait."""

from __future__ import annotations

import asyncio
import contextlib
import msvcrt
import os
import sys
from collections.abc import Callable, Iterator
from typing import Final

import pywintypes
import win32console

assert sys.platform == "win32"

POLL_INTERVAL_S: Final = 0.05  # feels immediate
_ENABLE_VIRTUAL_TERMINAL_PROCESSING: Final = 0x4
_PREFIXES: Final = ("\x00", "\xe0")  # a special key is one of these and a scan code
_SEQUENCES: Final = {"H": "\x1b[A", "P": "\x1b[B", "I": "\x1b[5~", "Q": "\x1b[6~", "G": "\x1b[H", "O": "\x1b[F"}


@contextlib.contextmanager
def escape_sequences() -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(pywintypes.error):  # NUL counts as a terminal, but is no console
            console = win32console.GetStdHandle(win32console.STD_OUTPUT_HANDLE)
            before = console.GetConsoleMode()
            console.SetConsoleMode(before | _ENABLE_VIRTUAL_TERMINAL_PROCESSING)
            stack.callback(console.SetConsoleMode, before)
        yield


@contextlib.contextmanager
def keys(on_typed: Callable[[str], None]) -> Iterator[None]:
    loop = asyncio.get_running_loop()
    timer: asyncio.Handle

    def poll() -> None:
        nonlocal timer
        timer = loop.call_later(POLL_INTERVAL_S, poll)
        while msvcrt.kbhit():
            if key := _read_key():
                on_typed(key)

    timer = loop.call_soon(poll)
    try:
        yield
    finally:
        timer.cancel()


def _read_key() -> str:
    # ``kbhit`` doesn't know a scan code that ``getwch`` has left over, but it knows that of ``getch``.
    key = msvcrt.getch().decode("latin-1")
    if key in _PREFIXES and msvcrt.kbhit():
        return _SEQUENCES.get(msvcrt.getch().decode("latin-1"), "")
    return key.replace("\r", "\n")


async def read_line() -> str:
    """Ctrl-C ends a read from a console, so the thread doesn't outlive it."""
    line = await asyncio.to_thread(os.read, sys.stdin.fileno(), 1024)
    return line.decode(errors="replace")


def complete_names(names: dict[str, object]) -> None:
    """Python has no readline on Windows."""
