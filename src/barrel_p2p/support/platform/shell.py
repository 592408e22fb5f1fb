"""Shell syntax: quotes the commands that people copy from an error, and interprets the arguments that they pass."""

from __future__ import annotations

import os
import shlex
import sys


def quoted(value: object) -> str:
    """One word of a command, which no shell splits or runs, and no program takes for an option."""
    text = str(value)
    if isinstance(value, os.PathLike) and text.startswith("-"):
        text = os.curdir + os.sep + text
    if sys.platform != "win32" or text == shlex.quote(text):
        return shlex.quote(text)
    # Only PowerShell has quotes that expand nothing. cmd.exe takes neither them, nor these characters as code.
    if "$" in text or "`" in text:
        return "'" + text.replace("'", "''") + "'"
    return f'"{text}"'


def is_alias(path: str) -> bool:
    """Whether a path stands for another file. The names of open files are no links on macOS."""
    return os.path.islink(path) or path.startswith("/dev/fd/")
