"""The key and the name of the command when it connects to a node.

::

    ~/.local/share/barrel-p2p/      (or in $XDG_DATA_HOME; on Windows in %LOCALAPPDATA%)
        cluster-secret              the secret of nodes and commands that are given none
        keys/                       the user's key, and the pins of the nodes it has met
        1/, 2/, ...                 one data directory for each command that runs at the same time

Nodes pin the key of every name they meet. A new name for each call would fill their stores with pins. So each user has
one key, and the name follows from it: ``barrel-`` and eight digits of the fingerprint. Two commands that run at the
same time need different names. The second one is called ``barrel-...-2``, with the same key and the same pins.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from pathlib import Path

from barrel_p2p import ConfigError
from barrel_p2p.auth.endorsement_file import EndorsementFile
from barrel_p2p.auth.fingerprint import fingerprint_hex
from barrel_p2p.auth.keys import KeyStore
from barrel_p2p.auth.user_secret import user_directory
from barrel_p2p.disk.directory import DataDir, DirectoryInUse
from barrel_p2p.disk.files import alone_in, make_private_directory, unusable
from barrel_p2p.net.discovery.dns import resolve_host
from barrel_p2p.net.discovery.lookup import resolved
from barrel_p2p.node.client_address import own_address
from barrel_p2p.options import Options
from barrel_p2p.support.platform import permissions
from barrel_p2p.term.node_name import LOCALHOST, LOOPBACK

SEATS = 64  # commands of one user at the same time; a bound on the directories that they make


def home() -> Path:
    """The directory of this user's key.

    Raises:
        ConfigError: The user has no home directory.
    """
    try:
        return user_directory()
    except RuntimeError:
        advice = "set XDG_DATA_HOME, or use --data-dir DIR"
        raise ConfigError(f"this user has no home directory to keep a key in: {advice}") from None


@contextlib.contextmanager
def seat() -> Iterator[tuple[Path, str]]:
    """Reserve a data directory and a name (without its host) for the length of the block.

    The first call makes the user's key. It is in ``home()``, and not in that data directory.

    Raises:
        ConfigError: The directory can't be used, or all seats are taken.
    """
    base = home()
    make_private_directory(base)
    try:
        with alone_in(base):
            public_key = KeyStore(base / "keys").load_or_create().public_key
            number, reservation = _reserve(base)
    except OSError as error:
        raise unusable(base, "open", error) from None
    with reservation:
        data_dir = base / str(number) / "node"
        make_private_directory(data_dir)
        yield data_dir, alive_name(public_key, number)


def alive_name(public_key: bytes, number: int = 1) -> str:
    """The name that goes with a key, without its host."""
    suffix = "" if number == 1 else f"-{number}"
    return f"barrel-{fingerprint_hex(public_key)[:8]}{suffix}"


async def own_host(target: str, options: Options) -> str:
    """The host part of our name when we connect to a node on ``target``: our address as that host sees it.

    An Erlang node with a short name (no dot in its host) talks to short names only. So for a host without a dot it is
    this host's own short name. ``localhost`` stays ``localhost`` over TCP.
    """
    if ":" in target:
        return own_address(target) or "::1"
    if target == LOCALHOST and options.over_tcp:
        return target
    if "." not in target and target != LOCALHOST and not options.uses_user_secret:
        return socket.gethostname().partition(".")[0]
    # A node with a DNS name may run a release or a library that refuses IPv6 addresses in names.
    addresses = [address for address in await resolved(target, resolve_host) if ":" not in address]
    return next(filter(None, map(own_address, addresses)), LOOPBACK)


def runs_with_first_key(data_dir: Path, key: bytes) -> bool:
    """Whether a node with this key runs in a directory of this user, which nobody else can write to.

    A rotated key doesn't count. Its endorsement moves the pin, and only that retires the old key.
    """
    directory = DataDir(data_dir)
    try:
        if not directory.is_in_use():
            return False
        for path in (directory.path, directory.keys):
            if permissions.untrusted_owner(path) or permissions.writable_by_others(path):
                return False
        is_rotated = EndorsementFile(directory.keys).path.exists()
        return not is_rotated and KeyStore(directory.keys).public_key() == key
    except (ConfigError, OSError):
        return False


def _reserve(base: Path) -> tuple[int, DataDir]:
    for number in range(1, SEATS + 1):
        with contextlib.suppress(DirectoryInUse):
            return number, DataDir(base / str(number)).lock()
    raise ConfigError(f"{SEATS} barrel commands are running already: wait for one to end, or use --data-dir DIR")
