"""The messages of the distribution handshake as bytes (erl_dist_protocol, "Distribution Handshake", version 6).

========== ======================================================================== =============
name       ``N``, flags:64, creation:32, name_len:16, name                          dialer
status     ``s``, one of the words below                                            acceptor
named      ``snamed:``, name_len:16, name, creation:32; a status for flag NAME_ME   acceptor
reply      ``s``, ``true`` or ``false``; only as the answer to status ``alive``     dialer
challenge  ``N``, flags:64, challenge:32, creation:32, name_len:16, name            acceptor
answer     ``r``, challenge:32, digest:16 bytes                                     dialer
ack        ``a``, digest:16 bytes                                                   acceptor
announce   ``A``, json_len:16, json; only if both have the flag ANNOUNCES           both
========== ======================================================================== =============

A message ends where its grammar says. Over TCP its length stands in front as well, but over QUIC two messages may
arrive without a boundary. So a parser takes a buffer and returns the size of the message in it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from struct import pack, unpack_from

import msgspec
from msgspec import Struct

from barrel_p2p.distribution.announcement import Announcement
from barrel_p2p.net.byte_machine import Bad
from barrel_p2p.term.node_name import MAX_NAME
from barrel_p2p.term.types import Atom

DIGEST_SIZE = 16
MAX_ANNOUNCEMENT = 4096  # bytes of the whole message: some 150 features. Released nodes refuse more, so it can't grow


class Name(Struct, frozen=True):
    flags: int
    creation: int
    name: str


class Status(Struct, frozen=True):
    word: str


class Challenge(Struct, frozen=True):
    flags: int
    challenge: int
    creation: int
    name: str


class Answer(Struct, frozen=True):
    challenge: int
    digest: bytes


class Ack(Struct, frozen=True):
    digest: bytes


Message = Name | Status | Challenge | Answer | Ack | Announcement
Parsed = tuple[Message, int] | Bad | None  # the message and its size, a fault, or None if bytes are missing
Parser = Callable[[bytes], Parsed]


def digest(cookie: bytes, challenge: int) -> bytes:
    """Return OTP's proof of the cookie: MD5 of the cookie and the challenge in decimal."""
    return hashlib.md5(cookie + str(challenge).encode("ascii"), usedforsecurity=False).digest()


# --- encoding -----------------------------------------------------------------------------------------------


def name(flags: int, creation: int, node: Atom) -> bytes:
    return pack(">cQI", b"N", flags, creation) + _sized(node.encode("latin-1"))


def status(word: str) -> bytes:
    return b"s" + word.encode("ascii")


def named(node: Atom, creation: int) -> bytes:
    return status("named:") + _sized(node.encode("latin-1")) + pack(">I", creation)


def challenge(flags: int, number: int, creation: int, node: Atom) -> bytes:
    return pack(">cQII", b"N", flags, number, creation) + _sized(node.encode("latin-1"))


def answer(number: int, proof: bytes) -> bytes:
    return b"r" + number.to_bytes(4, "big") + proof


def ack(proof: bytes) -> bytes:
    return b"a" + proof


def announcement(ours: Announcement) -> bytes:
    return b"A" + _sized(msgspec.json.encode(ours, order="deterministic"))


# --- parsing: each gets bytes that start with its tag -------------------------------------------------------


def parse_name(data: bytes) -> Parsed:
    end = _with_name(data, 15)
    if not isinstance(end, int):
        return end
    return Name(_number(data, 1, 9), _number(data, 9, 13), data[15:end].decode("latin-1")), end


def parse_challenge(data: bytes) -> Parsed:
    end = _with_name(data, 19)
    if not isinstance(end, int):
        return end
    flags, number, creation = unpack_from(">QII", data, 1)
    return Challenge(flags, number, creation, data[19:end].decode("latin-1")), end


def parse_answer(data: bytes) -> Parsed:
    end = 5 + DIGEST_SIZE
    return (Answer(_number(data, 1, 5), data[5:end]), end) if len(data) >= end else None


def parse_ack(data: bytes) -> Parsed:
    end = 1 + DIGEST_SIZE
    return (Ack(data[1:end]), end) if len(data) >= end else None


def parse_announcement(data: bytes) -> Parsed:
    """Unknown fields are skipped, so that a later release can add some."""
    if len(data) < 3:
        return None
    end = 3 + _number(data, 1, 3)
    if end > MAX_ANNOUNCEMENT:
        return Bad("malformed", f"an announcement of {end} bytes (at most {MAX_ANNOUNCEMENT} are allowed)")
    if len(data) < end:
        return None
    try:
        return msgspec.json.decode(data[3:end], type=Announcement), end
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        return Bad("malformed", f"an invalid announcement ({error})")


def parse_old_name(data: bytes) -> Parsed:
    return Bad("old_version", "a name of distribution version 5 (OTP 22 or older)")


def status_parser(*words: str) -> Parser:
    """Return a parser for the status messages that are legal now.

    Only ``ok`` is the start of another word, ``ok_simultaneous``. After ``sok`` the next byte decides. There is always
    a next byte, because the challenge follows.
    """

    def parse(data: bytes) -> Parsed:
        text = data[1:].decode("latin-1")
        for word in sorted(words, key=len, reverse=True):
            longer = any(w.startswith(word) and w != word and w.startswith(text) for w in words)
            if text.startswith(word) and not longer:
                return Status(word), 1 + len(word)
        if any(word.startswith(text) for word in words):
            return None
        return Bad("malformed", f"the unknown status {text[:20]!r}")

    return parse


def _with_name(data: bytes, header: int) -> int | Bad | None:
    """Return the size of a message that ends with a name. ``header`` bytes precede the name."""
    if len(data) < header:
        return None
    size = _number(data, header - 2, header)
    if size > MAX_NAME:
        return Bad("malformed", f"a node name of {size} bytes (at most {MAX_NAME} are allowed)")
    return header + size if len(data) >= header + size else None


def _number(data: bytes, start: int, end: int) -> int:
    return int.from_bytes(data[start:end], "big")


def _sized(data: bytes) -> bytes:
    return pack(">H", len(data)) + data
