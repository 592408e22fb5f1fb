"""Stops a process again and again, as garbage collections and the host of a virtual machine do."""

from __future__ import annotations

import contextlib
import os
import random
import signal
import sys
import time

SHARE = 0.25  # of the time is spent in pauses


def pause_parent(seconds: float) -> None:
    parent = os.getppid()
    while os.getppid() == parent:
        os.kill(parent, signal.SIGSTOP)
        try:
            time.sleep(seconds)
        finally:
            os.kill(parent, signal.SIGCONT)
        time.sleep(random.uniform(0.1, 1.9) * seconds * (1 - SHARE) / SHARE)


if __name__ == "__main__":
    with contextlib.suppress(ProcessLookupError, KeyboardInterrupt):
        pause_parent(float(sys.argv[1]))
