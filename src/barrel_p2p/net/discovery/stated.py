"""The address that a node states to its cluster, and its form on the wire::

    <<Flags:8, Port:16, [Version:64], [Ip:32 | Ip:128]>>

The flags say which parts follow, so the usual address has three bytes. A single zero byte stands for no address.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from io import BytesIO
from ipaddress import IPv4Address, IPv6Address, ip_address
from typing import Final

from msgspec import Struct

HAS_PORT, MAY_BE_MAPPED, HAS_VERSION, HAS_IPV4, HAS_IPV6 = 1, 2, 4, 8, 16
NOTHING: Final = b"\0"
_HEAD: Final = struct.Struct(">BH")
_BROADCAST: Final = IPv4Address("255.255.255.255")


class Stated(Struct, frozen=True, order=True, gc=False):
    """The address that one incarnation of a node announces. A node that is dialled there must still prove its key.

    Of two statements about one incarnation, the greater one counts, in whichever order they arrive.

    Attributes:
        version: 0 at first. A later statement has the number of the node's next heartbeat.
        port: 0 if the node listens only on loopback, although its cluster has other machines.
        ip: Empty if the host in the node's name says it all.
        may_be_mapped: The user has chosen the port, so a container may publish it as port 4433.
    """

    version: int = 0
    port: int = 0
    ip: str = ""
    may_be_mapped: bool = False


def encode(addresses: Iterable[Stated | None]) -> bytes:
    return b"".join(NOTHING if stated is None else _encode(stated) for stated in addresses)


def _encode(stated: Stated) -> bytes:
    flags, parts = HAS_PORT, b""
    if stated.may_be_mapped:
        flags |= MAY_BE_MAPPED
    if stated.version:
        flags |= HAS_VERSION
        parts += stated.version.to_bytes(8)
    if stated.ip:
        ip = ip_address(stated.ip)
        flags |= HAS_IPV4 if ip.version == 4 else HAS_IPV6
        parts += ip.packed
    return _HEAD.pack(flags, stated.port) + parts


def decode(data: bytes, count: int) -> list[Stated | None]:
    """Return the ``count`` addresses of a peer's message. Raises ValueError if it has more or fewer."""
    source = BytesIO(data)
    addresses = [_decode(source) for _ in range(count)]
    if source.read(1):
        raise ValueError("more addresses than heartbeats")
    return addresses


def _decode(source: BytesIO) -> Stated | None:
    [flags] = _read(source, 1)
    if not flags & HAS_PORT:
        return None
    port = int.from_bytes(_read(source, 2))
    version = int.from_bytes(_read(source, 8)) if flags & HAS_VERSION else 0
    ip = ""
    if flags & (HAS_IPV4 | HAS_IPV6):
        ip = statable(ip_address(_read(source, 4 if flags & HAS_IPV4 else 16)))
    return Stated(version, port, ip, bool(flags & MAY_BE_MAPPED))


def _read(source: BytesIO, size: int) -> bytes:
    data = source.read(size)
    if len(data) < size:
        raise ValueError("an address is incomplete")
    return data


def statable(ip: IPv4Address | IPv6Address) -> str:
    """Return an address as text, or nothing unless it means the same single host to all nodes of a network."""
    if isinstance(ip, IPv6Address) and ip.ipv4_mapped is not None:
        ip = ip.ipv4_mapped
    is_unusable = ip.is_multicast or ip.is_unspecified or ip.is_link_local or ip == _BROADCAST
    return "" if is_unusable else str(ip)
