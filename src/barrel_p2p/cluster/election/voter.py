"""The voter of a node. It has one vote for each name, and lends it to one candidate at a time.

These are its rules of safety. ``votes.py`` has those of a candidate.

- A voter forgets its votes when it restarts. So it doesn't vote until the longest lease that it granted has ended.
- A vote tells the greatest token of former candidates. A voter votes only when its disk has the token, so this holds
  across restarts.
- ``Free`` takes back only votes that were asked for before it. So a late message does no harm.
- ``Renew`` extends only a vote that its leader was the last to get, for the same token. An ``Ask`` would do the same.
"""

from __future__ import annotations

from collections.abc import Hashable
from typing import Final

from msgspec import Struct

from barrel_p2p.cluster.election.vote_wire import Ask, Busy, Free, Renew, Renewed, Vote
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid

MAX_BALLOTS: Final = 10_000  # names that a node votes for; then the votes that have ended are forgotten

_Leader = tuple[Atom, int, int]  # A renewal names a leader by its node, the creation of that node, and its token.


class _Ballot(Struct):
    """Our vote for one name."""

    holder: Pid
    number: int  # of the last question of the holder
    until: float = 0.0
    fence: int = 0  # the token of the holder
    former: int = 0  # the greatest token of earlier holders

    @property
    def leader(self) -> _Leader:
        return self.holder.node, self.holder.creation, self.fence

    def extend(self, number: int, until: float) -> None:
        """A late question shortens nothing."""
        self.number = max(self.number, number)
        self.until = max(self.until, until)


class Voter:
    """A voter that starts at ``now``, and lends a vote for at most ``lease_s``."""

    def __init__(self, lease_s: float, now: float) -> None:
        self._lease_ms = round(lease_s * 1000)
        self._silent_until = now + lease_s
        self._floor = 0  # the greatest token of the ballots that we have forgotten
        self._limit = -1  # the greatest token that we may vote for
        self._ballots: dict[Hashable, _Ballot] = {}
        # An entry ends when its vote is returned or forgotten, or is given for another token or candidate.
        self._renewable: dict[_Leader, _Ballot] = {}
        self._waiting: dict[tuple[Hashable, Atom], Ask] = {}  # questions that wait for the disk, by name and node

    def answer(self, ask: Ask, now: float) -> Vote | Busy | None:
        """Vote or refuse. None means that the disk needs the token first, and ``reserved`` will return the question."""
        key = term_key(ask.name)
        self._waiting.pop((key, ask.candidate.node), None)
        left_s = self._busy_until(key, ask.candidate) - now
        if left_s > 0 or not self._make_room(key, now):
            return Busy(ask.name, ask.candidate, ask.number, left_ms=max(round(left_s * 1000), 1))
        if ask.fence <= self._limit:
            return self._vote(key, ask, now)
        if len(self._waiting) < MAX_BALLOTS:
            self._waiting[key, ask.candidate.node] = ask
        return None

    def renew(self, node: Atom, renewal: Renew, now: float) -> Renewed:
        """Extend the votes for the leaders of a node. The disk has had their tokens since the first vote."""
        lease_ms = min(renewal.lease_ms, self._lease_ms)
        until = now + lease_ms / 1000
        answer = Renewed(renewal.creation, renewal.number, lease_ms, fences=[], unknown=[])
        for fence in renewal.fences:
            ballot = self._renewable.get((node, renewal.creation, fence))
            if ballot is None:
                answer.unknown.append(fence)
            else:
                ballot.extend(renewal.number, until)
                answer.fences.append(fence)
        return answer

    def reserved(self, floor: int, limit: int) -> list[Ask]:
        """The disk has all tokens up to ``limit``. Return the questions that have waited for it."""
        self._floor = max(self._floor, floor)
        self._limit = limit
        questions = list(self._waiting.values())
        self._waiting.clear()
        return questions

    def take_back(self, free: Free, now: float) -> None:
        key = term_key(free.name)
        ask = self._waiting.get((key, free.candidate.node))
        if ask is not None and ask.candidate == free.candidate and ask.number <= free.number:
            del self._waiting[key, free.candidate.node]
        ballot = self._ballots.get(key)
        if ballot is not None and ballot.holder == free.candidate and ballot.number <= free.number:
            ballot.until = now
            self._renewable.pop(ballot.leader, None)

    def _busy_until(self, key: Hashable, candidate: Pid) -> float:
        ballot = self._ballots.get(key)
        if ballot is None or ballot.holder == candidate:
            return self._silent_until
        return max(self._silent_until, ballot.until)

    def _make_room(self, key: Hashable, now: float) -> bool:
        """Return whether a name can have a ballot. The floor stands in for forgotten tokens, so tokens still grow."""
        if key in self._ballots or len(self._ballots) < MAX_BALLOTS:
            return True
        ended = [other for other, ballot in self._ballots.items() if ballot.until <= now]
        for other in ended:
            forgotten = self._ballots.pop(other)
            self._renewable.pop(forgotten.leader, None)
            self._floor = max(self._floor, forgotten.fence, forgotten.former)
        return len(self._ballots) < MAX_BALLOTS

    def _vote(self, key: Hashable, ask: Ask, now: float) -> Vote:
        ballot = self._ballots.get(key)
        if ballot is not None:
            self._renewable.pop(ballot.leader, None)
        if ballot is None:
            ballot = _Ballot(ask.candidate, ask.number)
        elif ballot.holder != ask.candidate:
            ballot = _Ballot(ask.candidate, ask.number, former=max(ballot.former, ballot.fence))
        self._ballots[key] = ballot
        lease_ms = min(ask.lease_ms, self._lease_ms)
        ballot.extend(ask.number, now + lease_ms / 1000)
        ballot.fence = max(ballot.fence, ask.fence)
        self._renewable[ballot.leader] = ballot
        return Vote(ask.name, ask.candidate, ask.number, lease_ms, former=max(ballot.former, self._floor))
