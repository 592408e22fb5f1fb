"""A search for a service: whom a node asks, how long it waits, and what it answers."""

from __future__ import annotations

from itertools import count
from random import Random
from typing import Any

import pytest

from barrel_p2p.registry.search import (
    HOP_WAIT_S,
    MAX_NAME,
    MAX_SEARCHES,
    MAX_VISITED,
    RACE,
    TTL,
    WAIT_S,
    Abandoned,
    Answered,
    Ask,
    Found,
    PeerLost,
    Reply,
    Request,
    Requested,
    Search,
    SearchStarted,
    decode_answer,
    decode_request,
    encode_answer,
    encode_request,
)
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom, Pid, Reference
from harness.names import LABELS, every

HERE, ORIGIN, PEER = Atom("here@h"), Atom("origin@h"), Atom("peer@h")
NEIGHBOURS = [Atom(f"neighbour{number}@h") for number in range(RACE + 2)]
NAME = LABELS["path"]
WHERE = (PEER, Pid(PEER, 1, 0, 1))
REPLY_TO = (Pid(PEER, 2, 0, 1), Reference(PEER, 1, (1, 2, 3)))
NOW = 100.0


class Node:
    def __init__(self) -> None:
        self.search = Search(HERE, rng=Random(1), new_ref=count().__next__)
        self.timers: dict[Any, float] = {}

    def tell(self, event: Any) -> list[Any]:
        """The actions, but for those about timers."""
        actions = self.search.handle(event, now=NOW)
        for action in actions:
            if isinstance(action, StartTimer):
                self.timers[action.timer] = action.at
            elif isinstance(action, StopTimer):
                del self.timers[action.timer]
        return [action for action in actions if not isinstance(action, (StartTimer, StopTimer))]

    def asked(self, name: Any = NAME, ttl: int = 3, origin: Atom = ORIGIN, here: Any = None) -> list[Any]:
        request = Request(name, ttl, origin, (NEIGHBOURS[0],))
        return self.tell(Requested(PEER, request, REPLY_TO, here, [origin, PEER, *NEIGHBOURS[:2]]))

    def rests(self) -> bool:
        return not self.timers and not self.search.asks and self.search.serving == 0


def test_a_few_neighbours_are_asked_at_once_and_the_others_when_those_know_nothing() -> None:
    node = Node()
    asks = node.tell(SearchStarted("user", NAME, NEIGHBOURS))
    assert [ask.request for ask in asks] == [Request(NAME, 4, HERE, (HERE,))] * RACE
    for number in range(len(NEIGHBOURS) - 1):
        asks += node.tell(Answered(asks[number].ref, None))
    assert sorted(ask.peer for ask in asks) == NEIGHBOURS
    assert node.tell(Answered(asks[-1].ref, None)) == [Found("user", None)] and node.rests()


def test_the_first_answer_ends_the_search_for_all_who_wait_for_that_name() -> None:
    node = Node()
    first, second, *_ = node.tell(SearchStarted("one", NAME, NEIGHBOURS))
    [other] = node.tell(SearchStarted("stranger", "another name", [PEER]))
    assert (
        node.tell(SearchStarted("two", NAME, NEIGHBOURS))
        == []
        == node.tell(SearchStarted("three", NAME.encode(), NEIGHBOURS))
    )
    assert node.tell(Abandoned("two")) == []
    assert node.tell(Answered(first.ref, WHERE)) == [Found("one", WHERE), Found("three", WHERE)]
    assert node.tell(Answered(first.ref, WHERE)) == [] == node.tell(Answered(second.ref, WHERE)), "too late"
    assert node.tell(Abandoned("stranger")) == [] and node.rests()
    assert node.tell(Answered(other.ref, WHERE)) == []


def test_a_search_ends_when_its_time_is_over() -> None:
    node = Node()
    node.tell(SearchStarted("user", NAME, NEIGHBOURS))
    node.asked(ttl=3)
    (ours, ours_at), (theirs, theirs_at) = node.timers.items()
    assert (ours_at, theirs_at) == (NOW + WAIT_S, NOW + 2 * HOP_WAIT_S)
    assert node.tell(TimerFired(theirs)) == [Reply(REPLY_TO, "not_found")]
    assert node.tell(TimerFired(ours)) == [Found("user", None)] and node.rests()


