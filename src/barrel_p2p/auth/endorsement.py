"""Endorsements: the old key of a node vouches for its new key.

A node that changes its key signs a statement with both keys: "from now on my key is the new one". A peer that pinned
the old key can check the statement and move its pin without human help. Each change adds a link to a chain. A peer that
missed several changes follows the chain from the pinned key to the presented key::

    pinned here                                    presented
    key 1  --endorsement-->  key 2  --endorsement-->  key 3

An endorsement is as trustworthy as the old key. A thief of the old key can write endorsements, so after a theft
operators must change the pins by hand (``unpin``, ``pin``). Two rules limit the power of old keys. An endorsement is
valid for a year. And a peer starts at the key that it has pinned, so the keys before that one are useless.

The signature of the new key proves that its owner agrees. Without it a node could endorse the key of another node.

A link has 200 bytes: ``old``:32 ``new``:32 ``time``:64 bits (ms since 1970) ``signature of old``:64 ``of new``:64. Both
keys sign ``CONTEXT``, the length of the node's name in 16 bits, the name, ``old``, ``new`` and ``time``. This text has
at least 134 bytes. The text of a RESPONSE begins with another label, or has 104 bytes in version 2. So a signature of
one is never valid for the other.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from msgspec import Struct

from barrel_p2p.term.types import Atom

KEY_SIZE = 32
SIGNATURE_SIZE = 64
LINK_SIZE = 2 * KEY_SIZE + 8 + 2 * SIGNATURE_SIZE
CONTEXT = b"barrel_p2p: this node changes its Ed25519 key, version 1\x00"
MAX_LINKS = 16  # in a chain; to allow a change each month of the lifetime
_DAY_MS = 24 * 3_600_000
LIFETIME_MS = 365 * _DAY_MS  # a peer may be away for this long; chosen as the lifetime of a certificate
MAX_AHEAD_MS = _DAY_MS  # the signer's clock may have been ahead of ours by this; generous

Sign = Callable[[bytes], bytes]


class Endorsement(Struct, frozen=True):
    """One link of a chain: ``new`` replaces ``old``. ``time`` is in ms since 1970."""

    old: bytes
    new: bytes
    time: int
    by_old: bytes
    by_new: bytes

    def encode(self) -> bytes:
        return self.old + self.new + self.time.to_bytes(8, "big") + self.by_old + self.by_new

    @classmethod
    def decode(cls, data: bytes) -> Endorsement:
        """Read ``LINK_SIZE`` bytes, without a check of the signatures."""
        if len(data) != LINK_SIZE:
            raise ValueError(f"an endorsement has {LINK_SIZE} bytes, not {len(data)}")
        return cls(data[:32], data[32:64], int.from_bytes(data[64:72], "big"), data[72:136], data[136:])

    def is_signed_for(self, name: Atom) -> bool:
        """Return whether both keys signed this link for the node ``name``."""
        text = endorsed_text(name, self.old, self.new, self.time)
        return is_signed(self.old, self.by_old, text) and is_signed(self.new, self.by_new, text)


Chain = tuple[Endorsement, ...]


class Broken(Struct, frozen=True):
    """A chain that doesn't lead from the pinned key to the presented key. ``why`` is for the log."""

    why: str


def endorse(name: Atom, *, old: bytes, new: bytes, time: int, sign_old: Sign, sign_new: Sign) -> Endorsement:
    """Make the link with which the node ``name`` changes its public key from ``old`` to ``new``."""
    text = endorsed_text(name, old, new, time)
    return Endorsement(old, new, time, sign_old(text), sign_new(text))


def endorsed_text(name: Atom, old: bytes, new: bytes, time: int) -> bytes:
    """Return the text that both keys sign."""
    raw = name.encode("utf-8")
    return CONTEXT + len(raw).to_bytes(2, "big") + raw + old + new + time.to_bytes(8, "big")


def follow(
    chain: Sequence[Endorsement], name: Atom, *, pinned: bytes, presented: bytes, wall_ms: int
) -> Chain | Broken:
    """Return the verified links that lead from the pinned key to the presented key, or why there are none.

    A chain that doesn't contain the pinned key costs no verification, and the first fault ends it. So a stranger can't
    cause much work.
    """
    if len(chain) > MAX_LINKS:
        return Broken(f"it has {len(chain)} links, but at most {MAX_LINKS} are allowed")
    starts = [number for number, link in enumerate(chain) if link.old == pinned]
    if not starts:
        return Broken("it does not contain the pinned key")
    way: list[Endorsement] = []
    at = pinned
    for link in chain[starts[0] :]:
        if link.old != at:
            return Broken("its links don't fit together")
        if wall_ms - link.time > LIFETIME_MS:
            days, allowed = (wall_ms - link.time) // _DAY_MS, LIFETIME_MS // _DAY_MS
            return Broken(f"it is {days} days old, but at most {allowed} are allowed")
        if link.time - wall_ms > MAX_AHEAD_MS:
            return Broken(f"its time is {(link.time - wall_ms) / 3_600_000:.0f} hours ahead of our clock")
        if not link.is_signed_for(name):
            return Broken(f"a signature is wrong, or was made for another name than {name}")
        way.append(link)
        at = link.new
        if at == presented:
            return tuple(way)
    return Broken("it does not lead to the presented key")


def encode_chain(chain: Sequence[Endorsement]) -> bytes:
    return b"".join(link.encode() for link in chain)


def decode_chain(data: bytes) -> Chain:
    """Read a chain of at most ``MAX_LINKS`` links. Raises ValueError for other bytes."""
    if len(data) % LINK_SIZE or len(data) > MAX_LINKS * LINK_SIZE:
        raise ValueError(f"{len(data)} bytes are not a chain of at most {MAX_LINKS} links of {LINK_SIZE} bytes")
    return tuple(Endorsement.decode(data[at : at + LINK_SIZE]) for at in range(0, len(data), LINK_SIZE))


def is_signed(key: bytes, signature: bytes, text: bytes) -> bool:
    """Return whether ``signature`` is the signature of ``text`` by the owner of ``key``."""
    try:
        Ed25519PublicKey.from_public_bytes(key).verify(signature, text)
    except (InvalidSignature, ValueError):
        return False
    return True
