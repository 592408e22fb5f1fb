"""Functions that worker processes run."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import threading
import time
from pathlib import Path
from typing import Any


class Picky(Exception):
    """An exception that can be pickled, but not loaded again."""

    def __init__(self, first: str, second: str) -> None:
        super().__init__(f"{first} {second}")


def fail(kind: str) -> None:
    raise ValueError("bad day") if kind == "value" else Picky("bad", "day")


def die(how: str) -> None:
    if how == "killed":
        os.kill(os.getpid(), signal.SIGKILL)
    os._exit(4)


def work_for_ever(file: Path) -> None:
    file.write_text(str(os.getpid()))
    while True:
        time.sleep(0.01)


def convert(file: Path, then: str = "waits") -> None:
    """Start two programs, of which the second has its own session, and write their pids."""
    programs = [subprocess.Popen(["sleep", "120"], start_new_session=escapes) for escapes in (False, True)]
    file.write_text(" ".join(str(each.pid) for each in programs))
    if then == "dies":
        die("exit")
    if then == "waits":
        programs[0].wait()
    if then == "holds the GIL":
        re.fullmatch(r"(a+)+", "a" * 60 + "!")


def unpicklable() -> Any:
    return threading.Lock()
