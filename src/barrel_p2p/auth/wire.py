"""The messages of the key exchange as bytes, and the texts that a RESPONSE signs.

Each message is a frame ``len:16 | body``. The first byte of the body is the type of the message. Integers are
big-endian.

=========== =====================================================================
1 HELLO     ``version:8``, ``name_len:16``, ``name``, ``ed25519_public``:32 bytes
2 CHALLENGE ``nonce``:32 bytes, ``timestamp:64`` in ms since 1970 (wall clock)
3 RESPONSE  ``signature``:64 bytes
4 OK        nothing
5 FAIL      ``reason_len:16``, ``reason`` in ASCII
6 ENDORSE   ``left:8``, one link of a chain (``auth.endorsement``)
=========== =====================================================================

Lengths are exact: a body with an additional byte is malformed. The Erlang library doesn't know ENDORSE. We send ENDORSE
only after a FAIL ``key_mismatch``, since Erlang nodes read nothing after they have sent a FAIL. ``left`` is the number
of links that follow.

The versions 2 and 3 have the same messages, and differ only in the signed text.
"""

from __future__ import annotations

from enum import IntEnum

from msgspec import Struct

from barrel_p2p.auth.endorsement import KEY_SIZE, LINK_SIZE, MAX_LINKS, SIGNATURE_SIZE, Endorsement
from barrel_p2p.net.byte_machine import Bad
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

VERSION = 3
OLD_VERSION = 2  # of 0.14.0, and of the Erlang library 0.1.0
LABEL = b"barrel_p2p-dist-auth-v3"
MARK = b"knows v3"  # begins each of our nonces
NONCE_SIZE = 32
BINDING_SIZE = 32
MAX_BODY = 1024  # bounds the memory that a stranger can use; the longest legal HELLO has 291 bytes

_HELLO, _CHALLENGE, _RESPONSE, _OK, _FAIL, _ENDORSE = 1, 2, 3, 4, 5, 6


class Role(IntEnum):
    DIALER = 1
    ACCEPTOR = 2


class Party(Struct, frozen=True):
    """What one side brings to an exchange."""

    name: Atom
    public_key: bytes
    nonce: bytes


class Hello(Struct, frozen=True):
    name: Atom
    public_key: bytes
    version: int = VERSION


class Challenge(Struct, frozen=True):
    nonce: bytes
    timestamp: int  # ms since 1970 on the sender's wall clock


class Response(Struct, frozen=True):
    signature: bytes


class Ok(Struct, frozen=True):
    """The acceptor lets the dialer in."""


class Fail(Struct, frozen=True):
    reason: str


class Endorse(Struct, frozen=True):
    left: int
    link: Endorsement


Frame = Hello | Challenge | Response | Ok | Fail | Endorse


def encode(frame: Frame) -> bytes:
    """Encode a frame with its length."""
    match frame:
        case Hello(name, public_key, version):
            body = bytes([_HELLO, version]) + _with_length(name) + public_key
        case Challenge(nonce, timestamp):
            body = b"\x02" + nonce + timestamp.to_bytes(8, "big")
        case Response(signature):
            body = b"\x03" + signature
        case Ok():
            body = b"\x04"
        case Fail(reason):
            body = b"\x05" + _with_length(reason)
        case Endorse(left, link):
            body = bytes([_ENDORSE, left]) + link.encode()
    return len(body).to_bytes(2, "big") + body


def decode(body: bytes) -> Frame | Bad:
    """Decode a body, without its length. Never raises."""
    if not body:
        return Bad("malformed", "an empty message")
    kind, rest = body[0], body[1:]
    if kind == _HELLO:
        return _decode_hello(rest)
    if kind == _CHALLENGE and len(rest) == NONCE_SIZE + 8:
        return Challenge(rest[:NONCE_SIZE], int.from_bytes(rest[NONCE_SIZE:], "big"))
    if kind == _RESPONSE and len(rest) == SIGNATURE_SIZE:
        return Response(rest)
    if kind == _OK and not rest:
        return Ok()
    if kind == _FAIL and len(rest) >= 2 and len(rest) == 2 + int.from_bytes(rest[:2], "big"):
        return Fail("".join(chr(b) if 32 <= b < 127 else "?" for b in rest[2:]))
    if kind == _ENDORSE and len(rest) == 1 + LINK_SIZE and rest[0] < MAX_LINKS:
        return Endorse(rest[0], Endorsement.decode(rest[1:]))
    names = {_CHALLENGE: "CHALLENGE", _RESPONSE: "RESPONSE", _OK: "OK", _FAIL: "FAIL", _ENDORSE: "ENDORSE"}
    if kind in names:
        return Bad("malformed", f"a {names[kind]} of {len(body)} bytes")
    return Bad("malformed", f"a message of unknown type {kind}")


def _decode_hello(rest: bytes) -> Hello | Bad:
    if rest and rest[0] not in (OLD_VERSION, VERSION):
        return Bad(
            "unsupported_version",
            f"version {rest[0]} of the authentication protocol, but this node speaks {OLD_VERSION} and {VERSION}",
        )
    if len(rest) < 3:
        return Bad("malformed", f"a HELLO of {len(rest) + 1} bytes")
    end = 3 + int.from_bytes(rest[1:3], "big")
    if len(rest) != end + KEY_SIZE:
        return Bad("malformed", f"a HELLO whose lengths don't add up ({len(rest) + 1} bytes, name of {end - 3})")
    name = rest[3:end].decode("latin-1")
    if not is_node_name(name):
        return Bad("bad_name", f"{name[:80]!r}, which is not a node name")
    return Hello(Atom(name), rest[end:], rest[0])


def signed_text(signer: Role, dialer: Party, acceptor: Party, binding: bytes) -> bytes:
    """Return the text that a RESPONSE signs: one role, between two names and keys, in one exchange."""
    names = _with_length(dialer.name) + _with_length(acceptor.name)
    keys = dialer.public_key + acceptor.public_key
    nonces = dialer.nonce + acceptor.nonce
    return LABEL + bytes([signer]) + names + keys + nonces + binding


def old_signed_text(challenge: Challenge, signer_key: bytes, binding: bytes) -> bytes:
    """Return the text of version 2, which names no role and no node. It is shorter than any text of version 3."""
    return challenge.nonce + challenge.timestamp.to_bytes(8, "big") + signer_key + binding


def _with_length(text: str) -> bytes:
    raw = text.encode("ascii")
    return len(raw).to_bytes(2, "big") + raw
