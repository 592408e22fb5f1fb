"""The terminal while ``barrel top`` runs: it draws the view, scrolls it and reads keys."""

from __future__ import annotations

import asyncio
import re
import shutil
import sys
import time
from contextlib import ExitStack
from typing import Final

from msgspec.structs import replace

from barrel_p2p.cli.top_view import ORDERS, View
from barrel_p2p.observe.crawl import Cluster
from barrel_p2p.observe.health import Trends
from barrel_p2p.support.platform import terminal

ALL: Final = 10_000  # rows: more than a snapshot has

_HOME, _CLEAR_LINE, _CLEAR_BELOW, _INVERSE, _PLAIN = "\x1b[H", "\x1b[K", "\x1b[J", "\x1b[7m", "\x1b[0m"
_OTHER_SCREEN, _OWN_SCREEN = "\x1b[?1049h\x1b[?25l", "\x1b[?25h\x1b[?1049l"

_LINE, _PAGE, _ALL = 1, 0, ALL
_KEY: Final = re.compile(r"\x1b\[[0-9;]*[A-Za-z~]|.", re.DOTALL)
#: The direction and the lines that a key scrolls by. 0 stands for a screen without its last line.
_SCROLLS: Final = {
    "\x1b[A": (-1, _LINE), "k": (-1, _LINE), "\x1b[B": (1, _LINE), "j": (1, _LINE), "\n": (1, _LINE),
    "\x1b[5~": (-1, _PAGE), "b": (-1, _PAGE), "\x1b[6~": (1, _PAGE), " ": (1, _PAGE),
    "\x1b[H": (-1, _ALL), "g": (-1, _ALL), "\x1b[F": (1, _ALL), "G": (1, _ALL),
}  # fmt: skip


class Screen:
    """Shows a cluster until ``quit`` is done. The width of ``view`` follows the terminal, and its order the keys."""

    def __init__(self, view: View) -> None:
        self.quit: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._view = view
        self._top = 0  # the first line that is shown
        self._shown: tuple[Cluster, Cluster, str, Trends] | None = None
        self._modes = ExitStack()  # of the terminal

    def __enter__(self) -> Screen:
        self._modes.enter_context(terminal.escape_sequences())
        if sys.stdin.isatty():
            self._modes.enter_context(terminal.keys(self._typed))
        print(_OTHER_SCREEN, end="")
        return self

    def __exit__(self, *_: object) -> None:
        print(_OWN_SCREEN, end="", flush=True)
        self._modes.close()

    def show(self, now: Cluster, before: Cluster, trends: Trends) -> None:
        self._shown = now, before, time.strftime("%H:%M:%S"), trends
        self._draw()

    def _typed(self, typed: str) -> None:
        for key in _KEY.findall(typed) or ["q"]:  # without a key, the terminal is gone
            if key == "q" and not self.quit.done():
                self.quit.set_result(None)
            elif key == "s":
                self._view = replace(self._view, sort=ORDERS[(ORDERS.index(self._view.sort) + 1) % len(ORDERS)])
            elif key in _SCROLLS:
                direction, lines = _SCROLLS[key]
                self._top += direction * (lines or shutil.get_terminal_size().lines - 2)
        self._draw()

    def _draw(self) -> None:
        if self._shown is None:
            return
        width, height = shutil.get_terminal_size()
        room = height - 1
        lines = replace(self._view, width=width).frame(*self._shown).splitlines()
        self._top = max(0, min(self._top, len(lines) - room))
        page = lines[self._top : self._top + room]
        rest = len(lines) - self._top - len(page)
        keys = f" q quit  ↑↓ scroll{f' ({rest} more lines)' if rest else ''}  s order of processes: {self._view.sort} "
        text = "".join(f"{line}{_CLEAR_LINE}\n" for line in page)
        print(f"{_HOME}{text}{_CLEAR_BELOW}{_INVERSE}{keys[:width]}{_PLAIN}", end="", flush=True)
