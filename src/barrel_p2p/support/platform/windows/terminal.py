"""Reads from a console, for which no event loop of asyncio can wait."""

from __future__ import annotations

import asyncio
import contextlib
import io
import os
import sys
from collections.abc import Callable, Iterator
from typing import Final

import pywintypes
import win32console

assert sys.platform == "win32"

POLL_INTERVAL_S: Final = 0.05  # feels immediate
_ENABLE_VIRTUAL_TERMINAL_PROCESSING: Final = 0x4
#: By virtual-key code: Enter, Page Up, Page Down, End, Home, Up and Down.
_KEYS: Final = {13: "\n", 33: "\x1b[5~", 34: "\x1b[6~", 35: "\x1b[F", 36: "\x1b[H", 38: "\x1b[A", 40: "\x1b[B"}


def set_pipe_encoding() -> None:
    """Python uses Unicode for a console, but the ANSI code page for pipes and files, which lacks most characters."""
    if os.environ.get("PYTHONIOENCODING"):
        return
    for stream in (sys.stdin, sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(encoding="utf-8", errors=stream.errors)


@contextlib.contextmanager
def escape_sequences() -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        with contextlib.suppress(pywintypes.error):  # NUL counts as a terminal, but isn't a console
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
        if typed := "".join(_read_keys()):
            on_typed(typed)

    timer = loop.call_soon(poll)
    try:
        yield
    finally:
        timer.cancel()


def _read_keys() -> Iterator[str]:
    with contextlib.suppress(pywintypes.error):  # NUL has no keys
        console = win32console.GetStdHandle(win32console.STD_INPUT_HANDLE)
        while count := console.GetNumberOfConsoleInputEvents():
            for event in console.ReadConsoleInput(count):
                if event.EventType == win32console.KEY_EVENT and event.KeyDown:
                    yield _KEYS.get(event.VirtualKeyCode, event.Char.strip("\0"))


async def read_line() -> str:
    """Ctrl-C ends a read from a console, so the thread doesn't outlive it."""
    line = await asyncio.to_thread(os.read, sys.stdin.fileno(), 1024)
    return line.decode(errors="replace")


def complete_names(names: dict[str, object]) -> None:
    """Python has no readline on Windows."""
