"""Finds a place for the files of short-lived nodes."""

from __future__ import annotations

import os
import shutil
from typing import Final

from barrel_p2p.support.platform.machine import MEMORY_DIRECTORY

_ENOUGH: Final = 1 << 30  # bytes; containers often have 64 MB, which a test with large maps could fill


def directory_in_memory() -> str | None:
    """A directory for temporary files that needs no disk. None if there is none with room, or ``TMPDIR`` is set.

    A new node waits for the disk some fifteen times, so that its keys survive a power failure. Nodes of tests start
    three times as fast without a disk.
    """
    if MEMORY_DIRECTORY is None or "TMPDIR" in os.environ or not os.access(MEMORY_DIRECTORY, os.W_OK | os.X_OK):
        return None
    return MEMORY_DIRECTORY if shutil.disk_usage(MEMORY_DIRECTORY).free >= _ENOUGH else None
