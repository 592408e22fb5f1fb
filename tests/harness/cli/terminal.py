"""A program in a terminal of its own, with somebody who types."""

from __future__ import annotations

import os
import pty
import re
import select
import signal
import struct
import termios
import time
from collections.abc import Mapping
from fcntl import ioctl
from pathlib import Path
from typing import Self

LIMIT = 40.0  # seconds for a program to start and to answer on a busy machine
_CONTROL = re.compile(r"\x1b(\[[0-9;?]*[ -/]*[@-~]|\][^\x07]*\x07|[=>])|\r")


class Terminal:
    """Runs ``command`` in a terminal of ``lines`` times 100 characters."""

    def __init__(self, command: list[str], *, cwd: Path, env: Mapping[str, str], lines: int = 24) -> None:
        self.pid, self._end = pty.fork()
        if self.pid == 0:
            signal.signal(signal.SIGINT, signal.default_int_handler)  # jobs in the background ignore it
            os.chdir(cwd)
            os.execvpe(command[0], command, {**env, "TERM": "xterm", "PROMPT_TOOLKIT_NO_CPR": "1"})
        ioctl(self._end, termios.TIOCSWINSZ, struct.pack("HHHH", lines, 100, 0, 0))
        self._status: int | None = None

    def type(self, text: str) -> None:
        os.write(self._end, text.encode())

    def until(self, text: str) -> str:
        """Read until ``text`` appears, and return everything since the last call, without control sequences."""
        seen, deadline = b"", time.monotonic() + LIMIT
        while text not in (plain := _CONTROL.sub("", seen.decode(errors="replace"))):
            ready = select.select([self._end], [], [], max(0.0, deadline - time.monotonic()))[0]
            assert ready, f"{text!r} did not appear:\n{plain}"
            try:
                seen += os.read(self._end, 1 << 16)
            except OSError:
                raise AssertionError(f"the program ended before {text!r} appeared:\n{plain}") from None
        return plain

    def wait(self) -> int:
        """Read to the end of the program, and return its exit status."""
        deadline = time.monotonic() + LIMIT
        while select.select([self._end], [], [], max(0.0, deadline - time.monotonic()))[0]:
            try:
                os.read(self._end, 1 << 16)
            except OSError:  # the program has closed the terminal
                break
        self._status = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        return self._status

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._status is None:
            os.kill(self.pid, 9)
            os.waitpid(self.pid, 0)
        os.close(self._end)