def test_a_lost_neighbour_is_neither_awaited_nor_asked() -> None:
    node = Node()
    asks = node.tell(SearchStarted("user", NAME, NEIGHBOURS))
    lost, last = sorted(set(NEIGHBOURS) - {ask.peer for ask in asks})
    assert node.tell(PeerLost(lost)) == []
    assert [ask.peer for ask in node.tell(PeerLost(asks[0].peer))] == [last]
    assert [action for ask in asks[1:] for action in node.tell(PeerLost(ask.peer))] == []
    assert node.tell(PeerLost(last)) == [Found("user", None)]


@pytest.mark.parametrize(("ttl", "left"), [(2, 1), (1000, TTL - 1)])
def test_a_request_goes_on_to_nodes_that_it_has_not_visited(ttl: int, left: int) -> None:
    node = Node()
    [ask] = node.asked(ttl=ttl)
    assert ask == Ask(ask.ref, NEIGHBOURS[1], Request(NAME, left, ORIGIN, (HERE, NEIGHBOURS[0])))
    assert node.asked() == [Reply(REPLY_TO, "not_found")], "it has come on a second path"
    assert node.tell(Answered(ask.ref, WHERE)) == [Reply(REPLY_TO, WHERE)] and node.rests()


def test_a_request_is_answered_at_once_if_it_need_not_or_must_not_go_on() -> None:
    node = Node()
    assert node.asked(ttl=0, here=WHERE) == [Reply(REPLY_TO, WHERE)]
    assert node.asked(ttl=0) == [Reply(REPLY_TO, "ttl_expired")]
    assert node.asked(ttl=1) == node.asked(origin=HERE) == [Reply(REPLY_TO, "not_found")]
    assert node.rests()
    for number in range(MAX_SEARCHES):
        assert [type(action) for action in node.asked(f"service {number}")] == [Ask]
    assert len(node.timers) == MAX_SEARCHES
    assert node.asked("service 7") == [Reply(REPLY_TO, "not_found")], "it is on its way already"
    assert node.asked() == [Reply(REPLY_TO, "overloaded")]
    assert Reply(REPLY_TO, "not_found") in node.tell(PeerLost(NEIGHBOURS[1])) and node.rests()


@every(LABELS)
def test_requests_and_answers_pass_the_wire(name: Any) -> None:
    request = Request(name, 0, ORIGIN, (ORIGIN, HERE))
    term = decode(encode(encode_request(request, REPLY_TO)))
    assert term == ("$barrel_p2p_route", ("route_request", ("route_req", name, 0, ORIGIN, [ORIGIN, HERE]), REPLY_TO))
    assert decode_request(term, PEER) == (request, REPLY_TO)
    assert decode_answer(decode(encode(encode_answer(WHERE)))) == WHERE
    assert encode(encode_answer("not_found")) == encode((Atom("error"), Atom("not_found")))


def test_malformed_requests_and_answers_are_ignored() -> None:
    for request in (
        Request([7] * MAX_NAME, 1, ORIGIN, ()),
        Request("n" * (MAX_NAME + 1), 1, ORIGIN, ()),
        Request(NAME, -1, ORIGIN, ()),
        Request(NAME, 1.0, ORIGIN, ()),
        Request(NAME, 1, ORIGIN, ("no atom",)),
        Request(NAME, 1, ORIGIN, (HERE,) * (MAX_VISITED + 1)),
    ):
        assert decode_request(encode_request(request, REPLY_TO), PEER) is None
    tag, (kind, (record, *body), _) = good = encode_request(Request(NAME, 1, ORIGIN, ()), REPLY_TO)
    assert decode_request(good, ORIGIN) is None, "the answer would go to a third node"
    for first, second, third in ((HERE, kind, record), (tag, HERE, record), (tag, kind, HERE)):
        assert decode_request((first, (second, (third, *body), REPLY_TO)), PEER) is None
    for answer in (encode_answer("overloaded"), (Atom("lost"), *WHERE), (Atom("found"), PEER, 7)):
        assert decode_answer(answer) is None
