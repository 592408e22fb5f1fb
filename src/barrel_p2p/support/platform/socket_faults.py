"""Breaks sockets on purpose and without privileges, for ``LocalCluster``."""

from __future__ import annotations

import ctypes
import os
import socket
import struct
import sys
from collections.abc import Iterable
from typing import Final

HAS_FILTERS: Final = sys.platform == "linux"
SO_ATTACH_FILTER: Final = 26
# Instructions of classic BPF
LOAD_HALF_WORD: Final = 0x28
JUMP_IF_EQUAL: Final = 0x15
RETURN: Final = 0x06
WHOLE_PACKET: Final = 0xFFFFFFFF


def mute(sender: socket.socket) -> None:
    """Let a UDP socket send nothing more. Its owner still has to close it."""
    if sys.platform == "win32":
        sender.shutdown(socket.SHUT_WR)
    else:
        with open(os.devnull, "r+b", buffering=0) as nowhere:
            os.dup2(nowhere.fileno(), sender.fileno(), inheritable=False)


def drop_from(ports: Iterable[int], receiver: socket.socket) -> None:
    """Replace the filter of a socket. The headers of UDP and TCP both begin with the source port."""
    program = [(LOAD_HALF_WORD, 0, 0, 0)]
    for port in ports:
        program += [(JUMP_IF_EQUAL, 0, 1, port), (RETURN, 0, 0, 0)]
    program.append((RETURN, 0, 0, WHOLE_PACKET))
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *instruction) for instruction in program))
    receiver.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(program), ctypes.addressof(code)))
