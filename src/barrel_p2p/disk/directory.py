"""The data directory of a node, which one node at a time can use."""

from __future__ import annotations

import contextlib
import logging
import os
from functools import partial
from pathlib import Path

from barrel_p2p.disk.files import make_directory, require_own, unusable, write_atomic
from barrel_p2p.disk.names import require_distinct
from barrel_p2p.errors import ConfigError
from barrel_p2p.support.platform import filesystem
from barrel_p2p.support.platform.forks import open_for_lock

LOCK_FILE = "lock"

_log = logging.getLogger("barrel_p2p.disk")


class DirectoryInUse(ConfigError):
    """Another node, of this or another OS process, uses the data directory."""


class DataDir:
    """A data directory: its lock and the directories in it.

    Two nodes in one directory would share a key and overwrite each other's pins, so the second node is refused. The
    lock belongs to an open file. It therefore ends with the process, even if the process is killed.

    Example::

        with DataDir("data/alice").lock() as data:
            KeyStore(data.keys)

    Args:
        is_temporary: The system may delete old files in it. The directory itself is then locked as well. That lock
            outlasts the lock file, and ``systemd-tmpfiles`` spares a locked directory.
    """

    def __init__(self, path: Path | str, *, is_named_after_node: bool = False, is_temporary: bool = False) -> None:
        self.is_temporary = is_temporary
        self._is_named_after_node = is_named_after_node
        self.path = Path(path)
        self.keys = self.path / "keys"  # The identity and the pins.
        self.quic = self.path / "quic"  # The TLS certificate and its key.
        self._handle: int | None = None
        self._directory_handle: int | None = None

    def lock(self) -> DataDir:
        """Create the directory if necessary, and lock it until ``release`` or the end of ``with``.

        Raises:
            ConfigError: Another node uses it, another user owns it, or it can't be created or written.
        """
        if self._is_named_after_node:
            require_distinct(self.path)
        is_only_ours = self._is_named_after_node or not os.path.lexists(self.path)  # Otherwise it may be a project.
        make_directory(self.path)
        require_own(self.path)
        path = self.path / LOCK_FILE
        try:
            handle = open_for_lock(partial(filesystem.open_private, path))
        except OSError as error:
            raise unusable(path, "open", error) from None
        try:
            filesystem.lock(handle)
        except BlockingIOError:
            holder = os.read(handle, 20).decode("ascii", "replace").strip() or "unknown"
            filesystem.close_locked(handle)
            raise DirectoryInUse(
                f"the data directory {self.path} is in use by another node (process {holder}): give each node its own "
                'data_dir. The workers of a web server need slots instead, as in Node("web-{slot}@127.0.0.1", slots=4)'
            ) from None
        except OSError as error:
            _log.warning("can't lock %s (%s): make sure that no other node uses it", self.path, error.strerror)
        try:
            os.ftruncate(handle, 0)
            os.write(handle, f"{os.getpid()}\n".encode())
        except OSError as error:
            filesystem.close_locked(handle)
            raise unusable(path, "write", error) from None
        self._handle = handle
        if self.is_temporary:
            self._lock_directory()
        if is_only_ours:
            self._hide_from_git()
        return self

    def _hide_from_git(self) -> None:
        """Keep private keys and saved data out of ``git add -A``."""
        path = self.path / ".gitignore"
        if not os.path.lexists(path):
            with contextlib.suppress(ConfigError):  # A node that has run here must also start on a full disk.
                write_atomic(path, b"*\n", sync=False)

    def _lock_directory(self) -> None:
        try:
            self._directory_handle = open_for_lock(partial(filesystem.open_directory_lock, self.path))
            filesystem.lock(self._directory_handle)
        except BlockingIOError:
            self.release()
            raise DirectoryInUse(f"the directory {self.path} is in use by another client") from None
        except OSError as error:  # Some file systems lock no directories.
            _log.debug("can't lock %s: %s", self.path, error.strerror)

    def is_in_use(self) -> bool:
        """Whether a node runs in the directory. This creates and writes nothing."""
        try:
            handle = open_for_lock(partial(filesystem.open_to_read, self.path / LOCK_FILE))
        except OSError:
            return False
        try:
            filesystem.lock(handle)
        except OSError as error:
            return isinstance(error, BlockingIOError)
        finally:
            filesystem.close_locked(handle)
        return False

    def release(self) -> None:
        """Unlock the directory. Idempotent."""
        for handle in (self._handle, self._directory_handle):
            if handle is not None:
                filesystem.close_locked(handle)
        self._handle = self._directory_handle = None

    def __enter__(self) -> DataDir:
        return self if self._handle is not None else self.lock()

    def __exit__(self, *_: object) -> None:
        self.release()
