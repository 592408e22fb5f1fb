"""Votes: a node has one for each name, and nothing that is late, forged or forgotten gives it to two candidates."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest

from barrel_p2p.cluster.election import voter as voter_module
from barrel_p2p.cluster.election.tokens import MAX_AHEAD_MS
from barrel_p2p.cluster.election.vote_wire import MAX_RENEWED
from barrel_p2p.cluster.election.votes import (
    MAX_RAISES,
    CandidacyStarted,
    Heard,
    Lost,
    Reserve,
    Reserved,
    Resigned,
    SendTo,
    Votes,
    Won,
)
from barrel_p2p.replication.hlc import Clock, pack
from barrel_p2p.support.machine import TimerFired
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom, Pid
from harness.names import NAMES, every

A, B, C = Atom("a@h"), Atom("b@h"), Atom("c@h")
NOW = 1_795_337_344_000
DAY_MS = 86_400_000
LEASE = 10.0
CLIENT = Atom(f"client-{'5e' * 16}@h")


def node(name: Atom, nodes: list[Atom], now: float = -LEASE, *, has_reserved: bool = True) -> Votes:
    votes = Votes(name, lease_s=LEASE, clock=Clock(), voters=lambda _: nodes, rng=Random(1), now=now)
    if has_reserved:
        votes.handle(Reserved(0, pack(NOW + 10 * DAY_MS)), now=now, wall_ms=NOW)
    return votes


def pid(name: Atom, number: int = 1) -> Pid:
    return Pid(name, number, 0, 1)


def sent(votes: Votes, event: Any, now: float = 0.0, wall_ms: int = NOW) -> list[Any]:
    """The messages that an event brings about, as they come out of the wire."""
    actions = votes.handle(event, now=now, wall_ms=wall_ms)
    return [decode(encode(action.message)) for action in actions if isinstance(action, SendTo)]


def question(name: Any, asker: Atom, *, number: int = 1, lease_ms: int = 10_000, fence: int = pack(NOW)) -> Any:
    return (Atom("ask"), name, pid(asker), number, lease_ms, fence)


def vote_for(asked: Any, former: int = 0) -> Any:
    return (Atom("vote"), *asked[1:5], former)


def renewal_of(*fences: Any, number: int = 2, creation: int = 1, lease_ms: int = 10_000) -> Any:
    return (Atom("renew"), creation, number, lease_ms, list(fences))


@every(NAMES)
def test_a_vote_belongs_to_one_candidate_until_its_lease_ends_or_it_comes_back(name: Any) -> None:
    voter = node(C, [])
    assert sent(voter, Heard(A, question(name, A))) == [(Atom("vote"), name, pid(A), 1, 10_000, 0)]
    assert sent(voter, Heard(B, question(name, B)), 4.0) == [(Atom("busy"), name, pid(B), 1, 6000)]
    [(kind, *_, former)] = sent(voter, Heard(B, question(name, B)), 10.0)
    assert kind == "vote" and former == pack(NOW), "the token of the former candidate"
    free = (Atom("free"), name, pid(B), 1)
    sent(voter, Heard(B, question(name, B, number=2)), 10.0)
    sent(voter, Heard(B, free), 11.0)
    assert sent(voter, Heard(A, question(name, A)), 11.0)[0][0] == "busy", "a late notice takes back no later vote"
    sent(voter, Heard(B, (*free[:3], 2)), 11.0)
    assert sent(voter, Heard(A, question(name, A)), 11.0)[0][0] == "vote"


@every(NAMES)
def test_a_node_that_may_have_forgotten_its_vote_waits(name: Any) -> None:
    voter = node(C, [], now=0.0)
    assert sent(voter, Heard(A, question(name, A)), 3.0) == [(Atom("busy"), name, pid(A), 1, 7000)]
    assert sent(voter, Heard(A, question(name, A)), 10.0)[0][0] == "vote"


@every(NAMES)
def test_a_candidate_leads_with_a_quorum_and_a_token_above_all_former_ones(name: Any) -> None:
    candidate = node(A, [A, B, C])
    [first, _] = sent(candidate, CandidacyStarted(name, pid(A), 2))
    sent(candidate, Heard(Atom("stranger@h"), vote_for(first)))
    assert candidate.fence(name, 0.0) is None, "nobody asked for that vote"
    former = pack(NOW + 5000, 7)
    [again, _] = sent(candidate, Heard(B, vote_for(first, former)))
    assert again[5] > former and candidate.fence(name, 0.0) is None
    answer = vote_for(again, former)
    won = [action for action in candidate.handle(Heard(B, answer), now=0.1, wall_ms=NOW) if isinstance(action, Won)]
    assert won == [Won(name, pid(A), again[5])] and candidate.fence(name, 1.0) == again[5]
    assert candidate.fence(name, 2.0) is None, "it looks at the clock, also if no timer has fired"
    assert {message[0] for message in sent(candidate, Resigned(name), 1.0)} == {"free"}
    assert candidate.fence(name, 1.0) is None


@every(NAMES)
def test_a_voter_that_always_knows_a_greater_token_is_given_up(name: Any) -> None:
    candidate = node(A, [A, B, C])
    questions = sent(candidate, CandidacyStarted(name, pid(A), 2))
    for _ in range(MAX_RAISES):
        last = questions[0]
        questions = sent(candidate, Heard(B, (Atom("vote"), name, pid(A), last[3], 1000, last[5])))
        assert questions[0][0] == "ask"
    last = questions[0]
    questions = sent(candidate, Heard(B, (Atom("vote"), name, pid(A), last[3], 1000, last[5])))
    assert {message[0] for message in questions} == {"free"}


@every(NAMES)
def test_bad_messages_are_counted_and_harmless(name: Any) -> None:
    votes = node(A, [A, B])
    sent(votes, CandidacyStarted(name, pid(A), 2))
    good = question(name, B)
    for message in (
        None, 7, (), (1,), ("ask",), good[:-1], (*good, 1), (Atom("nonsense"), *good[1:]), (*good[:3], -1, 1, 1),
        (*good[:3], 1.0, 1, 1), (good[0], "x" * 5000, *good[2:]), question(name, C),
        (*good[:5], pack(NOW + 2 * MAX_AHEAD_MS)), (Atom("vote"), name, pid(B), 1, 1, 1),
        (Atom("free"), name, pid(C), 1),
        (Atom("vote"), name, pid(A), 1, 1, pack(NOW + 2 * MAX_AHEAD_MS)), (Atom("free"), [], pid(C), 1),
    ):  # fmt: skip
        assert sent(votes, Heard(B, message)) == []
    assert votes.refused == {"malformed": 13, "foreign_candidate": 3, "future": 1}
    for number in range(5):
        sent(votes, Heard(B, (Atom("busy"), name, pid(A), number, 1 << 4000)))
        sent(votes, Heard(B, (Atom("vote"), name, pid(A), number, 1 << 4000, 0)))
    assert sent(votes, Heard(B, question(name, B, lease_ms=1 << 4000)))[0][0] in ("vote", "busy")


def test_a_voter_remembers_a_bounded_number_of_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(voter_module, "MAX_BALLOTS", 2)
    voter = node(C, [])

    def answer(name: str, asker: Atom, now: float) -> Any:
        return sent(voter, Heard(asker, question(name, asker)), now)[0][0]

    assert [answer(name, A, 0.0) for name in ("billing", "reports", "backups")] == ["vote", "vote", "busy"]
    assert answer("billing", A, LEASE - 1) == "vote"
    assert answer("backups", A, LEASE + 1) == "vote", "a vote that has ended takes no room"
    assert answer("billing", B, LEASE + 1) == "busy", "a vote that holds is never forgotten"


def test_a_voter_tells_the_greatest_token_of_all_former_leaders() -> None:
    voter = node(C, [])
    asks = [(A, pack(NOW, 9)), (A, pack(NOW, 2)), (B, pack(NOW, 5)), (A, pack(NOW, 1))]
    answers = [
        sent(voter, Heard(asker, question("billing", asker, fence=fence)), turn * LEASE)[0]
        for turn, (asker, fence) in enumerate(asks)
    ]
    assert [answer[5] for answer in answers] == [0, 0, pack(NOW, 9), pack(NOW, 9)]


def test_only_its_holder_returns_a_vote_and_a_late_question_does_not_shorten_it() -> None:
    voter = node(C, [])
    [vote] = sent(voter, Heard(A, question("billing", A, number=2, lease_ms=60_000)))
    assert vote[4] == LEASE * 1000, "no longer than a restarted voter waits"
    sent(voter, Heard(A, question("billing", A, number=1, lease_ms=2000)))
    sent(voter, Heard(A, (Atom("free"), "billing", pid(A), 1)))
    sent(voter, Heard(B, (Atom("free"), "billing", pid(B), 2)))
    sent(voter, Heard(B, (Atom("free"), "never voted for", pid(B), 2)))
    assert sent(voter, Heard(B, question("billing", B)), LEASE - 0.5) == [(Atom("busy"), "billing", pid(B), 1, 500)]


def test_a_leader_stops_counting_a_vote_that_has_gone_to_another_candidate() -> None:
    candidate = node(A, [A, B, C])
    [first, _] = sent(candidate, CandidacyStarted("billing", pid(A), 2))
    [renewal, _] = sent(candidate, Heard(B, vote_for(first)))
    sent(candidate, Heard(B, vote_for(renewal)))
    sent(candidate, Heard(B, vote_for(first)))
    assert candidate.fence("billing", LEASE / 2) is not None, "a repeated older answer shortens nothing"
    sent(candidate, Heard(B, (Atom("busy"), "billing", pid(A), renewal[3], 5000)))
    assert candidate.fence("billing", 1.0) is None


def test_an_old_vote_that_arrives_late_does_not_count_for_a_new_attempt() -> None:
    candidate = node(A, [A, B, C])
    [old, _] = sent(candidate, CandidacyStarted("billing", pid(A), 2))
    sent(candidate, Resigned("billing"))
    sent(candidate, CandidacyStarted("billing", pid(A), 2), 60.0)
    sent(candidate, Heard(B, vote_for(old)), 60.0)
    assert candidate.fence("billing", 60.0) is None


def test_a_voter_that_was_busy_at_first_gets_its_vote_back_too() -> None:
    candidate = node(A, [A, B, C])
    [first, _] = sent(candidate, CandidacyStarted("billing", pid(A), 2))
    sent(candidate, Heard(B, (Atom("busy"), "billing", pid(A), first[3], 100)))
    [renewal, _] = sent(candidate, Heard(C, vote_for(first)))
    sent(candidate, Heard(B, vote_for(renewal)))
    assert [message[0] for message in sent(candidate, Resigned("billing"))] == ["free", "free"]


def test_a_client_is_not_asked_and_its_vote_does_not_count() -> None:
    candidate = node(A, [CLIENT, A, B, C])
    actions = candidate.handle(CandidacyStarted("billing", pid(A), 2), now=0.0, wall_ms=NOW)
    questions = {action.peer: action.message for action in actions if isinstance(action, SendTo)}
    assert list(questions) == [B, C]
    sent(candidate, Heard(CLIENT, vote_for(questions[B])))
    assert candidate.fence("billing", 0.0) is None


def test_a_client_may_lead_but_has_no_vote() -> None:
    client = node(CLIENT, [CLIENT, A, B, C])
    asked, *_ = sent(client, CandidacyStarted("billing", pid(CLIENT), 2))
    sent(client, Heard(A, vote_for(asked)))
    assert client.fence("billing", 0.0) is None
    sent(client, Heard(B, vote_for(asked)))
    assert client.fence("billing", 0.0) == asked[5]


def test_a_voter_answers_when_its_disk_has_the_token_and_renews_without_the_disk() -> None:
    voter, floor = node(C, [], has_reserved=False), pack(NOW - 5)
    [reserve] = voter.handle(Heard(A, question("billing", A)), now=0.0, wall_ms=NOW)
    assert isinstance(reserve, Reserve) and reserve.token >= pack(NOW)
    assert sent(voter, Heard(A, question("reports", A))) == []
    sent(voter, Heard(A, (Atom("free"), "reports", pid(A), 1)))
    assert sent(voter, Reserved(floor, pack(NOW) - 1)) == []
    assert sent(voter, Reserved(floor, reserve.token)) == [vote_for(question("billing", A), floor)]
    renewal = question("billing", A, number=2)
    assert voter.handle(Heard(A, renewal), now=9.0, wall_ms=NOW + DAY_MS) == [SendTo(A, vote_for(renewal, floor))]


def test_tokens_that_are_ahead_of_the_clock_still_grow_for_the_same_process() -> None:
    candidate, former, tokens = node(A, [A, B, C]), pack(NOW + DAY_MS), []
    for _ in range(2):
        asked, _ = sent(candidate, CandidacyStarted("billing", pid(A), 2))
        while candidate.fence("billing", 0.0) is None:
            asked, _ = sent(candidate, Heard(B, vote_for(asked, former)))
        tokens.append(candidate.fence("billing", 0.0))
        sent(candidate, Resigned("billing"))
    assert former < tokens[0] < tokens[1]


def test_a_leader_that_was_frozen_past_its_lease_does_not_go_on_with_its_old_token() -> None:
    candidate = node(A, [B, C, A])
    asked, _ = sent(candidate, CandidacyStarted("billing", pid(A), 2))
    renewal, _ = sent(candidate, Heard(B, vote_for(asked)))
    late = Heard(B, vote_for(renewal, former=asked[5] + 1))
    assert Lost("billing") in candidate.handle(late, now=5.0, wall_ms=NOW)
    assert candidate.fence("billing", 5.0) is None


def test_a_leader_returns_the_vote_of_a_voter_that_has_refused_only_an_earlier_question() -> None:
    leader = node(A, [A, B, C])
    first, _ = sent(leader, CandidacyStarted("job", pid(A), 2))
    sent(leader, Heard(B, vote_for(first)))  # It wins, and asks both voters for a full lease.
    sent(leader, Heard(C, (Atom("busy"), *first[1:4], 100)))

    actions = leader.handle(Resigned("job"), now=0.5, wall_ms=NOW)

    assert [action.peer for action in actions if isinstance(action, SendTo)] == [B, C]


def test_a_voter_that_has_refused_the_last_question_gets_no_notice() -> None:
    leader = node(A, [A, B, C])
    first, _ = sent(leader, CandidacyStarted("job", pid(A), 2))
    last, _ = sent(leader, Heard(B, vote_for(first)))
    sent(leader, Heard(C, (Atom("busy"), *last[1:4], 100)))

    actions = leader.handle(Resigned("job"), now=0.5, wall_ms=NOW)

    assert [action.peer for action in actions if isinstance(action, SendTo)] == [B]


def test_a_renewal_extends_the_votes_that_it_names_for_at_most_a_lease() -> None:
    voter = node(C, [])
    for name, fence in (("billing", 5), ("reports", 6)):
        sent(voter, Heard(A, question(name, A, fence=fence)))
    assert sent(voter, Heard(A, renewal_of(5, 7, lease_ms=60_000)), 4.0) == [(Atom("renewed"), 1, 2, 10_000, [5], [7])]
    sent(voter, Heard(A, (Atom("free"), "billing", pid(A), 1)), 4.0)  # It is older than the renewal.
    assert sent(voter, Heard(B, question("billing", B)), LEASE) == [(Atom("busy"), "billing", pid(B), 1, 4000)]
    assert sent(voter, Heard(B, question("reports", B)), LEASE)[0][0] == "vote"


@pytest.mark.parametrize(
    ("meanwhile", "renewal"),
    [
        pytest.param([], Heard(B, renewal_of(5)), id="another node"),
        pytest.param([], Heard(A, renewal_of(5, creation=2)), id="another creation"),
        pytest.param([Heard(B, question("billing", B, fence=5))], Heard(A, renewal_of(5)), id="another holder"),
        pytest.param([Heard(A, question("billing", A, fence=6))], Heard(A, renewal_of(5)), id="another token"),
        pytest.param([Heard(A, (Atom("free"), "billing", pid(A), 3))], Heard(A, renewal_of(5)), id="returned"),
        pytest.param([Heard(B, question("reports", B))], Heard(A, renewal_of(5)), id="forgotten"),
    ],
)
def test_a_renewal_extends_no_other_vote(meanwhile: list[Heard], renewal: Heard, monkeypatch) -> None:
    monkeypatch.setattr(voter_module, "MAX_BALLOTS", 1)
    voter = node(C, [])
    sent(voter, Heard(A, question("billing", A, fence=5)))
    for event in meanwhile:
        sent(voter, event, LEASE)
    [(*_, renewed, unknown)] = sent(voter, renewal, LEASE)
    assert (renewed, unknown) == ([], [5])


def renewing_leader() -> tuple[Votes, Any]:
    """A leader whose lease ends at 9.5 s, and its renewal of 2 s."""
    leader = node(A, [A, B, C])
    first, _ = sent(leader, CandidacyStarted("billing", pid(A), 2))
    second, _ = sent(leader, Heard(B, vote_for(first)))
    sent(leader, Heard(B, vote_for(second)))
    renewal, _ = sent(leader, TimerFired(("renew", 0)), 2.0)
    return leader, renewal


def test_a_renewed_vote_counts_from_its_question_and_only_for_the_creation_that_asked() -> None:
    leader, (_, creation, number, lease_ms, fences) = renewing_leader()
    sent(leader, Heard(B, (Atom("renewed"), creation + 1, number, lease_ms, fences, [])), 5.0)
    sent(leader, Heard(B, (Atom("renewed"), creation, number + 1, lease_ms, fences, [])), 5.0)
    sent(leader, Heard(CLIENT, (Atom("renewed"), creation, number, lease_ms, fences, [])), 5.0)
    [again] = sent(leader, Heard(C, (Atom("renewed"), creation, number, lease_ms, [], fences)), 5.0)
    assert again == question("billing", A, number=number, fence=fences[0])
    assert leader.fence("billing", 9.5) is None
    sent(leader, Heard(B, (Atom("renewed"), creation, number, lease_ms, fences, [])), 5.0)
    assert [leader.fence("billing", now) for now in (11.4, 11.5)] == [fences[0], None]


def test_a_renewed_vote_that_arrives_after_the_lease_does_not_bring_its_leader_back() -> None:
    leader, renewal = renewing_leader()
    late = Heard(B, (Atom("renewed"), *renewal[1:], []))
    assert Lost("billing") in leader.handle(late, now=10.0, wall_ms=NOW)
    assert leader.fence("billing", 10.0) is None


def test_bad_renewals_are_counted_and_harmless() -> None:
    leader, good = renewing_leader()
    answer = (Atom("renewed"), *good[1:])
    bad = [good[:-1], (*good, []), answer, (*answer, None), (*good[:4], 5), renewal_of(5, number=-1), renewal_of([5])]
    for message in (*bad, renewal_of(5.0), renewal_of(*range(MAX_RENEWED + 1))):
        assert sent(leader, Heard(B, message), 2.0) == []
    assert leader.refused == {"malformed": 9}
    assert sent(leader, Heard(B, renewal_of(1 << 4000, lease_ms=1 << 4000)), 2.0)[0][3] == 10_000
    sent(leader, Heard(B, (*answer[:3], 1 << 4000, good[4], [])), 2.0)
    assert leader.fence("billing", 2.0 + LEASE) is None
