"""The busy loop that shares a core with the hosts. It measures the speed of that core: ``python core.py DIRECTORY``.

A virtual core can lose half of its speed for many seconds, and the capacity of the hosts follows it. A fixed rate of
60 % would then be an overload. So the load is planned per unit of speed.
"""

from __future__ import annotations

import json
import os
import sys
import time
from pathlib import Path
from typing import Final

SPEED_FILE: Final = "speed"  # in the directory of the cluster
SAMPLE: Final = 0.05  # seconds of the loop's own CPU time, so the work of the hosts doesn't lower the speed


def measure_speed() -> float:
    """Rounds of ordinary Python work per second of CPU time."""
    began, rounds = time.thread_time(), 0
    while (spent := time.thread_time() - began) < SAMPLE:
        json.dumps([{"number": number, "text": str(number)} for number in range(100)])
        rounds += 1
    return rounds / spent


def read_speed(directory: Path) -> float:
    return float((directory / SPEED_FILE).read_text())


def main(directory: Path) -> None:
    parent, draft = os.getppid(), directory / f"{SPEED_FILE}.new"
    while os.getppid() == parent:
        draft.write_text(str(measure_speed()))
        draft.replace(directory / SPEED_FILE)


if __name__ == "__main__":
    main(Path(sys.argv[1]))
