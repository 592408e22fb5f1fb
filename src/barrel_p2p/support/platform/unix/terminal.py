"""Reads from a terminal while the event loop runs."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import termios
import tty
from collections.abc import Callable, Iterator

assert sys.platform != "win32"


def set_pipe_encoding() -> None:
    """Let redirected standard streams carry the characters that the terminal does. Here the locale sets both."""


def escape_sequences() -> contextlib.AbstractContextManager[None]:
    """Let the terminal obey ANSI escape sequences within a block."""
    return contextlib.nullcontext()


@contextlib.contextmanager
def keys(on_typed: Callable[[str], None]) -> Iterator[None]:
    """Report keys at once and without an echo, special ones as escape sequences. No text: the terminal is gone."""
    loop = asyncio.get_running_loop()
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    loop.add_reader(sys.stdin, lambda: on_typed(os.read(sys.stdin.fileno(), 1024).decode(errors="replace")))
    try:
        yield
    finally:
        loop.remove_reader(sys.stdin)
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


async def read_line() -> str:
    """Wait for a line. Ctrl-C works meanwhile."""
    loop = asyncio.get_running_loop()
    has_typed = asyncio.Event()
    loop.add_reader(sys.stdin, has_typed.set)
    try:
        await has_typed.wait()
    finally:
        loop.remove_reader(sys.stdin)
    return sys.stdin.readline()


def complete_names(names: dict[str, object]) -> None:
    """Let the tab key complete these names in ``input``, if Python has readline."""
    with contextlib.suppress(ImportError):
        import readline
        import rlcompleter

        readline.set_completer(rlcompleter.Completer(names).complete)
        is_libedit = "libedit" in (readline.__doc__ or "")  # as on macOS; ``readline.backend`` needs Python 3.13
        readline.parse_and_bind("bind ^I rl_complete" if is_libedit else "tab: complete")
