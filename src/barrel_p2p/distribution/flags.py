"""Distribution flags: the capabilities that two nodes exchange in the handshake, as 64 bits.

The names are OTP's without ``DFLAG_`` (erl_dist_protocol, "Distribution Flags"), and the values are those of
``dist.hrl``. OTP's documentation is wrong about MANDATORY_25_DIGEST. It is 0x4000000, and ``1 bsl 36`` is LOCAL_EXT.
"""

from __future__ import annotations

from enum import KEEP, IntFlag


class Flags(IntFlag, boundary=KEEP):
    """A set of distribution flags. It keeps the unknown bits of newer peers."""

    PUBLISHED = 0x1
    """The node is visible, not hidden."""
    ATOM_CACHE = 0x2
    """The node has the obsolete atom cache."""
    EXTENDED_REFERENCES = 0x4
    """The node understands references with several words."""
    DIST_MONITOR = 0x8
    """The node supports monitors of remote processes."""
    FUN_TAGS = 0x10
    """The node understands the tags of funs."""
    DIST_MONITOR_NAME = 0x20
    """The node supports monitors of remote processes by registered name."""
    HIDDEN_ATOM_CACHE = 0x40
    """The node is hidden, and has the obsolete atom cache."""
    NEW_FUN_TAGS = 0x80
    """The node understands ``NEW_FUN_EXT``."""
    EXTENDED_PIDS_PORTS = 0x100
    """The node understands pids and ports with wider numbers."""
    EXPORT_PTR_TAG = 0x200
    """The node understands ``EXPORT_EXT``, a reference to an exported function."""
    BIT_BINARIES = 0x400
    """The node understands bit strings."""
    NEW_FLOATS = 0x800
    """The node understands floats in the binary format of IEEE 754."""
    UNICODE_IO = 0x1000
    """The node understands the Unicode requests of the I/O protocol."""
    DIST_HDR_ATOM_CACHE = 0x2000
    """The node supports the atom cache in the distribution header."""
    SMALL_ATOM_TAGS = 0x4000
    """The node understands ``SMALL_ATOM_EXT``."""
    UTF8_ATOMS = 0x10000
    """The node understands atoms in UTF-8."""
    MAP_TAG = 0x20000
    """The node understands maps."""
    BIG_CREATION = 0x40000
    """The node understands pids, ports and references with a creation of 32 bits."""
    SEND_SENDER = 0x80000
    """The node understands messages that name their sender."""
    BIG_SEQTRACE_LABELS = 0x100000
    """The node accepts any term as the label of a sequential trace."""
    EXIT_PAYLOAD = 0x400000
    """The node understands exit signals whose reason follows the control message."""
    FRAGMENTS = 0x800000
    """The node reassembles large messages from fragments."""
    HANDSHAKE_23 = 0x1000000
    """The node supports the handshake of OTP 23."""
    UNLINK_ID = 0x2000000
    """The node supports the link protocol that acknowledges each unlink."""
    MANDATORY_25_DIGEST = 0x4000000
    """The node has all capabilities that OTP 25 demands."""
    SPAWN = 1 << 32
    """The node supports requests to spawn a process."""
    NAME_ME = 1 << 33
    """The node asks its peer for a dynamic node name."""
    V4_NC = 1 << 34
    """The node understands pids and ports with 64 bits, and references with five words."""
    ALIAS = 1 << 35
    """The node supports messages to process aliases."""
    LOCAL_EXT = 1 << 36
    """OTP uses this bit within a node, for its local external format."""
    ALTACT_SIG = 1 << 37
    """The node understands the signal that carries priority messages and messages to aliases."""
    NATIVE_RECORDS = 1 << 38
    """The node understands the native records of OTP 29."""
    # These are ours, not OTP's. OTP assigns bits from 32 upwards and ignores unknown ones. Below bit 59 the set is
    # still a small integer in Erlang.
    ANNOUNCES = 1 << 57
    """The node exchanges announcements, which name all further features (``announcement.py``)."""
    PYTHON = 1 << 58
    """The node runs this library."""


# OTP 25 demands these of every peer. The flag MANDATORY_25_DIGEST alone stands for all of them.
MANDATORY_25 = (
    Flags.EXTENDED_REFERENCES
    | Flags.FUN_TAGS
    | Flags.EXTENDED_PIDS_PORTS
    | Flags.NEW_FUN_TAGS
    | Flags.EXPORT_PTR_TAG
    | Flags.BIT_BINARIES
    | Flags.NEW_FLOATS
    | Flags.UTF8_ATOMS
    | Flags.MAP_TAG
    | Flags.BIG_CREATION
    | Flags.HANDSHAKE_23
)

# OTP 26 to 28 demand these, and so do we. Every node from OTP 25 on has them. Our links need UNLINK_ID, and our pids
# need V4_NC.
MANDATORY = MANDATORY_25 | Flags.UNLINK_ID | Flags.V4_NC

# OTP 27's own set without the atom cache, which only the TCP carrier adds. A node of the Erlang library sends it:
# 0xD07DF5FBD.
OTP_27 = (
    MANDATORY
    | Flags.MANDATORY_25_DIGEST
    | Flags.PUBLISHED
    | Flags.DIST_MONITOR
    | Flags.DIST_MONITOR_NAME
    | Flags.UNICODE_IO
    | Flags.SMALL_ATOM_TAGS
    | Flags.SEND_SENDER
    | Flags.BIG_SEQTRACE_LABELS
    | Flags.EXIT_PAYLOAD
    | Flags.FRAGMENTS
    | Flags.SPAWN
    | Flags.ALIAS
)

DEFAULT = OTP_27 | Flags.NATIVE_RECORDS | Flags.PYTHON


def expand(flags: int) -> Flags:
    """Replace MANDATORY_25_DIGEST by the eleven flags that it stands for."""
    known = Flags(flags)
    return known | MANDATORY_25 if known & Flags.MANDATORY_25_DIGEST else known


def missing(offered: int, required: Flags = MANDATORY) -> Flags:
    """The required flags that a peer does not offer."""
    return required & ~expand(offered)


def explain(flags: int) -> list[str]:
    """The names of the flags, lowest bit first. A bit without a name is a hexadecimal number."""
    return [_BY_BIT.get(1 << i) or f"{1 << i:#x}" for i in range(64) if flags >> i & 1]


_BY_BIT = {flag.value: flag.name for flag in Flags}
