"""Votes as time passes: a leader keeps its quorum, hears in time when it has lost it, and is replaced soon."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from itertools import pairwise
from random import Random
from typing import Any

import pytest

from barrel_p2p.cluster.election import votes
from barrel_p2p.cluster.election.votes import (
    ATTEMPT_S,
    MAX_ATTEMPTS,
    MAX_RAISES,
    PAUSE_S,
    RETURN_S,
    SHORT_LEASE_S,
    VACANT_S,
    CandidacyStarted,
    Heard,
    LeaderLost,
    Lost,
    Reserve,
    Reserved,
    Resigned,
    SendTo,
    Votes,
    Won,
)
from barrel_p2p.cluster.majority_lease import CLOCK_DRIFT_FACTOR, RENEWALS
from barrel_p2p.replication.hlc import Clock, pack
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from barrel_p2p.term.types import Atom, Pid
from harness.names import NAMES

NODES = A, B, C, D, E = [Atom(f"{name}@h") for name in ("alice", "bob", "carol", "dave", "erin")]
REPORT, CART = NAMES["words"], NAMES["pair"]
VOTERS = {REPORT: NODES, CART: NODES[::-1]}
WALL_MS = 1_795_337_344_000
LEASE = 10.0


def pid(node: Atom, number: int = 1) -> Pid:
    return Pid(node, number, 0, 1)


class Network:
    """Five nodes that may all vote. Messages take no time, and those from or to ``cut`` nodes are lost."""

    def __init__(self) -> None:
        self.now = 100.0
        self.voters = defaultdict(lambda: NODES, VOTERS)
        self.nodes = {node: self.new_votes(node, now=0.0) for node in NODES}
        self.cut: set[Atom] = set()
        self.timers: dict[tuple[Atom, Any], float] = {}
        self.news: list[tuple[float, Atom, Won | Lost]] = []
        self.sent: list[tuple[float, Atom, Atom, str]] = []

    def new_votes(self, node: Atom, now: float) -> Votes:
        return Votes(
            node,
            lease_s=LEASE,
            clock=Clock(),
            voters=self.voters.__getitem__,
            rng=Random(node),
            now=now,
            partition=lambda name: name,
        )

    def tell(self, node: Atom, event: Any) -> None:
        events = deque([(node, event)])
        while events:
            node, event = events.popleft()
            for action in self.nodes[node].handle(event, now=self.now, wall_ms=WALL_MS + int(self.now * 1000)):
                match action:
                    case SendTo(peer, message):
                        self.sent.append((self.now, node, peer, message[0]))
                        if not self.cut & {node, peer}:
                            events.append((peer, Heard(node, message)))
                    case Reserve(token):
                        events.appendleft((node, Reserved(0, token)))
                    case StartTimer(timer, at):
                        assert at >= self.now
                        self.timers[node, timer] = at
                    case StopTimer(timer):
                        self.timers.pop((node, timer), None)
                    case _:
                        assert isinstance(action, (Won, Lost))
                        self.news.append((self.now, node, action))

    def stand(self, node: Atom, name: Any = REPORT, quorum: int = 3) -> None:
        self.tell(node, CandidacyStarted(name, pid(node), quorum))

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        for _ in range(10_000):
            if min(self.timers.values(), default=end + 1) > end:
                self.now = end
                return
            (node, timer), self.now = min(self.timers.items(), key=lambda item: item[1])
            del self.timers[node, timer]
            self.tell(node, TimerFired(timer))
        raise AssertionError("time stands still")

    def story(self) -> list[tuple[Atom, type, Any]]:
        return [(node, type(action), action.name) for _, node, action in self.news]

    def asked(self, node: Atom) -> list[float]:
        """When a node has asked for votes."""
        return sorted({at for at, sender, _, kind in self.sent if sender == node and kind in ("ask", "renew")})

    def count_renewal(self) -> Counter[tuple[Atom, str]]:
        """The messages of the next renewal, by receiver and kind."""
        self.sent.clear()
        self.run(LEASE / RENEWALS)
        return Counter((peer, kind) for _, _, peer, kind in self.sent)


@pytest.fixture
def network() -> Network:
    return Network()


@pytest.mark.slow
def test_a_leader_keeps_each_of_its_elections_and_its_token(network: Network) -> None:
    for node in (A, B):
        network.stand(node, REPORT)
        network.stand(node, CART)
    network.run(10 * LEASE)
    assert network.story() == [(A, Won, REPORT), (A, Won, CART)]
    assert [network.nodes[A].fence(name, network.now) for name in VOTERS] == [won.fence for *_, won in network.news]


def test_the_leaders_of_a_node_share_one_timer_and_one_renewal_for_each_voter(network: Network) -> None:
    for name in range(10):
        network.stand(A, name)
        network.run(0.1)
    network.run(LEASE)
    assert network.count_renewal() == {(A, "renewed"): 4} | {(voter, "renew"): 1 for voter in (B, C, D, E)}
    assert len(network.timers) == 1
    assert all(network.nodes[A].fence(name, network.now) for name in range(10))


def test_a_renewal_names_a_bounded_number_of_leaders(network: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(votes, "MAX_RENEWED", 2)
    for name in range(5):
        network.stand(A, name)
    assert network.count_renewal()[B, "renew"] == 3
    for name in (0, 1, 2):
        network.tell(A, Resigned(name))
    assert network.count_renewal()[B, "renew"] == 2


def test_a_leader_outlasts_the_restart_of_each_voter_in_turn(network: Network) -> None:
    network.voters[REPORT] = [A, B, C]
    network.stand(A, quorum=2)
    for voter in (B, C):
        network.nodes[voter] = network.new_votes(voter, network.now)
        network.run(1.5 * LEASE)
    assert network.count_renewal() == {(B, "renew"): 1, (C, "renew"): 1, (A, "renewed"): 2}
    assert network.story() == [(A, Won, REPORT)]


def test_a_vote_whose_return_is_lost_ends_although_its_node_renews_others(network: Network) -> None:
    network.stand(A, REPORT)
    network.stand(A, CART)
    network.stand(B, REPORT)
    network.cut = {A}
    network.tell(A, Resigned(REPORT))
    network.cut = set()
    network.run(LEASE + PAUSE_S)
    assert network.story()[2:] == [(A, Lost, REPORT), (B, Won, REPORT)]


@pytest.mark.parametrize(("leases_ago", "gets_vote_back"), [(0.5, True), (1.5, False)])
def test_a_leader_returns_only_the_votes_that_have_not_expired(
    network: Network, leases_ago: float, gets_vote_back: bool
) -> None:
    network.stand(A)
    network.voters[REPORT] = [A, B, C, D]
    network.run(leases_ago * LEASE)
    network.tell(A, Resigned(REPORT))
    freed = {voter for _, _, voter, kind in network.sent if kind == "free"}
    assert freed == ({B, C, D, E} if gets_vote_back else {B, C, D})


def test_a_leader_outlasts_the_loss_of_some_renewals(network: Network) -> None:
    network.stand(A)
    network.cut = {A}
    network.run((RENEWALS - 1.5) * LEASE / RENEWALS)
    network.cut = set()
    network.run(2 * LEASE)
    assert network.story() == [(A, Won, REPORT)]


def test_a_leader_that_is_cut_off_is_told_before_the_next_one_leads(network: Network) -> None:
    network.stand(A)
    network.stand(B)
    network.run(LEASE + 0.5)
    renewed = network.asked(A)[-1]
    network.cut = {A}
    network.run(3 * LEASE)
    assert network.story() == [(A, Won, REPORT), (A, Lost, REPORT), (B, Won, REPORT)]
    _, lost_at, won_at = (at for at, *_ in network.news)
    assert lost_at == pytest.approx(renewed + CLOCK_DRIFT_FACTOR * LEASE)
    assert renewed + LEASE <= won_at <= renewed + LEASE + PAUSE_S
    assert network.nodes[A].fence(REPORT, network.now) is None


def test_a_leader_that_lost_its_quorum_leads_again_with_a_greater_token(network: Network) -> None:
    network.stand(A)
    network.cut = {A}
    network.run(2 * LEASE)
    network.cut = set()
    network.run(ATTEMPT_S + PAUSE_S)
    assert network.story() == [(A, Won, REPORT), (A, Lost, REPORT), (A, Won, REPORT)]
    assert network.news[2][2].fence > network.news[0][2].fence


def test_after_a_resignation_the_next_candidate_does_not_wait_for_the_lease(network: Network) -> None:
    network.stand(A)
    network.stand(A, CART)
    network.stand(B)
    network.cut = {D, E}  # so the next leader needs the vote of the former one
    network.tell(A, Resigned(REPORT))
    network.tell(B, LeaderLost(REPORT))
    network.run(VACANT_S)
    assert network.story()[2:] == [(A, Lost, REPORT), (B, Won, REPORT)]
    assert network.nodes[A].fence(CART, network.now) is not None


def voters_asked_by(network: Network, node: Atom, since: float) -> set[Atom]:
    return {peer for at, sender, peer, kind in network.sent if (sender, kind) == (node, "ask") and at >= since}


def test_a_scout_waits_a_moment_for_the_first_voter_to_get_its_vote_back(network: Network) -> None:
    """A rival that asks a little later gets that vote. If this scout had gone on, the two would split the votes."""
    network.stand(A)
    network.stand(E)
    network.run(0.001)
    network.cut = {B}
    network.tell(A, Resigned(REPORT))
    network.cut = set()
    resigned_at = network.now
    network.tell(E, LeaderLost(REPORT, A))
    network.run(0.99 * RETURN_S)
    assert voters_asked_by(network, E, resigned_at) == {B}
    network.run(VACANT_S + 0.01 * RETURN_S)
    assert network.story()[-1] == (E, Won, REPORT)


def test_a_scout_skips_a_restarted_voter_at_once(network: Network) -> None:
    network.stand(A)
    network.nodes[B] = network.new_votes(B, network.now)
    network.stand(B)
    network.tell(A, Resigned(REPORT))
    network.tell(B, LeaderLost(REPORT, A))
    network.run(0)
    assert network.story()[-1] == (B, Won, REPORT)


@pytest.mark.parametrize("asks_already", [False, True])
def test_the_news_of_a_resignation_may_overtake_the_return_of_the_votes(asks_already: bool, network: Network) -> None:
    network.stand(A)
    network.cut = {B} if asks_already else set()  # its questions stay open
    network.stand(B)
    network.tell(B, LeaderLost(REPORT))
    network.cut = set()
    network.run(ATTEMPT_S + VACANT_S if asks_already else VACANT_S)  # the voters still hold on to the leader
    network.tell(A, Resigned(REPORT))
    network.run(VACANT_S)
    assert network.story()[1:] == [(A, Lost, REPORT), (B, Won, REPORT)]


@pytest.mark.parametrize("state", ["leads", "waits", "asks"])
def test_a_candidate_that_has_resigned_leaves_no_timer(state: str, network: Network) -> None:
    if state == "waits":
        network.stand(B)
    network.cut = {A} if state == "asks" else set()
    network.stand(A)
    network.tell(A, Resigned(REPORT))
    for event in (Resigned(REPORT), LeaderLost(REPORT)):
        network.tell(A, event)
    assert A not in {node for node, _ in network.timers}


def test_a_leader_ignores_the_rumour_of_its_own_end(network: Network) -> None:
    network.stand(A)
    network.tell(A, LeaderLost(REPORT))
    network.run(LEASE)
    assert network.story() == [(A, Won, REPORT)]
    assert network.nodes[A].fence(REPORT, network.now) == network.news[0][2].fence


def test_a_candidate_does_not_wait_for_the_lease_of_a_rival_that_has_returned_its_votes(network: Network) -> None:
    network.stand(A)
    network.stand(B)
    network.tell(A, Resigned(REPORT))
    network.run(PAUSE_S)
    assert network.story()[-1] == (B, Won, REPORT)


def test_a_candidate_without_answers_tries_again_soon(network: Network) -> None:
    network.cut = {A}
    network.stand(A)
    network.run(15 * LEASE)
    times = network.asked(A)
    assert max(later - earlier for earlier, later in pairwise(times)) < ATTEMPT_S + PAUSE_S
    ends = sorted({at for at, *_, kind in network.sent if kind == "free"})
    pauses = [min(at for at in times if at > end) - end for end in ends[:-1]]
    assert 0 < min(pauses) < PAUSE_S / 2 < max(pauses) < PAUSE_S, "random, so that rivals don't ask together"


def test_a_candidate_does_not_wait_for_a_restarted_voter_that_it_does_not_need(network: Network) -> None:
    network.nodes[B] = network.new_votes(B, network.now)
    network.cut = {C, D, E}
    network.stand(A)
    network.run(ATTEMPT_S)
    network.cut = set()
    network.run(PAUSE_S)
    assert network.story() == [(A, Won, REPORT)]


def test_a_new_node_does_not_wait_for_its_own_vote_while_it_learns_of_other_voters(network: Network) -> None:
    network.nodes[A] = network.new_votes(A, network.now)
    network.voters[REPORT] = [A]
    network.stand(A)
    network.voters[REPORT] = NODES
    network.run(PAUSE_S)
    assert network.story() == [(A, Won, REPORT)]


def test_a_candidate_wins_as_soon_as_a_quorum_is_free(network: Network) -> None:
    for voter, age in zip(NODES[1:], (5.0, 5.0, 0.0, 0.0), strict=True):
        network.nodes[voter] = network.new_votes(voter, network.now - age)
    network.stand(A)
    network.run(LEASE - 5.0 + PAUSE_S)
    assert network.story() == [(A, Won, REPORT)]


@pytest.mark.parametrize(("voters", "blocked_s"), [(NODES, LEASE), ([A, B], SHORT_LEASE_S)])
def test_only_a_candidate_that_lacks_answers_asks_for_a_full_lease(voters, blocked_s, network: Network) -> None:
    network.voters[REPORT] = voters
    network.cut = {C, D, E}
    network.stand(A)
    network.run(ATTEMPT_S + PAUSE_S)
    question = (Atom("ask"), REPORT, pid(C), 1, 1000, 0)
    [refusal] = network.nodes[B].handle(Heard(C, question), now=network.asked(A)[-1], wall_ms=WALL_MS)
    assert refusal.message[4] == blocked_s * 1000


def test_a_refusal_ends_the_extended_attempt_of_a_candidate(network: Network) -> None:
    network.cut = {C, D, E}
    network.stand(A)
    network.run(ATTEMPT_S + PAUSE_S)
    network.nodes[B] = network.new_votes(B, network.now)
    network.sent.clear()
    network.run(2 * ATTEMPT_S)
    assert "free" in [kind for *_, kind in network.sent]


@pytest.mark.slow
def test_a_node_runs_a_bounded_number_of_attempts_and_the_others_follow_in_order(network: Network) -> None:
    names = list(range(2 * MAX_ATTEMPTS + 2))
    network.cut = {A}
    for name in names:
        network.stand(A, name)
    assert len(network.sent) == 4 * MAX_ATTEMPTS
    network.tell(A, LeaderLost(names[-2]))
    network.tell(A, Resigned(names.pop()))
    network.cut = set()
    network.run(ATTEMPT_S + PAUSE_S)
    winners = [name for *_, name in network.story()]
    assert sorted(winners) == names
    assert [name for name in winners if name >= MAX_ATTEMPTS] == names[MAX_ATTEMPTS:]


def test_a_candidate_that_dies_in_its_attempt_holds_the_others_up_for_a_short_lease(network: Network) -> None:
    network.cut = {C, D, E}
    network.stand(A)
    network.cut = {A, E}
    network.stand(C)
    network.run(SHORT_LEASE_S + ATTEMPT_S + PAUSE_S)
    assert network.story() == [(C, Won, REPORT)]


def test_a_minority_that_is_busy_stops_nobody(network: Network) -> None:
    network.cut = {C, D, E}
    network.stand(A)
    network.cut = set()
    network.stand(E)
    assert network.story() == [(E, Won, REPORT)]


def test_only_the_first_voters_of_a_name_are_asked() -> None:
    """Else two quorums of a cluster that has grown need not share a voter."""
    for name, others in ((REPORT, {A, B}), (CART, {D, E})):
        network = Network()
        network.stand(C, name, quorum=2)
        assert {peer for _, sender, peer, _ in network.sent if sender == C} == others


def test_the_votes_for_a_former_process_do_not_elect_the_next_one(network: Network) -> None:
    network.cut = {A}
    network.stand(A)
    for number in range(5):
        for voter in (B, C):
            network.tell(A, Heard(voter, (Atom("vote"), REPORT, pid(A, 2), number, 2000, 0)))
            network.tell(A, Heard(voter, (Atom("vote"), CART, pid(A), number, 2000, 0)))
    assert network.story() == []


def test_a_candidate_that_gave_up_raising_its_token_tries_again(network: Network) -> None:
    network.cut = {A}
    network.stand(A)
    for number in range(1, MAX_RAISES + 2):
        former = pack(WALL_MS + int(network.now * 1000) + number)
        network.tell(A, Heard(B, (Atom("vote"), REPORT, pid(A), number, 2000, former)))
    assert network.sent[-1][3] == "free"
    network.cut = set()
    network.run(PAUSE_S)
    assert network.story() == [(A, Won, REPORT)] and network.news[0][2].fence > former


def test_a_leader_hears_of_its_end_although_a_timer_has_fired_early(network: Network) -> None:
    network.stand(A)
    network.cut = {A}
    network.run(0.7 * LEASE)  # Only an end that is near has a timer.
    node, last = max(network.timers, key=network.timers.__getitem__)
    end = network.timers.pop((node, last))
    network.tell(A, TimerFired(last))
    network.run(LEASE)
    assert network.news[1:] == [(end, A, Lost(REPORT))]
