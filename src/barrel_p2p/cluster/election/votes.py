"""Votes for leaders with a quorum, so that never more than one of them leads.

Every node of this library has one vote for each name, unless it is a client. It gives the vote to one candidate at a
time, as a lease. A candidate leads while it holds as many votes as its quorum. Two candidates can't do so at once if
the quorum is more than half of the nodes.

The method is that of PaxosLease (Trencseni, Gazso, Reinhardt, arXiv:1209.4187, 2012), with random pauses in place of
its ballot numbers::

    {ask, Name, Pid, Number, LeaseMs, Fence}     vote for me, and remember my fence token
    {vote, Name, Pid, Number, LeaseMs, Former}   you have my vote, and this is the greatest token of former candidates
    {busy, Name, Pid, Number, LeftMs}            my vote belongs to another candidate for another LeftMs
    {free, Name, Pid, Number}                    I don't lead, so take your vote back

These rules make it safe:

- A vote ends sooner for the candidate than for the voter: see ``MajorityLease``.
- A voter forgets its votes when it restarts. So it doesn't vote until the longest lease that it granted has ended.
- A candidate leads only if its token exceeds the former tokens of all its voters. Two quorums share a voter, so tokens
  grow from leader to leader. A voter answers only when its disk has the token, so this holds across restarts.
- A leader whose lease has ended starts anew, even if votes arrive later. Another one may have led in between.
- ``free`` takes back only votes that were asked for before it. So a late message does no harm.

A candidate first asks for a short lease, and for a full one as soon as it leads. A failed attempt therefore doesn't
block the next one for long. A candidate that knows a leader asks nobody until ``LeaderLost``.

A short lease ends before a voter with a busy event loop answers. So if nobody has refused a failed attempt, the next
one is *patient*: it asks for a full lease, and waits that long unless a voter refuses. If the candidate dies during a
patient attempt, it blocks its rivals for a lease, as a leader would.

All candidates hear of a leader's end at once, and would split the votes. So they first *scout*: each asks only the
first voter, and the one that gets its vote asks the others. This only changes who is asked when, so safety doesn't rest
on it. If the first voter doesn't answer, all candidates ask all voters after ``ATTEMPT_S``.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable, Sequence
from math import ceil
from random import Random
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.cluster.election.candidates import is_name
from barrel_p2p.cluster.election.tokens import is_plausible
from barrel_p2p.cluster.majority_lease import RENEWALS, MajorityLease
from barrel_p2p.replication.hlc import Clock, pack, successor
from barrel_p2p.support.machine import StartTimer, StopTimer, TableMachine, TimerFired
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom, Pid

ATTEMPT_S: Final = 1.0  # for the answers of all voters; many round trips
SHORT_LEASE_S: Final = 2.0  # asked for by a candidate that doesn't lead yet
PAUSE_S: Final = 1.0  # at most, between two attempts; random, so that one candidate is the first
VACANT_S: Final = 0.2  # likewise, after a leader has resigned
HURRY_S: Final = 2.0  # for which that shorter pause holds: the leader's votes may come back after the news of its end
MAX_ATTEMPTS: Final = 100  # of a node at a time; with many more, votes would end in the queues of the voters
MAX_RAISES: Final = 8  # of the token in one attempt; two are enough among honest nodes
NEXT_ATTEMPTS_MS: Final = 4000  # whose tokens a voter reserves too; else a slow disk would be late for each of them
MAX_LEASE_MS: Final = 3_600_000  # an hour, as for the leases of nodes
MAX_BALLOTS: Final = 10_000  # names that a node votes for; then the votes that have ended are forgotten

ASK, VOTE, BUSY, FREE = Atom("ask"), Atom("vote"), Atom("busy"), Atom("free")

# --- events -----------------------------------------------------------------------------------------------------------


class CandidacyStarted(Struct, frozen=True):
    """A process of this node wants to lead, with at least ``quorum`` votes. ``confirms`` asks for ``Confirmed``."""

    name: object
    pid: Pid
    quorum: int
    confirms: bool = False


class Resigned(Struct, frozen=True):
    """The candidate of this node has resigned or is dead."""

    name: object


class LeaderLost(Struct, frozen=True):
    """The leader seems to have gone. It ran on ``node``."""

    name: object
    node: Atom | None = None


class Heard(Struct, frozen=True):
    """A message of another node, which may be anything."""

    peer: Atom
    message: Any


class Reserved(Struct, frozen=True):
    """The disk has all tokens up to ``limit``. Earlier creations of this node voted for none above ``floor``."""

    floor: int
    limit: int


Event = CandidacyStarted | Resigned | LeaderLost | Heard | Reserved | TimerFired

# --- actions ----------------------------------------------------------------------------------------------------------


class SendTo(Struct, frozen=True):
    """Send to the votes of another node. Connect to it if necessary."""

    peer: Atom
    message: Any


class Won(Struct, frozen=True):
    """Our candidate leads."""

    name: object
    pid: Pid
    fence: int


class Confirmed(Struct, frozen=True):
    """Our leader has exchanged its short lease for a full one."""

    name: object


class Lost(Struct, frozen=True):
    """Our candidate leads no more."""

    name: object


class Waiting(Struct, frozen=True):
    """Our candidate waits for the end of a leader, and needs no voters meanwhile."""


class Reserve(Struct, frozen=True):
    """Flush a token to the disk, and then tell ``Reserved``."""

    token: int


Action = SendTo | Won | Confirmed | Lost | Waiting | Reserve | StartTimer | StopTimer

# --- the machine ------------------------------------------------------------------------------------------------------


class _Ballot(Struct):
    """Our vote for one name."""

    holder: Pid
    number: int  # of the last question of the holder
    until: float = 0.0
    fence: int = 0  # the token of the holder
    former: int = 0  # the greatest token of earlier holders


class _Bid(Struct):
    """A candidacy of this node."""

    name: object
    pid: Pid
    quorum: int
    lease: MajorityLease
    confirms: bool
    fence: int = 0
    leads: bool = False
    short_until: float | None = None  # the end of the lease with which it has won, until ``Confirmed``
    is_patient: bool = False  # in this attempt, or in the next one
    began: float = 0.0  # this attempt
    hurries_until: float = 0.0
    scouts_until: float = 0.0
    last_leader: Atom | None = None
    scouted: list[Atom] = field(default_factory=list)  # while it scouts: the voter that it asks, and the next ones
    raises: int = 0  # of the token, in this attempt
    voters: dict[Atom, None] = field(default_factory=dict)  # who was asked in this attempt
    refusals: dict[Atom, float] = field(default_factory=dict)  # for how long each voter is busy
    lenders: dict[Atom, None] = field(default_factory=dict)  # the voters that haven't refused the last question
    number: int = 0  # of that question

    def quorum_busy_s(self) -> float:
        """The seconds until a quorum of the voters may be free. Short votes of rivals are usually returned sooner."""
        if len(self.voters) < self.quorum:  # More voters may appear at any moment.
            return 0.0
        busy = sorted(self.refusals.get(voter, 0.0) for voter in self.voters)[self.quorum - 1]
        return busy if busy > SHORT_LEASE_S else 0.0

    def lacks_only_answers(self) -> bool:
        """Whether enough voters were asked, and none has refused."""
        return len(self.voters) >= self.quorum and not self.refusals and not self.scouted


class Votes(TableMachine[Event, Action]):
    """The votes and the candidates of one node::

        actions = votes.handle(CandidacyStarted("nightly", pid, quorum=3), now=loop.time(), wall_ms=unix_ms)

    Args:
        lease_s: How long a vote holds.
        clock: Makes the fence tokens.
        voters: Returns the living members that run this library. The first are asked first.
        now: The time of the start of this node.
        has_leader: Whether a leader of a name is known. ``LeaderLost`` must follow when that ends.

    Attributes:
        refused: Messages that were refused, by reason.
    """

    def __init__(
        self,
        node: Atom,
        *,
        lease_s: float,
        clock: Clock,
        voters: Callable[[Any], Sequence[Atom]],
        rng: Random,
        now: float,
        has_leader: Callable[[Any], bool] = lambda name: False,
    ) -> None:
        super().__init__()
        self._node = node
        self._lease = lease_s
        self._clock = clock
        self._voters = voters
        self._has_leader = has_leader
        self._rng = rng
        self._silent_until = now + lease_s
        self._wall_ms = 0
        self._number = 0
        self._last_token = 0  # of our candidates
        self._floor = 0  # the greatest token of the ballots that we have forgotten
        self._limit = -1  # the greatest token that we may vote for
        self._waiting: dict[tuple[Hashable, Atom], Any] = {}  # questions that wait for the disk, by name and asker
        self._ballots: dict[Hashable, _Ballot] = {}
        self._bids: dict[Hashable, _Bid] = {}
        self._attempts: set[Hashable] = set()  # the bids that ask for votes, and don't lead yet
        self._queued: OrderedDict[Hashable, _Bid] = OrderedDict()  # the bids that wait until an attempt ends
        self.refused: Counter[str] = Counter()

    def handle(self, event: Event, *, now: float, wall_ms: int) -> list[Action]:  # type: ignore[override]
        """As for every machine. ``wall_ms`` is the wall time in Unix milliseconds."""
        self._wall_ms = wall_ms
        super().handle(event, now=now)
        while self._queued and len(self._attempts) < MAX_ATTEMPTS:
            self._attempt(*self._queued.popitem(last=False))
        return self._out

    def fence(self, name: Any, now: float) -> int | None:
        """The token of our candidate, if it leads at this very moment."""
        bid = self._bids.get(term_key(name))
        return bid.fence if bid is not None and bid.leads and now < bid.lease.until else None

    def recent_leader(self, name: Any, now: float) -> Atom | None:
        """The node of the leader for which our candidate has waited until a moment ago."""
        bid = self._bids.get(term_key(name))
        return bid.last_leader if bid is not None and now < bid.hurries_until else None

    # --- candidates ---------------------------------------------------------------------------------------------------

    def _on_candidacy_started(self, event: CandidacyStarted) -> None:
        key = term_key(event.name)
        lease = MajorityLease(event.quorum, self._lease)
        self._bids[key] = _Bid(event.name, event.pid, event.quorum, lease, event.confirms)
        self._queued[key] = self._bids[key]

    def _on_resigned(self, event: Resigned) -> None:
        key = term_key(event.name)
        bid = self._bids.get(key)
        if bid is not None:
            self._return_votes(key, bid)
            del self._bids[key]
            self._queued.pop(key, None)
            self._out += [StopTimer((what, key)) for what in ("attempt", "end", "renew")]

    def _on_leader_lost(self, event: LeaderLost) -> None:
        key = term_key(event.name)
        bid = self._bids.get(key)
        if bid is not None and not bid.leads:
            bid.hurries_until = self._now + HURRY_S
            bid.last_leader = event.node
            bid.scouts_until = self._now + ATTEMPT_S
            if key not in self._attempts and key not in self._queued:
                self._out.append(StartTimer(("attempt", key), self._now))

    def _attempt(self, key: Hashable, bid: _Bid) -> None:
        if self._has_leader(bid.name):
            bid.is_patient = False
            self._out.append(Waiting())
            return
        self._attempts.add(key)
        bid.began = self._now
        bid.raises = 0
        bid.scouted = self._voters_to_scout(bid)
        bid.fence = self._token_above(bid.fence)
        self._out.append(StartTimer(("end", key), self._now + ATTEMPT_S))
        self._ask(key, bid)

    def _electorate(self, bid: _Bid) -> Sequence[Atom]:
        voters = [node for node in self._voters(bid.name) if not has_ephemeral_name(node)]
        return voters[: 2 * bid.quorum - 1]

    def _voters_to_scout(self, bid: _Bid) -> list[Atom]:
        """The node of the last leader is left out, because it may be stopping."""
        if self._now >= bid.scouts_until:
            return []
        return [voter for voter in self._electorate(bid) if voter != bid.last_leader]

    def _scout_answered(self, key: Hashable, bid: _Bid, busy_s: float | None) -> None:
        """A vote that is busy for a short time belongs to a rival. Any other voter has restarted, or is behind."""
        if busy_s is None:
            bid.scouted.clear()
            self._out.append(StartTimer(("end", key), self._now + ATTEMPT_S))
        elif busy_s > SHORT_LEASE_S and len(bid.scouted) > 1 and not self._has_leader(bid.name):
            del bid.scouted[0]
        else:
            self._give_up(key, bid)
            return
        self._ask(key, bid)

    def _token_above(self, stamp: int) -> int:
        self._last_token = max(self._clock.now(self._wall_ms), successor(max(stamp, self._last_token)))
        return self._last_token

    def _ask(self, key: Hashable, bid: _Bid) -> None:
        self._number += 1
        number = bid.number = self._number
        bid.lease.ask(number, self._now, remember=max(2 * RENEWALS, ceil(self._lease / ATTEMPT_S)))
        lease = self._lease if bid.leads or bid.is_patient else min(SHORT_LEASE_S, self._lease)
        question = (ASK, bid.name, bid.pid, number, round(lease * 1000), bid.fence)
        voters = bid.scouted[:1] or self._electorate(bid)
        for voter in voters:
            bid.voters[voter] = None
            bid.lenders[voter] = None
            if voter != self._node:
                self._out.append(SendTo(voter, question))
        if self._node in voters:
            self._asked(self._node, question)

    def _answered(self, voter: Atom, answer: Any) -> None:
        kind, name, pid, number, told_ms, *former = answer
        seconds = min(told_ms, MAX_LEASE_MS) / 1000
        key = term_key(name)
        bid = self._bids.get(key)
        if bid is None or bid.pid != pid or not bid.lease.has_asked(number) or voter not in bid.voters:
            return  # it belongs to an attempt that is over, or nobody asked for it
        if bid.leads and bid.lease.until <= self._now:  # the timer is late, as after a freeze
            self._give_up(key, bid)
            return
        if bid.scouted:
            if voter == bid.scouted[0]:
                self._scout_answered(key, bid, seconds if kind == BUSY else None)
            return
        if kind == BUSY:
            bid.lease.withdraw(voter)
            bid.refusals[voter] = seconds
            if number == bid.number:  # Else it may have granted a later question meanwhile.
                bid.lenders.pop(voter, None)
            can_win = len(bid.voters) - len(bid.refusals) >= bid.quorum
            if not (self._now < bid.lease.until if bid.leads else can_win):
                self._give_up(key, bid)
            return
        if not bid.leads and former[0] >= bid.fence:
            self._raise_token(key, bid, former[0])
            return
        bid.refusals.pop(voter, None)
        bid.lease.grant(voter, number, seconds)
        deadline = bid.lease.until
        if deadline <= self._now:
            return
        self._out.append(StartTimer(("end", key), deadline))
        if not bid.leads:
            bid.leads = True
            self._attempts.remove(key)
            bid.short_until = deadline if bid.confirms else None
            self._out.append(Won(bid.name, bid.pid, bid.fence))
            self._renew(key, bid)
        elif bid.short_until is not None and (deadline > bid.short_until or self._lease <= SHORT_LEASE_S):
            bid.short_until = None
            self._out.append(Confirmed(bid.name))

    def _raise_token(self, key: Hashable, bid: _Bid, former: int) -> None:
        """A voter knows a greater token than ours. Only votes for the new token count."""
        bid.raises += 1
        if bid.raises > MAX_RAISES:
            self._give_up(key, bid)
            return
        bid.fence = self._token_above(former)
        bid.lease.clear()
        self._ask(key, bid)

    def _renew(self, key: Hashable, bid: _Bid) -> None:
        self._out.append(StartTimer(("renew", key), self._now + self._lease / RENEWALS))
        self._ask(key, bid)

    def _give_up(self, key: Hashable, bid: _Bid) -> None:
        """Try again after a pause, or when a quorum of the voters may be free."""
        busy = bid.quorum_busy_s()
        bid.is_patient = not bid.leads and bid.lacks_only_answers()
        self._return_votes(key, bid)
        self._try_again(key, bid, busy)

    def _try_again(self, key: Hashable, bid: _Bid, busy: float = 0.0) -> None:
        hurries = self._now < bid.hurries_until
        pause = self._rng.uniform(0, VACANT_S) if hurries else busy + self._rng.uniform(0, PAUSE_S)
        self._out.append(StartTimer(("attempt", key), self._now + pause))

    def _return_votes(self, key: Hashable, bid: _Bid) -> None:
        self._attempts.discard(key)
        if bid.leads:
            bid.leads = False
            self._out.append(Lost(bid.name))
        self._out += [StopTimer(("end", key)), StopTimer(("renew", key))]
        notice = (FREE, bid.name, bid.pid, self._number)
        for voter in bid.lenders:
            if voter == self._node:
                self._free(notice)
            else:
                self._out.append(SendTo(voter, notice))
        for table in (bid.lease, bid.voters, bid.refusals, bid.lenders):
            table.clear()

    def _on_timer_fired(self, event: TimerFired) -> None:
        what, key = event.timer
        bid = self._bids[key]
        if what == "attempt":
            self._queued[key] = bid
            # A long queue absorbs the random pause. Rivals with the same bids would then split the votes each time.
            self._queued.move_to_end(key, last=self._rng.random() < 0.5)
        elif what == "renew":
            self._renew(key, bid)
        elif self._waits_for_voters(bid):
            self._out.append(StartTimer(("end", key), self._now + ATTEMPT_S))
            self._ask(key, bid)  # The last question may be lost, or its votes may come too late to count.
        elif bid.lease.until <= self._now:
            self._give_up(key, bid)
        else:
            self._out.append(StartTimer(("end", key), bid.lease.until))

    def _waits_for_voters(self, bid: _Bid) -> bool:
        has_time = self._now < bid.began + self._lease
        return bid.is_patient and not bid.leads and has_time and bid.lacks_only_answers()

    # --- voters -------------------------------------------------------------------------------------------------------

    def _on_heard(self, event: Heard) -> None:
        peer, message = event.peer, event.message
        if not _is_well_formed(message):
            self.refused["malformed"] += 1
            return
        kind = message[0]
        if kind in (VOTE, BUSY):
            if message[2].node != self._node or (kind == VOTE and not is_plausible(message[5], self._wall_ms)):
                self.refused["malformed"] += 1
            else:
                self._answered(peer, message)
        elif message[2].node != peer:
            self.refused["foreign_candidate"] += 1
        elif kind == FREE:
            self._free(message)
        elif is_plausible(message[5], self._wall_ms):
            self._asked(peer, message)
        else:
            self.refused["future"] += 1

    def _asked(self, asker: Atom, question: Any) -> None:
        key = term_key(question[1])
        self._waiting.pop((key, asker), None)
        answer = self._answer(key, question)
        if answer is None:
            if len(self._waiting) < MAX_BALLOTS:
                self._waiting[key, asker] = question
            self._out.append(Reserve(max(question[5], pack(self._wall_ms + NEXT_ATTEMPTS_MS))))
        elif asker == self._node:
            self._answered(asker, answer)
        else:
            self._out.append(SendTo(asker, answer))

    def _on_reserved(self, event: Reserved) -> None:
        self._floor, self._limit = max(self._floor, event.floor), event.limit
        waiting, self._waiting = self._waiting, {}
        for (_, asker), question in waiting.items():
            self._asked(asker, question)

    def _answer(self, key: Hashable, question: Any) -> Any:
        """Vote, or say for how long our vote belongs to another candidate. None: the disk needs the token first."""
        _, name, pid, number, lease_ms, fence = question
        ballot = self._ballots.get(key)
        left = self._silent_until - self._now
        if ballot is not None and ballot.holder != pid:
            left = max(left, ballot.until - self._now)
        if left > 0 or (ballot is None and not self._has_room()):
            return (BUSY, name, pid, number, max(round(left * 1000), 1))
        if fence > self._limit:
            return None
        if ballot is None:
            ballot = self._ballots[key] = _Ballot(pid, number)
        elif ballot.holder != pid:
            former = max(ballot.former, ballot.fence)
            ballot = self._ballots[key] = _Ballot(pid, number, former=former)
        granted = min(lease_ms, round(self._lease * 1000))
        ballot.number = max(ballot.number, number)
        ballot.until = max(ballot.until, self._now + granted / 1000)
        ballot.fence = max(ballot.fence, fence)
        return (VOTE, name, pid, number, granted, max(ballot.former, self._floor))

    def _has_room(self) -> bool:
        """The floor stands in for the tokens of forgotten ballots, so tokens still grow."""
        if len(self._ballots) >= MAX_BALLOTS:
            for key in [key for key, ballot in self._ballots.items() if ballot.until <= self._now]:
                forgotten = self._ballots.pop(key)
                self._floor = max(self._floor, forgotten.fence, forgotten.former)
        return len(self._ballots) < MAX_BALLOTS

    def _free(self, notice: Any) -> None:
        _, name, pid, number = notice
        key = term_key(name)
        question = self._waiting.get((key, pid.node))
        if question is not None and question[2] == pid and question[3] <= number:
            del self._waiting[key, pid.node]
        ballot = self._ballots.get(key)
        if ballot is not None and ballot.holder == pid and ballot.number <= number:
            ballot.until = self._now


_NUMBERS: Final = {ASK: 3, VOTE: 3, BUSY: 2, FREE: 1}  # How many numbers follow the pid in each message.


def _is_well_formed(message: Any) -> bool:
    match message:
        case tuple((Atom() as kind, name, Pid(), *numbers)) if len(numbers) == _NUMBERS.get(kind):
            return all(isinstance(number, int) and number >= 0 for number in numbers) and is_name(name)
    return False
