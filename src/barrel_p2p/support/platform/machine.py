"""Facts about this machine.

Code asks ``LINUX`` before it uses what only Linux has. With ``_BARREL_PORTABLE=1`` it is false on Linux too, also in
the extension, so that tests can run the code for other systems.
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from typing import Final

LINUX: Final = sys.platform == "linux" and os.environ.get("_BARREL_PORTABLE") != "1"
MEMORY_DIRECTORY: Final = "/dev/shm" if sys.platform == "linux" else None  # a file system without a disk
HAS_PRECISE_THREAD_TIME: Final = sys.platform != "win32"  # Windows counts it in steps of 15.6 ms


def cores() -> int:
    """How many cores this program may use."""
    affinity = getattr(os, "sched_getaffinity", None) if LINUX else None
    return len(affinity(0)) if affinity else os.cpu_count() or 1


def boot_id() -> bytes:
    """Return an id of the current boot of this machine, or nothing if the system has no such id."""
    try:
        return Path("/proc/sys/kernel/random/boot_id").read_bytes().strip() if LINUX else b""
    except OSError:
        return b""


def peak_memory() -> int:
    """The most bytes of memory that this process has had."""
    if sys.platform == "win32":
        import win32process

        return int(win32process.GetProcessMemoryInfo(win32process.GetCurrentProcess())["PeakWorkingSetSize"])
    else:
        import resource

        return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def has_screen() -> bool:
    """Whether there is a browser with windows. One for terminals would cover the output."""
    return sys.platform in ("darwin", "win32") or any(map(os.environ.get, ("BROWSER", "DISPLAY", "WAYLAND_DISPLAY")))


def may_have_snaps() -> bool:
    """Whether the browser may be a snap. That has a /tmp of its own, and reads only the visible folders of the home."""
    return LINUX


def data_home() -> Path:
    """The directory in which programs keep this user's data. Raises RuntimeError if the user has no home."""
    given = None if ignored_data_home() else os.environ.get("XDG_DATA_HOME")
    if sys.platform == "win32":
        given = given or os.environ.get("LOCALAPPDATA")
    return Path(given) if given else Path.home() / ".local" / "share"


def ignored_data_home() -> Path | None:
    """The value of ``XDG_DATA_HOME`` if it is relative. The specification calls such a value invalid."""
    given = os.environ.get("XDG_DATA_HOME")
    return Path(given) if given and not os.path.isabs(given) else None
