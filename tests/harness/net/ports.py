"""Ports for a server that starts later or restarts, and for an address at which nobody may listen.

A port that is free now can be taken a moment later, by a test in another process or by the kernel.
So the tests lock their ports, and stay below the range from which the kernel picks.
"""

from __future__ import annotations

import errno
import functools
import os
import socket
import sys
from pathlib import Path

if sys.platform == "win32":
    import msvcrt
else:
    import fcntl

EPHEMERAL_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")

_reserved: set[int] = set()  # a lock excludes only other processes


def reserve_port(address: str = "127.0.0.1") -> int:
    """A port for UDP and TCP that no other test gets until this process ends."""
    return reserve_ports(1, address)[0]


def reserve_ports(count: int, address: str = "127.0.0.1") -> range:
    """Consecutive ports for UDP and TCP that no other test gets until this process ends."""
    for end in range(_first_ephemeral_port(), 1024 + count, -1):
        ports = range(end - count, end)
        # The lock comes first, because a probe occupies the port for a moment.
        if _lock(ports) and all(_is_free(address, port) for port in ports):
            return ports
    raise AssertionError(f"there are no {count} free ports on {address} below {_first_ephemeral_port()}")


def _first_ephemeral_port() -> int:
    if EPHEMERAL_RANGE.exists():
        return int(EPHEMERAL_RANGE.read_text().split()[0])
    return 49_152  # macOS and Windows


def _lock(ports: range) -> bool:
    if not _reserved.isdisjoint(ports):
        return False
    try:
        if sys.platform == "win32":
            os.lseek(_lock_file(), ports.start, os.SEEK_SET)
            msvcrt.locking(_lock_file(), msvcrt.LK_NBLCK, len(ports))
        else:
            fcntl.lockf(_lock_file(), fcntl.LOCK_EX | fcntl.LOCK_NB, len(ports), ports.start)
    except OSError:
        return False
    _reserved.update(ports)
    return True


@functools.cache
def _lock_file() -> int:
    """Each byte stands for a port. The file stays open, because closing it releases all locks of the process."""
    if sys.platform == "win32":
        path = os.path.join(os.environ["LOCALAPPDATA"], "barrel_p2p-test-ports")
    else:
        path = f"/tmp/barrel_p2p-test-ports-{os.getuid()}"  # not in TMPDIR, which differs between processes
    return os.open(path, os.O_RDWR | os.O_CREAT, 0o600)


def _is_free(address: str, port: int) -> bool:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
        with socket.socket(family, kind) as probe:
            try:
                probe.bind((address, port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise  # the search would go on until it has locked every port
                return False
    return True
