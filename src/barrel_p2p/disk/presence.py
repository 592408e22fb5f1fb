"""Notices that the files of a running node are gone.

An open file takes writes after it was deleted, and a restart then finds none of them. So the node checks regularly
whether its open files still have their names. It polls each second while it writes, and rarely while it doesn't. The
first write after such a pause makes its own check.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path


class Presence:
    """The files that a node has open. Any thread may add and remove some.

    Attributes:
        loss: Why the node confirms no write, as of the latest ``check``. None: all files are there.
        is_stale: A poll was skipped since that check, so the next write needs another one.
        has_writes: A write has relied on ``loss`` since the last poll.
    """

    def __init__(self) -> None:
        self._files: dict[Path, os.stat_result] = {}
        self.loss: str | None = None
        self.is_stale = False
        self.has_writes = False

    def add(self, path: Path) -> None:
        with contextlib.suppress(OSError):
            self._files[path] = path.stat()

    def remove(self, path: Path) -> None:
        self._files.pop(path, None)

    def refresh(self) -> None:
        """Make ``loss`` recent enough for a write. This may wait for the disk."""
        if self.is_stale:
            self.check()

    def check(self) -> None:
        self.loss = self._find_loss()
        self.is_stale = False

    def _find_loss(self) -> str | None:
        for path, status in self._files.copy().items():
            if _is_gone(path, status) and self._files.get(path) is status:
                return (
                    f"{path} was deleted or replaced while the node ran, so a restart would lose each further write. "
                    "Keep cleanup jobs away from the data_dir, and restart the node"
                )
        return None


def _is_gone(path: Path, status: os.stat_result) -> bool:
    try:
        return not os.path.samestat(path.stat(), status)
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError:  # This says nothing about the name. A broken disk fails the writes by itself.
        return False
