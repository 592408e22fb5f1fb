"""Endpoint files: a shared directory with one small file for each node, such as ``bob@10.0.0.2.endpoint``.

The nodes of one host or file system find each other there. The content is an Erlang term, ``{"10.0.0.2", 9100}.``, as
in the Erlang library, so that Erlang and Python nodes find each other too.

Several users may share the directory, and some of them may be hostile. Nothing here waits for them.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import itertools
import logging
import os
import re
from functools import partial
from pathlib import Path

from barrel_p2p.disk.files import make_directory, read_regular, write_atomic
from barrel_p2p.disk.names import name_clash, require_distinct
from barrel_p2p.errors import ConfigError
from barrel_p2p.options import Address
from barrel_p2p.support.platform import filesystem, permissions
from barrel_p2p.support.platform.forks import open_for_lock
from barrel_p2p.term.node_name import file_name_of, fingerprint_in, has_ephemeral_name, node_name_of
from barrel_p2p.term.types import Atom

MAX_ENDPOINT_FILE = 4096  # bytes
LOCK = ".lock"
MAX_NODE_NAME_IN_FILE = 240  # bytes; with its suffixes such a name still fits a file name

_ENDPOINT = re.compile(
    r"""\s*\{\s*
    (?: "(?P<text>[^"\\]*)" | <<\s*"(?P<binary>[^"\\]*)"\s*>> | \{(?P<tuple>[\d\s,]*)\} )
    \s*,\s*(?P<port>\d{1,5})\s*\}\s*\.\s*""",
    re.VERBOSE,
)

_log = logging.getLogger("barrel_p2p.discovery")


class EndpointFiles:
    """The files of one directory. ``publish`` creates the directory if necessary."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._held: int | None = None

    def path(self, node: Atom) -> Path | None:
        """Return the path of a node's file, or None if the name is too long for one."""
        return None if len(node) > MAX_NODE_NAME_IN_FILE else self._directory / f"{file_name_of(node)}.endpoint"

    def names(self) -> list[str]:
        """The first thousand nodes with a file."""
        return [node_name_of(path.stem) for path in itertools.islice(self._directory.glob("*.endpoint"), 1000)]

    def read(self, path: Path) -> tuple[str, int] | str:
        """Return the entry of an endpoint file, or a text that says what is wrong."""
        if clash := name_clash(path):
            return f"can't be used ({clash})"
        try:
            data = read_regular(path, MAX_ENDPOINT_FILE)
        except FileNotFoundError:
            return "does not exist"
        except OSError as error:
            return f"can't be read ({error.strerror})"
        entry = parse_endpoint(data)
        if entry is None:
            _log.warning('%s is not an endpoint file: it must hold {"host", port}. and nothing else', path)
            return 'does not hold {"host", port}.'
        return entry

    def publish(self, node: Atom, address: Address) -> None:
        """Write the address of this node into its file, and lock its name.

        The lock ends with ``unpublish`` or with the OS process. Erlang nodes have no locks. A client
        doesn't create the directory, because a script should leave nothing behind.

        Raises:
            ConfigError: The file can't be written, or a live node has locked the name.
        """
        path = self.path(node)
        if path is None:
            raise ConfigError(
                f"{node[:60]}... is too long: a file name holds at most {MAX_NODE_NAME_IN_FILE} characters"
            )
        if has_ephemeral_name(node):
            if not self._directory.is_dir():
                return
            self._forget_killed_clients()
        make_directory(self._directory, "discovery_dir")
        lock = path.with_suffix(LOCK)
        require_distinct(path)
        require_distinct(lock)
        try:
            self._held = _lock(lock)
        except BlockingIOError:
            now = self.read(path)
            raise ConfigError(
                f"another node called {node} is running{f' on port {now[1]}' if isinstance(now, tuple) else ''} (it "
                f"has locked {lock}): stop it, or choose another name"
            ) from None
        text = f'{{"{address[0]}",{address[1]}}}.\n'
        try:  # without ``sync``, because no node runs after a power failure
            write_atomic(path, text.encode("ascii"), private=False, option="discovery_dir", sync=False)
        except ConfigError:
            self._unlock(lock)
            raise

    def unpublish(self, node: Atom, address: Address) -> None:
        """Remove the file of this node, unless a successor has written its own address there meanwhile."""
        path = self.path(node)
        if path is not None and self.read(path) == address:
            with contextlib.suppress(OSError):
                filesystem.remove(path)
        if path is not None:
            self._unlock(path.with_suffix(LOCK))

    def _forget_killed_clients(self) -> None:
        """Remove their files. They would pile up, because each client has a new name."""
        for lock in self._directory.glob(f"client-*{LOCK}"):
            with contextlib.suppress(OSError):
                if fingerprint_in(lock.name) is None or permissions.other_owner(lock):
                    continue
                handle = _lock(lock)
                if handle is not None:
                    try:
                        filesystem.remove(lock.with_suffix(".endpoint"))
                    finally:
                        filesystem.remove_locked(lock, handle)

    def _unlock(self, lock: Path) -> None:
        if self._held is not None:
            with contextlib.suppress(OSError):
                filesystem.remove_locked(lock, self._held)
            self._held = None


def _lock(path: Path) -> int | None:
    """Create and lock a file that only this user can open, because every user who can read a file can lock it.

    Returns:
        The open file. None if it belongs to another user, or if the file system has no locks.

    Raises:
        BlockingIOError: Another node of this user has locked it.
    """
    while True:
        handle = None
        try:
            handle = open_for_lock(partial(filesystem.open_private, path, follow_links=False))
            if owner := permissions.other_owner(handle):
                raise PermissionError(errno.EPERM, f"it belongs to {owner}")
            filesystem.lock(handle)
            if os.fstat(handle).st_nlink:  # else a node that stopped has removed this file: make a new one
                locked, handle = handle, None
                return locked
        except BlockingIOError:
            raise
        except OSError as error:
            _log.warning("can't lock %s (%s): make sure that no other node has this name", path, error.strerror)
            return None
        finally:
            if handle is not None:
                filesystem.close_locked(handle)


def parse_endpoint(data: bytes) -> tuple[str, int] | None:
    """Parse ``{"host", port}.``, the content of an endpoint file. The host may also be a binary or an address tuple."""
    match = _ENDPOINT.fullmatch(data.decode("latin-1"))
    if match is None:
        return None
    port = int(match["port"])
    host = match["text"] or match["binary"]
    if match["tuple"] is not None:
        host = _host_of_tuple(match["tuple"])
    return (host, port) if host and 0 < port < 65536 and host.isascii() and host.isprintable() else None


def _host_of_tuple(text: str) -> str | None:
    try:
        numbers = [int(part) for part in text.split(",")]
        if len(numbers) == 4:
            return str(ipaddress.IPv4Address(bytes(numbers)))
        if len(numbers) == 8:
            return str(ipaddress.IPv6Address(b"".join(number.to_bytes(2, "big") for number in numbers)))
    except (ValueError, OverflowError):
        pass
    return None
