"""Announcements in the handshake: of any release, cut anywhere, and hostile."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p.distribution.announcement import OURS, SILENT, Announcement, Feature
from barrel_p2p.distribution.connect import handshake_wire as wire
from barrel_p2p.distribution.connect.handshake import Connected, Framing, HandshakeAcceptor, HandshakeDialer
from barrel_p2p.distribution.flags import DEFAULT, OTP_27, Flags
from barrel_p2p.net.byte_machine import Failed
from harness.distribution.pairs import ALICE, BOB, HandshakePair, events_of, handshake_acceptor, handshake_dialer

ANNOUNCING = DEFAULT | Flags.ANNOUNCES
GOOD = {"release": "0.3.0rc1+build.7", "oldest": 2, "newest": 99, "features": ["barrel_p2p_votes", "fragments_v2"]}
READ = Announcement("0.3.0rc1+build.7", 2, 99, frozenset({"barrel_p2p_votes", "fragments_v2"}))

Machine = HandshakeDialer | HandshakeAcceptor
everywhere = pytest.mark.parametrize(
    ("role", "framing"), [(role, framing) for role in ("dialer", "acceptor") for framing in Framing]
)


def framed(framing: Framing, message: bytes) -> bytes:
    return message if framing is Framing.RAW else len(message).to_bytes(framing.value, "big") + message


def message(body: Any) -> bytes:
    raw = body if isinstance(body, bytes) else json.dumps(body).encode()
    return b"A" + len(raw).to_bytes(2, "big") + raw


def before_the_proof(role: str, framing: Framing, flags: int, cookie: bytes = b"lab") -> tuple[Machine, bytes]:
    """A machine that announces, and the proof that it waits for."""
    if role == "dialer":
        dialer = handshake_dialer(framing=framing, announcement=OURS)
        dialer.receive_data(framed(framing, b"sok") + framed(framing, wire.challenge(flags, 9, 4, BOB)), now=0)
        return dialer, framed(framing, wire.ack(wire.digest(cookie, 5)))
    acceptor = handshake_acceptor(framing=framing, announcement=OURS)
    acceptor.receive_data(framed(framing, wire.name(flags, 4, ALICE)), now=0)
    events_of(acceptor)
    acceptor.answer("ok", now=0)
    return acceptor, framed(framing, wire.answer(9, wire.digest(cookie, 0xFFFFFFFE)))


def outcome(role: str, framing: Framing, announcement: bytes, chunk: int = 1000) -> Any:
    machine, proof = before_the_proof(role, framing, ANNOUNCING)
    data = proof + framed(framing, announcement)
    for at in range(0, len(data), chunk):
        machine.receive_data(data[at : at + chunk], now=0)
    machine.tick(60)
    (event,) = events_of(machine)
    return event


def test_the_bytes_of_an_announcement() -> None:
    body = b'{"release":"0.3.0rc1+build.7","oldest":2,"newest":99,"features":["barrel_p2p_votes","fragments_v2"]}'
    assert wire.announcement(READ) == b"A\x00\x64" + body


def test_this_release_can_read_its_own_announcement_and_works_with_one_predecessor() -> None:
    sent = wire.announcement(OURS)
    assert wire.parse_announcement(sent) == (OURS, len(sent))
    assert OURS.features == set(Feature)
    assert all(name.startswith("barrel_p2p_") for name in OURS.features)
    assert OURS.oldest == OURS.newest - 1


@st.composite
def announcements(draw: st.DrawFn) -> Announcement:
    oldest = draw(st.integers(1, 4))
    release = draw(st.sampled_from(["0.2.0", "1.12.3.dev4+g88e6931", "2.0 of a fork"]))
    return Announcement(release, oldest, draw(st.integers(oldest, 5)), draw(st.frozensets(st.text(max_size=20))))


@pytest.mark.slow
@given(st.none() | announcements(), st.none() | announcements(), st.sampled_from(Framing), st.integers(1, 300))
def test_nodes_connect_exactly_if_they_share_a_version(
    alices: Announcement | None, bobs: Announcement | None, framing: Framing, chunk: int
) -> None:
    alice = handshake_dialer(framing=framing, announcement=alices)
    bob = handshake_acceptor(framing=framing, announcement=bobs)
    pair = HandshakePair(alice, bob, chunk=chunk).run()
    versions = [set(range(one.oldest, one.newest + 1)) for one in (alices or SILENT, bobs or SILENT)]
    for event, peer, ours, theirs in ((pair.alice_saw[-1], BOB, alices, bobs), (pair.bob_saw[-1], ALICE, bobs, alices)):
        if versions[0] & versions[1] or ours is None:
            assert isinstance(event, Connected) and event.announced == (theirs if ours else None)
        else:
            theirs = theirs or SILENT
            assert isinstance(event, Failed) and event.reason == "incompatible_release"
            assert ours.release in event.message and theirs.release in event.message
            verdict, older = ("old", peer) if theirs.newest < ours.newest else ("new", "this node")
            assert f"{peer} is too {verdict}" in event.message and f"Upgrade {older}" in event.message


@everywhere
@pytest.mark.parametrize("flags", [OTP_27, OTP_27 | Flags.ANNOUNCES], ids=["erlang", "later erlang"])
def test_other_nodes_get_no_announcement(role: str, framing: Framing, flags: Flags) -> None:
    machine, proof = before_the_proof(role, framing, flags)
    machine.receive_data(proof + message(GOOD), now=0)
    (event,) = events_of(machine)
    assert isinstance(event, Connected) and event.announced is None and machine.trailing_data == message(GOOD)
    tags = bytes(sent[framing.value] for sent in machine.data_to_send())
    assert tags == (b"Nr" if role == "dialer" else b"sNa")


@everywhere
def test_what_follows_an_announcement_is_handed_on(role: str, framing: Framing) -> None:
    machine, proof = before_the_proof(role, framing, ANNOUNCING)
    machine.receive_data(proof + framed(framing, message(GOOD)) + b"\0\0\0\0" + b"x" * 9000, now=0)
    assert events_of(machine)[0].announced == READ and machine.trailing_data == b"\0\0\0\0" + b"x" * 9000
    tags = bytes(sent[framing.value] for sent in machine.data_to_send())
    assert tags == (b"NrA" if role == "dialer" else b"sNaA")


@pytest.mark.parametrize("framing", Framing)
def test_a_dialer_without_the_cookie_learns_no_release(framing: Framing) -> None:
    machine, proof = before_the_proof("acceptor", framing, ANNOUNCING, cookie=b"guessed")
    machine.receive_data(proof + framed(framing, message(GOOD)), now=0)
    assert [event.reason for event in events_of(machine)] == ["bad_cookie"]
    assert OURS.release.encode() not in b"".join(machine.data_to_send())


@everywhere
def test_an_announcement_does_not_stand_for_the_proof(role: str, framing: Framing) -> None:
    machine, proof = before_the_proof(role, framing, ANNOUNCING)
    machine.receive_data(framed(framing, message(GOOD)) + proof, now=0)
    assert [event.reason for event in events_of(machine)] == ["unexpected_message"]


@everywhere
def test_a_peer_that_owes_its_announcement_runs_out_of_time(role: str, framing: Framing) -> None:
    event = outcome(role, framing, b"")
    assert event.reason == "timeout" and event.details == {"waiting_for": "announcement"}


@everywhere
def test_unknown_fields_are_skipped_up_to_the_bound(role: str, framing: Framing) -> None:
    later = {**GOOD, "limits": {"depth": [1, None]}, "motto": ""}
    room = wire.MAX_ANNOUNCEMENT - len(message(later))
    assert outcome(role, framing, message({**later, "motto": "m" * room})).announced == READ
    assert outcome(role, framing, message({**later, "motto": "m" * (room + 1)})).reason == "malformed"


HOSTILE = {
    "empty": b"",
    "no JSON": b"\x83h\x00",
    "no UTF-8": json.dumps(GOOD).encode().replace(b"votes", b"\xff\xfe"),
    "two values": json.dumps(GOOD).encode() + b"{}",
    "deep": b'{"x":' + b"[" * 4000,
    "a list": list(GOOD.values()),
    "no features": {key: GOOD[key] for key in ("release", "oldest", "newest")},
    "one feature as text": {**GOOD, "features": "barrel_p2p_votes"},
    "nested features": {**GOOD, "features": [["barrel_p2p_votes"]]},
    "a new line": {**GOOD, "release": "0.3.0\n"},
    "a terminal's escape": {**GOOD, "release": "\x1b[2J"},
    "a long release": {**GOOD, "release": "9" * 65},
    "no release": {**GOOD, "release": ""},
    "upside down": {**GOOD, "oldest": 3, "newest": 1},
    "negative": {**GOOD, "oldest": -1},
    "huge": {**GOOD, "newest": 10**2000},
    "a float": {**GOOD, "newest": 2.5},
    "a bool": {**GOOD, "oldest": True},
}


@everywhere
@pytest.mark.parametrize("body", HOSTILE.values(), ids=HOSTILE)
def test_an_invalid_announcement_is_refused(role: str, framing: Framing, body: Any) -> None:
    event = outcome(role, framing, message(body))
    assert event.reason == "malformed" and "announcement" in event.message
    assert event.message.isprintable() and len(event.message) < 300


JSON = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=10),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=6,
)
BENT = st.dictionaries(st.sampled_from([*GOOD, "other"]), JSON, max_size=2).map(lambda bent: message(GOOD | bent))


@pytest.mark.slow
@everywhere
@given(BENT | st.binary(max_size=60).map(message) | st.binary(max_size=60), st.integers(1, 200))
def test_no_announcement_makes_a_machine_raise(role: str, framing: Framing, data: bytes, chunk: int) -> None:
    event = outcome(role, framing, data, chunk)
    if isinstance(event, Connected):
        assert event.announced is not None and event.announced.release.isprintable()
        assert event.announced.oldest <= OURS.newest and OURS.oldest <= event.announced.newest


def test_a_close_that_overtakes_the_announcement_is_not_blamed_on_the_cookie() -> None:
    machine, _ = before_the_proof("dialer", Framing.RAW, ANNOUNCING)
    machine.connection_lost("incompatible_release")
    (event,) = events_of(machine)
    assert event.reason == "incompatible_release" and "cookie" not in event.message
