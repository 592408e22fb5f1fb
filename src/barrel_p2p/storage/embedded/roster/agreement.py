"""Paxos for one step of a roster (Lamport, "Paxos Made Simple", 2001). The acceptors are the present voters.

A voter grants each ballot once. So two proposers can't both win the same ballot, and ballots are plain numbers.
``tests/model/roster.pml`` is the model of this file and of its use.
"""

from __future__ import annotations

from msgspec.structs import replace

from barrel_p2p.storage.embedded.roster.messages import Accept, Prepare, Record, Vote
from barrel_p2p.storage.embedded.roster.roster import Roster, is_majority


def vote(record: Record, request: Prepare | Accept) -> tuple[Record, Vote]:
    """Return the new record of a voter, and the answer that it may send once this record is on its disk."""
    ballot = request.ballot
    if isinstance(request, Prepare):
        grants = ballot > record.promised
        if grants:
            record = replace(record, promised=ballot)
    else:
        grants = ballot >= record.promised
        if grants:
            record = replace(record, promised=ballot, accepted_in=ballot, accepted=request.roster)
    answer = Vote(request.step, ballot, record.voter_id, grants, record.promised, record.accepted_in, record.accepted)
    return record, answer


class Proposal:
    """One attempt to have ``wish`` chosen as the step after ``roster``.

    Attributes:
        request: What the voters are asked at present.
        chosen: The next step, once it is certain. It may be the wish of somebody else.
        greatest: The greatest ballot that a voter has told of.
    """

    def __init__(self, roster: Roster, wish: Roster, ballot: int) -> None:
        self._voters = roster.present.voter_ids()
        self._value = wish
        self._value_in = 0
        self._granted: set[int] = set()
        self.request: Prepare | Accept = Prepare(roster.step, ballot)
        self.chosen: Roster | None = None
        self.greatest = ballot

    def count(self, answer: Vote) -> bool:
        """Take in a vote. Return whether there is a new ``request``."""
        request = self.request
        if answer.step != request.step:
            return False
        self.greatest = max(self.greatest, answer.promised)
        is_of_second_phase = answer.accepted_in == request.ballot
        if answer.ballot != request.ballot or not answer.grants or is_of_second_phase != isinstance(request, Accept):
            return False
        if answer.accepted is not None and answer.accepted_in > self._value_in:
            self._value = answer.accepted
            self._value_in = answer.accepted_in
        self._granted.add(answer.voter_id)
        if not is_majority(self._granted, self._voters):
            return False
        if isinstance(request, Accept):
            self.chosen = request.roster
            return False
        self._granted = set()
        self.request = Accept(request.step, request.ballot, self._value)
        return True
