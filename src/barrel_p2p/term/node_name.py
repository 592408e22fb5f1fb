"""The rules for node names. Every name is checked before it becomes an atom, a file name or a key in a table.

The rules are those of the Erlang library. They are stricter than OTP's, which accepts any bytes:

- 1 to 255 bytes of ``A-Z a-z 0-9 _ . -``, and exactly one ``@``.
- The parts before and after the ``@`` are not empty. Neither starts with ``.`` or ``-``.

As in OTP, the host may also be an IPv6 address. ``file_name_of`` makes a safe file name of any valid name.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable

from barrel_p2p.errors import ConfigError
from barrel_p2p.term.types import Atom

MAX_NAME = 255  # bytes, as in OTP: the limit of an atom, and of a name in HELLO and in the distribution handshake

LOOPBACK = "127.0.0.1"
LOCALHOST = "localhost"  # in a name it means loopback, whatever a resolver says
FINGERPRINT_DIGITS = 32  # in the name of a client: nobody can make another key with the same 128 bits
_CLIENT = re.compile(f"client-([0-9a-f]{{{FINGERPRINT_DIGITS}}})@")
_COMMAND = re.compile(r"barrel-[0-9a-f]{8}(-\d+)?@")

_PART = "[A-Za-z0-9_][A-Za-z0-9_.-]*"
_NAME = re.compile(f"{_PART}@{_PART}")
_WITH_IPV6 = re.compile(f"{_PART}@[0-9A-Fa-f]*:[0-9A-Fa-f:.]+")


def is_node_name(name: str) -> bool:
    """Whether ``name`` follows the rules at the top of this file."""
    return len(name) <= MAX_NAME and (_NAME.fullmatch(name) is not None or has_ipv6_address(name))


def has_ipv6_address(name: str) -> bool:
    """Whether a name has the form ``app@fdaa::2``."""
    if _WITH_IPV6.fullmatch(name) is None:
        return False
    try:
        ipaddress.IPv6Address(host_of(name))
    except ValueError:
        return False
    return True


def file_name_of(name: str) -> str:
    """Windows allows no colon in a file name. All systems replace it, so that a directory can move between them."""
    return name.replace(":", "+")


def node_name_of(file_name: str) -> str:
    """The inverse of ``file_name_of``."""
    return file_name.replace("+", ":")


def validate_node_name(name: str) -> Atom:
    """Return a valid node name as an atom.

    >>> validate_node_name("alice@127.0.0.1")
    Atom('alice@127.0.0.1')

    Raises:
        ConfigError: the name is invalid. The message says why, and shows a valid name.
    """
    if not isinstance(name, str):
        raise ConfigError(f"a node name is a str such as 'alice@127.0.0.1', not {type(name).__name__}")
    if is_node_name(name):
        return Atom(name)
    raise ConfigError(f"{_shown(name)} is no node name: {_fault(name)}")


def host_of(name: str) -> str:
    """The part of a valid node name after the ``@``."""
    return name.partition("@")[2]


def fingerprint_in(name: str) -> str | None:
    """The digits of the key's fingerprint in the name of a client (``barrel_p2p.client``). None for other nodes."""
    match = _CLIENT.match(name)
    return None if match is None else match[1]


def has_ephemeral_name(name: str) -> bool:
    """Whether this is a name for a single run, as clients and ``barrel`` commands make them. It has no lasting disk.

    Ask ``Peer.is_client`` for the role of a node. That also covers a command with ``--as NAME``.
    """
    return fingerprint_in(name) is not None or _COMMAND.match(name) is not None


def is_long_name(name: str) -> bool:
    """Whether a valid node name is a long name in Erlang (``-name``), which means that its host has a dot."""
    return "." in host_of(name)


def have_same_form(name: str, other: str) -> bool:
    """Whether both names are long, or both short. OTP takes an IPv6 address for either."""
    return is_long_name(name) == is_long_name(other) or has_ipv6_address(name) or has_ipv6_address(other)


def validate_node_pattern(pattern: str) -> str:
    """Check an entry of ``cookie_only_nodes``: ``name@host``, where each part may be ``*``.

    Raises:
        ConfigError: the pattern is invalid.
    """
    if isinstance(pattern, str):
        alive, at, host = pattern.partition("@")
        if is_node_name(("x" if alive == "*" else alive) + at + ("x" if host == "*" else host)):
            return pattern
    raise ConfigError(
        f"{_shown(pattern)} is not a node pattern: write name@address, *@address, name@* or *@* (a half is literal or "
        "a single *)"
    )


def matches_any(patterns: Iterable[str], name: str) -> bool:
    """Whether one of the patterns (see ``validate_node_pattern``) matches a valid node name."""
    alive, _, host = name.partition("@")
    for pattern in patterns:
        wanted_alive, _, wanted_host = pattern.partition("@")
        if wanted_alive in ("*", alive) and wanted_host in ("*", host):
            return True
    return False


def _shown(name: object) -> str:
    text = repr(name)
    return text if len(text) <= 80 else f"{text[:70]}... ({len(text)} characters)"


def _fault(name: str) -> str:
    example = "a node name is name@address, such as alice@127.0.0.1"
    if not name:
        return f"it is empty; {example}"
    if len(name) > MAX_NAME:
        return f"it has {len(name)} characters, at most {MAX_NAME} are allowed"
    if "@" not in name:
        return f"{example}; did you mean {name}@127.0.0.1?" if is_node_name(f"{name}@h") else example
    if name.count("@") > 1:
        return f"it has {name.count('@')} '@'; {example}"
    alive, _, host = name.partition("@")
    if not alive:
        return f"nothing stands before the '@'; {example}"
    if not host:
        return f"no address stands after the '@'; {example}"
    if re.fullmatch("[^:]+:[0-9]+", host):
        return "a name has no port. Leave it out, and give the address in the option peers, as NODE=ADDRESS:PORT"
    if has_ipv6_address(f"any@{host}"):
        name = alive
    elif ":" in host:
        return "write an IPv6 address without brackets, port or scope, as in alice@fd00::1"
    bad = sorted({c for c in name if not re.fullmatch("[A-Za-z0-9_.@-]", c)})
    if bad:
        return f"{', '.join(map(repr, bad[:5]))} not allowed; use letters, digits, '_', '.' and '-'"
    return "neither part may start with '.' or '-'"
