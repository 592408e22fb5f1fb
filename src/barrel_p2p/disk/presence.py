"""Notices that the files of a running node are gone.

An open file takes writes after it was deleted, and a restart then finds none of them. So the node checks regularly
whether its open files still have their names.
"""

from __future__ import annotations

import contextlib
import os
from pathlib import Path


class Presence:
    """The files that a node has open. Any thread may add and remove some.

    Attributes:
        loss: Why the node confirms no write, as of the latest ``check``. None: all files are there.
    """

    def __init__(self) -> None:
        self._files: dict[Path, os.stat_result] = {}
        self.loss: str | None = None

    def add(self, path: Path) -> None:
        with contextlib.suppress(OSError):
            self._files[path] = path.stat()

    def remove(self, path: Path) -> None:
        self._files.pop(path, None)

    def check(self) -> None:
        for path, status in self._files.copy().items():
            if _is_gone(path, status) and self._files.get(path) is status:
                self.loss = (
                    f"{path} was deleted or replaced while the node ran, so a restart would lose each further write. "
                    "Keep cleanup jobs away from the data_dir, and restart the node"
                )
                return
        self.loss = None


def _is_gone(path: Path, status: os.stat_result) -> bool:
    try:
        return not os.path.samestat(path.stat(), status)
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError:  # This says nothing about the name. A broken disk fails the writes by itself.
        return False
