"""A host of entities survives whatever another member says."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from barrel_p2p.entities.hosting import events
from barrel_p2p.entities.hosting.machine import Host
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.routing.routes import Routes, Told
from barrel_p2p.entities.wire import FAILED, FOUND, GONE, OVERLOADED, STALLED, PeerLost, read
from barrel_p2p.support.machine import TimerFired
from barrel_p2p.term.types import Atom, Pid
from harness.term.terms import many_terms

pytestmark = pytest.mark.slow

ALICE, MALLORY = Atom("alice@sim"), Atom("mallory@sim")


def said(rng: Random, digest: int) -> list[tuple[Any, ...]]:
    """Messages as a host may send them."""
    number = rng.randrange(4)
    pid = Pid(MALLORY, rng.randrange(9), 0, 2)
    return [
        (Atom("view"), 2, digest, number, number, False, number, number, [1, "a"]),
        (Atom("view"), 2, digest, 1 << 70, 1 << 70, True, 1, 1, [number]),
        (Atom("find"), number, MALLORY),
        (Atom("find_all"), [number, "a"], [number, -1]),
        (OVERLOADED, [number], [1 << 70]),
        (STALLED, [("a reason", b"ab")], ""),
        (Atom("released"), number),
        (FOUND, number, pid),
        (FAILED, number, "a reason"),
        (GONE, number, pid),
        (Atom("forgotten"), number, pid),
        (Atom("bye"),),
    ]


def maybe_wrong(rng: Random, digest: int, noise: list[Any]) -> Any:
    message = rng.choice(said(rng, digest))
    if rng.random() < 0.4:  # one part is wrong
        place = rng.randrange(len(message))
        message = (*message[:place], rng.choice(noise), *message[place + 1 :])
    return rng.choice(noise) if rng.random() < 0.05 else message


def answer(host: Host, action: Any, rng: Random, now: float) -> list[Any]:
    """What the driver would tell the host."""
    match action:
        case events.Fetch(key):
            return host.handle(events.Fetched(key), now=now)
        case events.Start(key):
            return host.handle(events.Running(key, Pid(ALICE, rng.randrange(1 << 20), 0, 1)), now=now)
    return []


def test_a_host_survives_whatever_a_member_says() -> None:
    rng = Random(1)
    noise = many_terms(400, rng)
    for _ in range(30):
        quorum = rng.choice((None, 2))
        host = Host(ALICE, 1, quorum=quorum, lease_s=10.0, always=(1,))
        routes = Routes(ALICE, lambda _, part, avoid, host=host: host.views.owner(part, avoid))  # type: ignore[misc]
        now, malformed = 0.0, 0
        host.handle(events.Hosts({ALICE: 1, MALLORY: 2}), now=now)
        for _ in range(150):
            now += rng.random()
            message = maybe_wrong(rng, host.views.digest, noise)
            checked = read(message)
            malformed += checked is None
            if checked is not None and checked[0] in (FOUND, FAILED, GONE, OVERLOADED, STALLED):
                routes.handle(Told(MALLORY, "kind", checked), now=now)
            actions = host.handle(events.Heard(MALLORY, message), now=now)
            for _ in range(100):
                if not actions:
                    break
                actions += answer(host, actions.pop(), rng, now)
            host.handle(TimerFired("tick"), now=now)
        assert malformed > 10
        host.handle(PeerLost(MALLORY), now=now)
        host.handle(events.Hosts({ALICE: 1}), now=now)
        if quorum is None:
            looked_for = host.handle(events.Find(Key("new"), ALICE), now=now)
            assert any(isinstance(action, events.Fetch) for action in looked_for), "it still serves"
