"""The roster as one host keeps it: bootstrapping, joining, voting and leaving. ``internals/roster.md`` has the reasons.

The *roster* lists the *voters*, which hold the states of a kind. They choose each *step* of it by Paxos. Hosts tell
each other their ``Status`` in hellos. After each event, ``_settle`` learns from these statuses, and may propose the
next step (the *wish*).

A host replaces its roster by a new one, of which it is the only voter, in three cases. An operator gives up on the
missing voters; the program has asked to serve in a partition; or the only other voter has ended, see ``_is_survivor``.
When two rosters meet, the hosts of the lower one join the higher one as *donors*. Their states are *unmerged* until
the voters have copied them. A *sweep* is a step in which the rows of deleted keys are removed.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from random import Random
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.storage.embedded.roster import events, plan
from barrel_p2p.storage.embedded.roster.agreement import Proposal, vote
from barrel_p2p.storage.embedded.roster.forks import Outdated, line_of, outdated_rows, without_returned, yields
from barrel_p2p.storage.embedded.roster.messages import (
    MAX_ANCESTORS,
    Accept,
    CatchUp,
    Hello,
    Message,
    Prepare,
    Record,
    Status,
    Vote,
)
from barrel_p2p.storage.embedded.roster.met import MetNodes
from barrel_p2p.storage.embedded.roster.peers import SILENT_S, Peers
from barrel_p2p.storage.embedded.roster.roster import ID_BITS, Roster, Voter, Voters, is_majority
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.machine import TableMachine, TimerFired
from barrel_p2p.term.node_name import has_ephemeral_name

TICK_S: Final = 0.25  # The poll interval while something is unsettled.
IDLE_TICK_S: Final = 5.0  # The interval grows to this while a voter stays dead.
REPEAT_S: Final = 1.0  # The retry interval of unanswered hellos and of failed writes.
TURN_S: Final = 0.5  # The delay between the voters' proposals, so that they rarely collide.
BALLOT_TIME: Final = Backoff(2 * TURN_S, 16.0)  # With jitter, up to two flushes of a disk that almost counts as hung.
MAX_HELD: Final = 1024  # The most votes that wait for the disk.
MAX_TURNS: Final = 4  # Further voters share the last turn.


class _HeldVote(Struct, frozen=True):
    """An answer that may be sent once the record with this serial is on the disk."""

    serial: int
    peer: str
    answer: Vote


class RosterMachine(TableMachine[events.Event, events.Action]):
    """One host's part in a roster.

    Args:
        zone: The hosts of a zone may fail together.
        replicas: How many voters should hold each state.
        serves_alone: Replace the roster if it has no majority.
        has_lease: Whether membership counts a node as alive.
        has_ended: Whether the machine of a node has reported the end of this creation of it.

    Attributes:
        record: What is on the disk, or on its way there.
        is_sure: ``record.has_saved`` has been compared with a majority since the start.
        stepped_at: When this host learned of the present step.
        owes_hand_over: If this host keeps its vote when it stops, the others have yet to copy from it.
        hosts_stop_singly: The test kit stops each host only after the one before has ended.
    """

    def __init__(
        self,
        name: str,
        *,
        zone: str,
        replicas: int,
        serves_alone: bool,
        rng: Random,
        wall_ms: Callable[[], int],
        has_lease: Callable[[str], bool],
        has_ended: Callable[[str, int], bool],
    ) -> None:
        super().__init__()
        self._name = name
        self._zone = zone
        self._replicas = replicas
        self._serves_alone = serves_alone
        self._rng = rng
        self._wall_ms = wall_ms
        self._has_ended = has_ended
        self.peers = Peers(name, has_lease)
        self._first_hosts = MetNodes(lambda host: not has_lease(host))
        self.record = Record(self._new_voter_id())
        self.is_sure = False
        self.is_loaded = False
        self.owes_hand_over = False
        self.hosts_stop_singly = False
        self.wanted_floor = 0
        self._on_disk: Record | None = None
        self._bootstrapping: Record | None = None  # a new roster on its way to the disk; this host is silent meanwhile
        self._unconfirmed: int | None = None  # the id of our first roster, until a majority of the hosts has it
        self._serial = 0
        self._written: dict[int, Record] = {}  # on their way to the disk, by serial
        self._held: list[_HeldVote] = []
        self._failed_at: float | None = None
        self._has_rows = False
        self._leaves = has_ephemeral_name(name)  # a client has no lasting disk, so it gives way to any other host
        self._has_stopped = False
        self._catch_up: CatchUp = "busy"
        self._told: Status | None = None
        self._proposal: Proposal | None = None
        self._next_proposal = inf
        self._able: list[int] = []  # These voters could vote when ``_next_proposal`` was set.
        self.stepped_at = -inf
        self._copying_at = -inf
        self._greeted_at = -inf
        self._dead_since: dict[int, float] = {}

    def handle(self, event: events.Event, *, now: float) -> list[events.Action]:
        actions = super().handle(event, now=now)
        if self._bootstrapping is None and not self._has_stopped and (self.is_loaded or self._failed_at is not None):
            self._settle()
        return actions

    @property
    def roster(self) -> Roster | None:
        """The roster under which requests may be made and answered."""
        return self.record.roster if self._bootstrapping is None and self._unconfirmed is None else None

    def is_voter(self) -> bool:
        roster = self.roster
        return roster is not None and self.record.voter_id in roster.present.voter_ids()

    def long_dead(self, now: float) -> list[str]:
        """The voters that have had their time to return, but are still in the roster."""
        voters = () if self.record.roster is None else self.record.roster.voters()
        return [voter.name for voter in voters if now - self._dead_since.get(voter.voter_id, now) > plan.GONE_S]

    def is_given_up(self, voter: Voter) -> bool:
        """Whether a change goes on without a voter, even if it may have the only whole copy of a state.

        A change that would only remove dead voters can wait for their return.
        """
        roster = self.record.roster
        if roster is None or roster.next is None:
            return False
        is_needed = roster.next.voter_ids() != roster.present.voter_ids() - self._dead_since.keys()
        is_gone = self._now - self._dead_since.get(voter.voter_id, self._now) > plan.GONE_S
        return self.peers.has_other_disk(voter) or (is_needed and is_gone)

    def _new_voter_id(self) -> int:
        return self._rng.getrandbits(62)

    def _status(self) -> Status:
        record = self.record
        on_disk = self._on_disk
        return Status(
            record.voter_id,
            record.roster,
            record.has_unmerged_states,
            record.has_saved,
            is_stored=on_disk is not None and (on_disk.voter_id, on_disk.roster) == (record.voter_id, record.roster),
            is_failing=self._failed_at is not None,
            is_sure=self.is_sure,
            unused=False,
            leaves=self._leaves,
            replicas=self._replicas,
            catch_up=self._catch_up,
            zone=self._zone,
            ancestors=record.ancestors,
            has_stopped=self._has_stopped,
            forks=record.forks,
        )

    # --- the disk -----------------------------------------------------------------------------------------------------

    def _write(self, record: Record) -> None:
        drops_rows = self._has_rows and _has_missed_sweep(self.record, record)
        sets_aside = _outdated(self._name, self.record, record)
        if record.roster != self.record.roster:
            self.stepped_at = self._now
            self._copying_at = self._now
            self._catch_up = "busy"
            self._proposal = None
            self._next_proposal = inf
        self.record = record
        if self.is_loaded:
            self._persist(record, drops_rows=drops_rows, sets_aside=sets_aside)

    def _persist(self, record: Record, *, drops_rows: bool = False, sets_aside: Outdated | None = None) -> None:
        self._serial += 1
        self._written[self._serial] = record
        self._out.append(events.Persist(record, self._serial, drops_rows, sets_aside))

    def _on_loaded(self, event: events.Loaded) -> None:
        """This also happens when a damaged file is replaced by an empty one."""
        known = self.record
        self.is_loaded = True
        self._has_rows = event.has_rows
        self._on_disk = event.record
        self._bootstrapping = None
        self._failed_at = None
        self._held = []
        record = event.record or Record(
            self._new_voter_id(),
            known.roster,
            has_unmerged_states=event.has_rows,
            ancestors=known.ancestors,
            forks=known.forks,
        )
        self._write(replace(record, has_saved=record.has_saved or known.has_saved or event.has_rows))

    def _on_stored(self, event: events.Stored) -> None:
        record = self._written[event.serial]
        self._on_disk = record
        self._written = {serial: later for serial, later in self._written.items() if serial > event.serial}
        self._failed_at = None
        if record is self._bootstrapping:
            self._bootstrapping = None
            self.is_sure = True
            self._write(record)
        due = [held for held in self._held if held.serial <= event.serial]
        self._held = self._held[len(due) :]
        for held in due:
            self._send(held.peer, held.answer)

    def _on_disk_failed(self, event: events.DiskFailed) -> None:
        self._failed_at = self._now
        self._held.clear()
        self._written = {serial: record for serial, record in self._written.items() if serial == self._serial}
        if self._bootstrapping is not None:
            self._bootstrapping = None
            self._on_disk = None  # a write that has failed may be there after a restart
            self._write(self.record)

    def _on_rows_written(self, event: events.RowsWritten) -> None:
        self._has_rows = True
        self._record_saves()

    def _on_first_save_seen(self, event: events.FirstSaveSeen) -> None:
        self._record_saves()

    def _record_saves(self) -> None:
        if not self.record.has_saved and self._bootstrapping is None:
            self._write(replace(self.record, has_saved=True))

    # --- messages -----------------------------------------------------------------------------------------------------

    def _send(self, peer: str, message: Message) -> None:
        if peer == self._name:
            self._on_heard(events.Heard(peer, 0, message))
        else:
            self._out.append(events.Send(peer, message))

    def _greet(self, peer: str, *, asks: bool) -> None:
        if self._told is None or self._bootstrapping is not None:
            return
        if asks:
            self.peers.asked(peer, self._now)
        # This lets the peer outlive us as the survivor. So we must know that our disk has no roster of our own.
        knows_you = self.peers.is_connected(peer) and self._on_disk is not None
        self._send(peer, Hello(self._status(), asks, knows_you))

    def _on_heard(self, event: events.Heard) -> None:
        peer = event.peer
        message = event.message
        if isinstance(message, Hello):
            is_first = self.peers.heard(peer, event.creation, message)
            if is_first or message.asks:
                self._greet(peer, asks=False)
        elif self.roster is None or message.step != self.roster.step:
            pass  # hellos bring both to the same step
        elif isinstance(message, Vote):
            self._count(message)
        elif self.is_voter() and self.is_loaded and len(self._held) < MAX_HELD and _is_successor(message):
            record, answer = vote(self.record, message)
            self._write(record)
            self._held.append(_HeldVote(self._serial, peer, answer))
            if answer.grants:
                self._back_off(message.ballot)

    def _on_hosts(self, event: events.Hosts) -> None:
        known = self.peers.unheard()
        self.peers.set_hosts(event.names, self._now)
        if self.peers.unheard().keys() - known.keys():
            self._greeted_at = -inf

    def _on_connection_changed(self, event: events.ConnectionChanged) -> None:
        self.peers.reset(event.peer)
        if event.peer in self.peers.unheard():
            self._greeted_at = -inf

    def _on_suspected(self, event: events.Suspected) -> None:
        self._greet(event.peer, asks=True)

    def _on_sweep(self, event: events.Sweep) -> None:
        self.wanted_floor = event.floor

    def _on_caught_up(self, event: events.CaughtUp) -> None:
        if self.roster is not None and event.step == self.roster.step:
            self._catch_up = event.catch_up

    def _on_leave(self, event: events.Leave) -> None:
        self._leaves = True
        self.owes_hand_over = self.record.has_saved

    def _on_stop(self, event: events.Stop) -> None:
        """A graceful stop leaves no closed port as evidence for ``_is_survivor``, so this host gives its word."""
        self._has_stopped = True
        if self.record.roster is not None and len(self.record.roster.present.members) == 2 and self.is_voter():
            for peer in self.peers.connected():
                self._greet(peer, asks=False)

    def _on_timer_fired(self, event: TimerFired) -> None:
        self._wakes.pop("tick", None)
        if self._failed_at is not None and self._now - self._failed_at >= REPEAT_S and self._bootstrapping is None:
            self._failed_at = self._now
            self._write(self.record)
            if not self.is_loaded:
                self._out.append(events.Open())

    # --- after each event ---------------------------------------------------------------------------------------------

    def _settle(self) -> None:
        self.peers.refresh(self._status())
        self._learn()
        self.peers.refresh(self._status())
        self._confirm()
        wait = self._steer()
        if self._bootstrapping is not None:
            return
        self._announce_status()
        awaited = self._ask_for_statuses()
        if awaited or self._failed_at is not None:
            wait = TICK_S
        self._wake_at("tick", self._now + wait)

    def _announce_status(self) -> None:
        status = self._status()
        self.peers.refresh(status)
        if status != self._told:
            self._told = status
            for peer in self.peers.connected():
                self._greet(peer, asks=False)

    def _ask_for_statuses(self) -> list[str]:
        """Return the hosts whose answers are awaited."""
        awaited = list(self.peers.unheard())
        if self.record.roster is not None and self.record.roster.next is not None:
            awaited += self.peers.connected()  # to notice if one falls silent
        if awaited and self._now - self._greeted_at >= REPEAT_S:
            self._greeted_at = self._now
            for peer in awaited:
                self._greet(peer, asks=True)
        return awaited

    def _learn(self) -> None:
        """Take over what other hosts know."""
        statuses = self.peers.statuses
        if self._has_rows or any(status.has_saved for status in statuses.values()):
            self._record_saves()
        for name, status in statuses.items():
            if status.voter_id == self.record.voter_id and name != self._name and self._is_the_copy(name):
                self._out.append(events.LogWarning(f"{name} has the same disk as this host, so one of them is a copy"))
                self._become_stranger(self.record, has_unmerged_states=self._has_rows)
            if status.roster is not None:
                self._meet(name, status.roster, status)
        roster = self.record.roster
        if roster is not None and not self.is_sure:
            same = [status for status in statuses.values() if status.roster and status.roster.id == roster.id]
            stored = {status.voter_id for status in same if status.is_stored}
            self.is_sure = is_majority(stored, roster.present.voter_ids()) or any(status.is_sure for status in same)

    def _is_the_copy(self, other: str) -> bool:
        """Whether this host gives up the voter id that ``other`` has too. The host that the roster names keeps it."""
        voters = () if self.record.roster is None else self.record.roster.voters()
        if Voter(self.record.voter_id, other) in voters:
            return True
        if Voter(self.record.voter_id, self._name) in voters:
            return False
        return self._name > other

    def _meet(self, peer: str, theirs: Roster, status: Status) -> None:
        ours = self.record.roster
        if ours is None or (ours.id == theirs.id and theirs.number > ours.number):
            self._step_to(theirs, status)
        elif ours.id != theirs.id and self._should_join(ours, theirs, status):
            is_superseded = ours.id in (theirs.parent, *status.ancestors)
            has_unmerged_states = self.record.has_unmerged_states or (self._has_rows and not is_superseded)
            if has_unmerged_states:
                text = f"{peer} belongs to another roster. This host joins it, and the states of both are merged"
                self._out.append(events.LogWarning(text))
            self._become_stranger(status, has_unmerged_states=has_unmerged_states)

    def _should_join(self, ours: Roster, theirs: Roster, status: Status) -> bool:
        own = line_of(ours, self.record.forks)
        other = line_of(theirs, status.forks)
        return yields(own, other) or (theirs.outranks(ours) and not yields(other, own))

    def _step_to(self, roster: Roster, source: Record | Status) -> None:
        record = self.record
        if roster.next == roster.present and record.voter_id in roster.donors:
            self.owes_hand_over = False
        has_unmerged_states = record.has_unmerged_states and record.voter_id not in roster.present.voter_ids()
        generation = max(record.generation, roster.generation)
        self._write(
            Record(
                record.voter_id,
                roster,
                has_unmerged_states=has_unmerged_states,
                has_saved=record.has_saved,
                generation=generation,
                ancestors=source.ancestors or record.ancestors,
                forks=without_returned(source.forks or record.forks, roster),
                origin=record.origin if has_unmerged_states else (),
            )
        )

    def _become_stranger(self, source: Record | Status, *, has_unmerged_states: bool) -> None:
        """Take a new identity, because this host no longer stands by the votes and promises of the old one."""
        record = self.record
        roster = source.roster
        origin = self.record.origin
        if record.roster is not None and not record.has_unmerged_states:
            origin = line_of(record.roster, record.forks)
        generation = max(record.generation, 0 if roster is None else roster.generation)
        self.is_sure = False
        self._write(
            Record(
                self._new_voter_id(),
                roster,
                has_unmerged_states=has_unmerged_states,
                has_saved=record.has_saved,
                generation=generation,
                ancestors=source.ancestors,
                forks=source.forks,
                origin=origin if has_unmerged_states else (),
            )
        )

    # --- new rosters --------------------------------------------------------------------------------------------------

    def _on_no_roster_found(self, event: events.NoRosterFound) -> None:
        if self.may_bootstrap():
            self._bootstrap(self.record.generation)
            if self._bootstrapping is not None and self._bootstrapping.roster is not None and not self._serves_alone:
                self._unconfirmed = self._bootstrapping.roster.id

    def _confirm(self) -> None:
        """This host is the only voter. It uses the new roster only when the others can't bootstrap one without it."""
        roster = self.record.roster
        if roster is not None and roster.id != self._unconfirmed:
            self._unconfirmed = None
            self._first_hosts.clear()
            return
        statuses = self.peers.statuses
        staying = [name for name, status in statuses.items() if not status.leaves]
        self._first_hosts.refresh([*staying, *self.peers.unheard()])
        informed = [name for name, status in statuses.items() if status.roster == roster]
        if roster is not None and not self._first_hosts.missing(informed):
            self._unconfirmed = None

    def missing_first_hosts(self) -> list[str]:
        """The hosts that this one has met and lost, if a first roster has no majority without them."""
        return self._first_hosts.missing(self.peers.statuses)

    def may_bootstrap(self) -> bool:
        """Whether no living host has a roster, and it is this host's turn to bootstrap one."""
        has_none = all(status.roster is None and status.is_stored for status in self.peers.statuses.values())
        return has_none and self._bootstrapping is None and not self.peers.unheard() and self._is_first()

    def _is_first(self) -> bool:
        statuses = self.peers.statuses
        able = [name for name, status in statuses.items() if not status.is_failing]
        staying = [name for name in able if not statuses[name].leaves]
        return self._name == min(staying or able, default=None)

    def _bootstrap(self, generation: int, parent: Roster | None = None) -> None:
        if not self.is_loaded or self._bootstrapping is not None:
            return
        record = self.record
        voters = Voters((Voter(record.voter_id, self._name),), self._replicas)
        roster = Roster(
            id=self._rng.randrange(1, 1 << ID_BITS),
            generation=generation,
            created_ms=self._wall_ms(),
            parent=parent.id if parent else 0,
            number=0,
            present=voters,
            floor=record.floor,
        )
        ancestors: tuple[int, ...] = ()
        if parent is not None and parent.parent:
            ancestors = (parent.parent, *record.ancestors)[:MAX_ANCESTORS]
        awaits = self._serves_alone and parent is None
        forks = () if record.roster is None else line_of(record.roster, record.forks, awaits=awaits)
        self._bootstrapping = Record(
            record.voter_id, roster, has_saved=record.has_saved, generation=generation, ancestors=ancestors, forks=forks
        )
        self._told = None
        self._persist(self._bootstrapping)

    def _on_give_up(self, event: events.GiveUp) -> None:
        roster = self.record.roster
        if roster is None or not self.is_voter() or not plan.can_change(roster, self.peers.living(roster)):
            self._bootstrap(self.record.generation + 1)
        else:
            self._dead_since = dict.fromkeys(self._dead_since, -inf)

    def _is_survivor(self, roster: Roster) -> bool:
        """Whether this host is one of two voters, and the process of the other one has ended.

        Each write needed both, so this host has all states. The other one can't go on alone in turn: for that it has
        to hear from this host first, and then it learns of the new roster.
        """
        both = roster.present.voter_ids()
        accepted = self.record.accepted
        if len(both) != 2 or not self.is_voter() or roster.present.stranded:
            return False
        if accepted is not None and accepted.present.voter_ids() not in (both, {self.record.voter_id}):
            return False  # an accepted step may have been chosen, and may have voters that don't need this one
        for name, peer in self.peers.lost.items():
            status = peer.status
            if status.voter_id not in both - {self.record.voter_id}:
                continue
            if status.roster is None or status.roster.id != roster.id:
                continue  # it has gone on without us
            if status.has_stopped or self._has_ended(name, peer.creation):
                return True
        return False

    # --- proposing ----------------------------------------------------------------------------------------------------

    def _steer(self) -> float:
        """Do what the roster needs next. Return the seconds after which that may have changed without an event."""
        roster = self.record.roster
        now = self._now
        if roster is None:
            return inf
        living = self.peers.living(roster)
        dead = [voter.voter_id for voter in roster.voters() if voter.voter_id not in living]
        self._dead_since = {voter_id: self._dead_since.get(voter_id, now) for voter_id in dead}
        dead_for = {voter_id: now - since for voter_id, since in self._dead_since.items()}
        if self._failed_at is None and self._is_survivor(roster):
            self._bootstrap(self.record.generation + 1, parent=roster)
        elif self._serves_alone and not plan.can_serve(roster, living):
            if min(dead_for.values()) > SILENT_S / 2 and self._is_first():
                self._out.append(events.LogWarning('hosts are missing, and on_partition="serve" goes on without them'))
                self._bootstrap(self.record.generation + 1)
        elif self.is_voter():
            wish = self.record.accepted or self._wish(roster, dead_for)
            if wish is not None:
                self._propose(roster, wish)
                return TICK_S
        self._next_proposal = inf
        if roster.next is not None:
            return TICK_S
        if not dead:
            return inf
        interval_s = min(dead_for.values()) / 10
        return min(max(TICK_S, interval_s), IDLE_TICK_S)

    def _wish(self, roster: Roster, dead_for: dict[int, float]) -> Roster | None:
        if roster.next is None:
            change = plan.begin_change(roster, self.peers, dead_for)
            if change is not None:
                return change
            if self.owes_hand_over and plan.keeps_vote(roster, self.peers, self.record.voter_id):
                return plan.hand_over(roster, self.record.voter_id)
            return plan.sweep(roster, self.wanted_floor)
        if plan.is_copying(roster, self.peers, age=self._now - self.stepped_at, now=self._now):
            self._copying_at = self._now
            return plan.end_change(roster, self.peers, idle_for=None)
        return plan.end_change(roster, self.peers, idle_for=self._now - self._copying_at)

    def _propose(self, roster: Roster, wish: Roster) -> None:
        voters = sorted(voter_id for voter_id in roster.present.voter_ids() if voter_id in self.peers.names)
        if not is_majority(voters, roster.present.voter_ids()):
            return
        able = [voter_id for voter_id in voters if not self.peers.statuses[self.peers.names[voter_id]].is_failing]
        if self._next_proposal == inf or able != self._able:  # the reason for backing off may be gone
            self._able = able
            self._next_proposal = self._now + TURN_S * self._turn(roster, wish, voters)
        if self._now >= self._next_proposal:
            ballot = self.record.promised + 1
            if self._proposal is not None:
                ballot = max(ballot, self._proposal.greatest + 1)
            self._proposal = Proposal(roster, wish, ballot)
            self._back_off(ballot)
            self._ask_voters(self._proposal.request)

    def _turn(self, roster: Roster, wish: Roster, voters: list[int]) -> int:
        """How many turns this host lets pass before it proposes."""
        own = self.record.voter_id
        if self.record.accepted is not None:
            return min(voters.index(own), MAX_TURNS) + 1
        if wish.next == roster.present and own in wish.donors:
            return 0  # no other voter has this wish
        # Hosts that stop together don't hear of each other at once. Their roster should keep its size.
        is_too_small = wish.next is not None and len(wish.next.members) < plan.MIN_VOTERS <= len(roster.present.members)
        turn = min(voters.index(own), MAX_TURNS)
        return turn + 1 if is_too_small and not self.hosts_stop_singly else turn

    def _back_off(self, ballot: int) -> None:
        """Leave a ballot its time, since a new one would end it. Each gets twice as long, until slow disks keep up."""
        self._next_proposal = self._now + BALLOT_TIME.nth(ballot - 1) * (1 + self._rng.random())

    def _ask_voters(self, request: Prepare | Accept) -> None:
        assert self.roster is not None
        for voter in self.roster.present.members:
            if voter.voter_id in self.peers.names:
                self._send(self.peers.names[voter.voter_id], request)

    def _count(self, answer: Vote) -> None:
        proposal = self._proposal
        if proposal is None:
            return
        if proposal.count(answer):
            self._back_off(proposal.request.ballot)
            self._ask_voters(proposal.request)
        elif proposal.chosen is not None:
            self._step_to(proposal.chosen, self.record)


def _has_missed_sweep(before: Record, after: Record) -> bool:
    """Whether rows may have been collected without this host, whose copies would bring their states back.

    A collection needs all replicas, so a holder has missed none. For a donor, see ``_outdated``.
    """
    old = before.roster
    new = after.roster
    if old is None or new is None or after.has_unmerged_states or after.voter_id in new.present.holders():
        return False
    if new.id == old.id:
        return new.swept_in > old.number
    return new.floor > old.floor


def _outdated(name: str, before: Record, after: Record) -> Outdated | None:
    """A donor can miss a collection before it joins, and also afterwards, until its states are copied."""
    old = before.roster
    new = after.roster
    if old is None or new is None or (old.id, old.floor) == (new.id, new.floor):
        return None
    return outdated_rows(name, after.origin, line_of(new, after.forks))


def _is_successor(request: Prepare | Accept) -> bool:
    if isinstance(request, Prepare):
        return True
    roster_id, number = request.step
    return request.roster.step == (roster_id, number + 1)
