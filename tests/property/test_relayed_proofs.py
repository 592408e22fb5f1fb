"""A signature proves one role, between two names and keys, in one exchange.

A relay runs some exchanges of upgraded nodes at once. It gives each the frames of the others, in any order and with any
changes that need no private key. Mostly all exchanges have one channel binding, so TLS is no help.
"""

from collections import Counter
from dataclasses import dataclass, field
from random import Random

import pytest
from msgspec.structs import replace

from barrel_p2p.auth import exchange, wire
from barrel_p2p.auth.exchange import Authenticated
from barrel_p2p.auth.roles import AuthAcceptor, AuthDialer
from barrel_p2p.auth.wire import MARK, Challenge, Endorse, Fail, Hello, Ok, Response, Role, decode, encode
from barrel_p2p.term.types import Atom
from harness.auth.chains import K, changed
from harness.distribution.pairs import ALICE, BINDING, BOB, WALL, config, events_of, pinned
from harness.samples import seeds

pytestmark = pytest.mark.slow

CAROL = Atom("carol@127.0.0.1")
PINS = {ALICE: K[0], BOB: K[1], CAROL: K[2]}
#: Bob has changed his key since it was pinned, so he needs his endorsement.
NODES = {ALICE: config(ALICE, K[0]), BOB: changed(BOB, K[1], K[3]), CAROL: config(CAROL, K[2])}
STORIES = 2000


@dataclass(eq=False)
class Side:
    """One end of an exchange, with what it was given and what it has said."""

    name: Atom
    role: Role
    binding: bytes
    machine: AuthDialer | AuthAcceptor
    given: dict = field(default_factory=dict)  # the latest frame of each type
    said: list = field(default_factory=list)
    outcome: object = None

    def give(self, *frames):
        for frame in frames:
            self.given[type(frame)] = frame
        self.machine.receive_data(b"".join(map(encode, frames)), now=0.0, wall_ms=WALL)
        data = self.machine.data_to_send()
        while data:
            end = 2 + int.from_bytes(data[:2], "big")
            self.said.append(decode(data[2:end]))
            data = data[end:]
        if events := events_of(self.machine):
            [self.outcome] = events

    def all_said(self, kind):
        return [frame for frame in self.said if isinstance(frame, kind)]


def new_side(rng):
    name, peer = rng.sample(list(NODES), 2) if rng.random() < 0.3 else rng.sample([ALICE, BOB], 2)
    binding = BINDING if rng.random() < 0.9 else rng.randbytes(32)
    common = {"binding": binding, "nonce": rng.randbytes(32), "now": 0.0, "check_pin": pinned(PINS)}
    if rng.random() < 0.5:
        side = Side(name, Role.ACCEPTOR, binding, AuthAcceptor(NODES[name], **common))
    else:
        side = Side(
            name, Role.DIALER, binding, AuthDialer(NODES[name], peer=peer, version=rng.choice([2, 3]), **common)
        )
    side.give()
    return side


def next_frames(rng, side, sides):
    """Something that the side may take next. Nothing if no exchange has said such a thing yet."""

    def overheard(kind):
        frames = [frame for other in sides for frame in other.all_said(kind)]
        return rng.sample(frames, min(1, len(frames)))

    match side.machine._state.name:
        case "WAIT_HELLO" | "WAIT_CHALLENGE" if NODES[side.name].chain and rng.random() < 0.1:
            return [Fail("key_mismatch")]
        case "WAIT_HELLO":
            name = side.machine.peer or rng.choice([other.name for other in sides])
            return [Hello(name, NODES[name].public_key, rng.choice([2, 3]))]
        case "WAIT_ENDORSEMENT":
            return [Endorse(0, *NODES[BOB].chain)]  # An endorsement is no secret.
        case "WAIT_CHALLENGE":
            return [bent(rng, challenge) for challenge in overheard(Challenge)]
        case "WAIT_RESPONSE":
            return overheard(Response)
    return [Ok()]


def bent(rng, challenge):
    unmarked = bytes(len(MARK)) + challenge.nonce[len(MARK) :]
    nonce = rng.choices([challenge.nonce, unmarked, rng.randbytes(32), MARK + rng.randbytes(24)], [6, 2, 1, 1])[0]
    return replace(challenge, nonce=nonce)


def is_partner(side, other):
    """Whether the other side has signed this very exchange, in the opposite role."""
    return (
        side.given[Response] in other.said
        and other.role != side.role
        and (other.name, other.binding) == (side.outcome.peer, side.binding)
        and (other.given[Hello].name, other.given[Hello].public_key) == (side.name, NODES[side.name].public_key)
        and other.given[Challenge] in side.said
        and side.given[Challenge] in other.said
    )


def acceptances(seed):
    """Count how the sides of many stories have accepted their peers."""
    rng, counts = Random(seed), Counter()
    for _ in range(STORIES):
        sides = [new_side(rng) for _ in range(rng.choice([2, 2, 3]))]
        for _ in range(20):
            side = rng.choice(sides)
            if side.outcome is None:
                side.give(*next_frames(rng, side, sides))
        for side in sides:
            if isinstance(side.outcome, Authenticated):
                counts["rightly" if any(is_partner(side, other) for other in sides) else "wrongly"] += 1
                counts["endorsed"] += bool(side.outcome.endorsed)
                counts["after a HELLO of version 2"] += side.given[Hello].version == 2
                counts["with version 2"] += side.outcome.version == 2
    return counts


@pytest.mark.parametrize("seed", seeds(1, for_release=50))
def test_a_node_accepts_only_a_peer_that_has_signed_this_exchange_in_the_opposite_role(seed):
    counts = acceptances(seed)
    assert counts["wrongly"] == counts["with version 2"] == 0
    assert counts["rightly"] and counts["endorsed"] and counts["after a HELLO of version 2"]


def without_role(signer, dialer, acceptor, binding):
    return wire.signed_text(Role.DIALER, *sorted([dialer, acceptor], key=lambda party: party.name), binding)


#: With the first fault, a mark doesn't raise the version.
FAULTS = {"marks": ("VERSION", wire.OLD_VERSION), "roles": ("signed_text", without_role)}


@pytest.mark.parametrize("fault", FAULTS)
def test_the_relay_finds_a_planted_fault(monkeypatch, fault):
    monkeypatch.setattr(exchange, *FAULTS[fault])
    assert acceptances(seeds(1)[0])["wrongly"]
