"""The list that ``barrel doctor`` prints: a mark for each step, and advice for the one that failed."""

from __future__ import annotations

import os
import shutil
import sys
import textwrap
from collections.abc import Iterable, Sequence

from barrel_p2p.cli.advice import Advice
from barrel_p2p.support.platform import terminal
from barrel_p2p.support.shown import harmless

_GREEN, _RED, _GREY, _PLAIN = "\x1b[32m", "\x1b[31m", "\x1b[90m", "\x1b[0m"


class Checklist:
    """Prints the result of each step at once. ``close`` names the ``steps`` that got no result."""

    def __init__(self, steps: Sequence[str]) -> None:
        self._open = list(steps)
        self._indent = " " * (max(map(len, steps)) + 4)
        self._width = max(60, min(120, shutil.get_terminal_size((112, 24)).columns))
        self._good, self._bad = _marks()
        self._colours = sys.stdout.isatty() and "NO_COLOR" not in os.environ

    def passed(self, step: str, text: str, remarks: Iterable[str] = ()) -> None:
        self._entry(self._good, _GREEN, step, text, remarks)

    def skipped(self, step: str, text: str) -> None:
        self._entry("-", _GREY, step, text, ())

    def failed(self, step: str, text: str, advice: Advice, remarks: Iterable[str] = ()) -> None:
        self._entry(self._bad, _RED, step, text, remarks)
        self._paragraph(f"whose fault: {advice.whose}", hanging=13)
        self._paragraph(f"what to do:  {advice.what}", hanging=13)
        for command in advice.commands:
            print(f"{self._indent}    {command}")  # never wrapped, so that it can be copied

    def close(self) -> None:
        if self._open:
            print(f"\nnot reached: {', '.join(self._open)}")
        sys.stdout.flush()

    def _entry(self, mark: str, colour: str, step: str, text: str, remarks: Iterable[str]) -> None:
        if step in self._open:
            self._open.remove(step)
        shown = f"{colour}{mark}{_PLAIN}" if self._colours else mark
        with terminal.escape_sequences():
            self._paragraph(text, first=f"{shown} {step:<{len(self._indent) - 2}}")
        for remark in remarks:
            self._paragraph(remark, hanging=2)

    def _paragraph(self, text: str, *, first: str = "", hanging: int = 0) -> None:
        """Print ``text`` to the right of the steps. ``first`` stands to the left of its first line."""
        width, after = self._width - len(self._indent), " " * hanging
        lines = textwrap.wrap(
            harmless(text), width, subsequent_indent=after, break_long_words=False, break_on_hyphens=False
        )
        print((first or self._indent) + f"\n{self._indent}".join(lines))


def _marks() -> tuple[str, str]:
    try:
        "✓✗".encode(sys.stdout.encoding or "ascii")
    except UnicodeEncodeError:
        return "+", "x"
    return "✓", "✗"
