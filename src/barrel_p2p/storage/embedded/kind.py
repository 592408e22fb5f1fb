"""The life of one kind's store on one host: bootstrapping the roster, catching up, and handing the states over.

The *roster* lists the *voters*: the hosts that hold the states. It changes in numbered *steps*, in which the ``next``
voters copy from the ``present`` ones and then replace them. A ``former`` voter has no vote, but still holds a partition
that can't be copied. A host is *in step* if it knows the same step as this host. *Unmerged* states come from outside
the roster, and the voters have not copied them yet.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from itertools import chain
from typing import Final

from msgspec import Struct

from barrel_p2p.errors import StoreError
from barrel_p2p.storage.embedded.bootstrap import Bootstrap, advice
from barrel_p2p.storage.embedded.catch_up import catch_up
from barrel_p2p.storage.embedded.driver import TICK_S, RosterDriver
from barrel_p2p.storage.embedded.orders import DropParts
from barrel_p2p.storage.embedded.register import Registers
from barrel_p2p.storage.embedded.repair import Repair
from barrel_p2p.storage.embedded.roster import events, plan
from barrel_p2p.storage.embedded.roster.roster import Group, Roster, Voter, Voters, are_majorities
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.storage")

LEAVE_S: Final = 5.0  # The timeout of a handover that makes no progress.
SUCCESSOR_S: Final = 5.0  # How long the last holder waits for another member to register the kind.


class _Stall(Struct, frozen=True):
    """These voters have had to wait with a change."""

    voters: Voters
    reason: str


class KindStore:
    """The embedded store of one kind.

    ``machine.record.roster`` is the latest roster that this host knows. ``machine.roster`` is the same, but None until
    a roster that this host has bootstrapped may be used.

    Args:
        changed: Called when ``is_ready`` or ``holds_saved_states`` may have changed.
    """

    def __init__(self, driver: RosterDriver, bootstrap: Bootstrap, changed: Callable[[], None]) -> None:
        self._context = driver.context
        self._members = driver.members
        self._changed = changed
        self._followed_id = 0
        self._followed_roster: Roster | None = None
        self._catching_up: asyncio.Task[None] | None = None
        self._stall: _Stall | None = None
        self.is_throwaway = False  # The test kit is about to delete the files of all hosts.
        self.driver = driver
        self.machine = driver.machine
        self.bootstrap = bootstrap
        self.registers = Registers(driver, self.unavailable_reason, bootstrap.incomplete_reason)
        self.repair = Repair(driver, changed)
        driver.changed = self._follow

    @property
    def has_saved(self) -> bool:
        """Whether some host has saved a state, as far as this host has heard."""
        return self.machine.record.has_saved

    @property
    def holds_saved_states(self) -> bool:
        return self.machine.record.roster is not None and self.has_saved

    @property
    def is_ready(self) -> bool:
        """Whether this host has caught up, so that another one may stop."""
        machine = self.machine
        if machine.is_sure and not machine.record.has_saved:  # A majority knows of no save, so nothing needs copying.
            return self._context.name not in self.driver.awaited_voters()
        has_joined = machine.roster is not None if has_ephemeral_name(self._context.name) else machine.is_voter()
        return has_joined and not self.driver.awaited_hosts() and self.repair.is_current()

    def may_be_split(self) -> bool:
        """Whether absent hosts may be saving another history of the same keys."""
        if not self.driver.serves_alone:
            return False
        return self.repair.count_lagging() > 0 or any(fork.awaited for fork in self.machine.record.forks)

    def set_hosts(self, names: Collection[str], *, is_complete: bool) -> None:
        self.bootstrap.knows_hosts = is_complete
        self.driver.tell(events.Hosts([str(name) for name in names]))

    def _follow(self) -> None:
        roster = self.machine.roster
        voter_id = self.machine.record.voter_id
        if voter_id != self._followed_id or roster != self._followed_roster:
            self._followed_id = voter_id
            self._followed_roster = roster
            self._begin_step(roster, voter_id)
        self.repair.follow()
        self.bootstrap.check()
        self._changed()

    def _begin_step(self, roster: Roster | None, voter_id: int) -> None:
        """Copy the partitions that this host gains, or drop those that it has lost."""
        if self._catching_up is not None:
            self._catching_up.cancel()
            self._catching_up = None
        if roster is None:
            return
        if roster.next is not None:
            if voter_id in roster.next.voter_ids():
                self._catching_up = start_task(catch_up(self.driver, roster, self._stalled), self._context.runtime.loop)
        elif dropped := roster.dropped_by(voter_id):
            self.driver.file.submit([DropParts(dropped)], lambda _: None)

    def _stalled(self, reason: str) -> None:
        roster = self.machine.record.roster
        if roster is None:
            return
        stall = _Stall(roster.present, reason)
        if stall != self._stall:
            self._stall = stall
            log.warning("the states of %r on %s: %s", self.driver.kind, self._context.name, reason)

    @property
    def has_only_clients(self) -> bool:
        """Whether no voter has a lasting disk."""
        roster = self.machine.roster
        return roster is not None and all(has_ephemeral_name(voter.name) for voter in roster.voters())

    async def close(self) -> None:
        self.bootstrap.stop()
        self.driver.tell(events.Stop())
        self.driver.stop()
        if self._catching_up is not None:
            self._catching_up.cancel()  # in this turn, before it notices the stop
        await self.repair.close()
        await cancel_and_wait(self._catching_up)
        await self.driver.file.close()

    # --- leaving ------------------------------------------------------------------------------------------------------

    async def leave(self) -> None:
        """Hand the states over, and leave the roster if it can spare a voter. This goes on while other hosts copy."""
        machine = self.machine
        context = self._context
        if self.is_throwaway:
            return
        if context.slot is not None:
            await context.slot.await_turn()
        self.driver.tell(events.Leave())
        progressed_at = context.now()
        voters = None
        while not self._has_left():
            roster = machine.record.roster
            now = context.now()
            if roster is None:  # this host has a file of 0.1.0, and the others are about to bootstrap a roster
                if now - progressed_at >= LEAVE_S:
                    return
                await self.driver.next_change(TICK_S / 4)
                continue
            is_copying = roster.next is not None and plan.is_copying(roster, machine.peers, age=LEAVE_S, now=now)
            if is_copying or roster.present != voters:
                progressed_at = now
                voters = roster.present
            if now - progressed_at >= self._leave_timeout_s(roster):
                self._keep_states(roster)
                return
            await self.driver.next_change(TICK_S / 4)
        roster = machine.record.roster
        if roster is not None and any(voter.voter_id == machine.record.voter_id for voter in roster.present.former):
            self._keep_states(roster)

    def _has_left(self) -> bool:
        """Whether the roster goes on without this host, and its living voters have that on their disks."""
        record = self.machine.record
        peers = self.machine.peers
        if (roster := record.roster) is None:  # Wait only if a host stays that can take our unmerged states.
            stays = any(not status.leaves for status in peers.statuses.values())
            return not (stays and record.has_unmerged_states and record.has_saved)
        if plan.keeps_vote(roster, peers, record.voter_id):  # One of three stays a voter. The others only copy from it.
            return not self.machine.owes_hand_over
        if record.has_unmerged_states or any(record.voter_id in side.voter_ids() for side in roster.sides()):
            return False
        stored = {one.voter_id for one in peers.in_step(roster).values() if one.is_stored or one.is_failing}
        return all(voter_id in stored for voter_id in roster.present.voter_ids() if voter_id in peers.names)

    def _leave_timeout_s(self, roster: Roster) -> float:
        """How long to wait without progress. It is 0 if waiting can't help."""
        peers = self.machine.peers
        if not plan.can_step(roster, peers.living(roster)):  # Too few voters are alive to agree on a change.
            return 0.0
        if peers.unheard() or not all(status.leaves for status in peers.statuses.values()):
            return LEAVE_S  # A host may stay. Otherwise only a new host could take the states.
        may_come = set(self._members.python_members()) - peers.statuses.keys()
        is_deployed = self._context.options.ready_file is not None  # an orchestrator may be starting the successor
        return SUCCESSOR_S if self.has_saved and (may_come or is_deployed) else 0.0

    def _keep_states(self, roster: Roster) -> None:
        record = self.machine.record
        if record.has_saved and (record.has_unmerged_states or record.voter_id in roster.present.holders()):
            if has_ephemeral_name(self._context.name):
                text = "%s stops, and no other host has taken over the saved states of %r. A client's copy is lost"
                log.error(text, self._context.name, self.driver.kind)
                return
            if self._is_full_stop():
                level = logging.INFO
                text = "%s stops with its cluster, and keeps the saved states of %r in %s for its next start"
            else:
                level = logging.WARNING
                text = "%s stops, and no other host has taken over the saved states of %r. They stay in %s on its disk"
            log.log(level, text, self._context.name, self.driver.kind, self.driver.file.name)

    def _is_full_stop(self) -> bool:
        """Whether no member stays that could miss the states."""
        leaving = {name for name, status in self.machine.peers.statuses.items() if status.leaves}
        return leaving.issuperset(self._members.python_members())

    # --- for operators ------------------------------------------------------------------------------------------------

    def unready_reason(self) -> str:
        """Say why ``is_ready`` is false, and what an operator can do."""
        roster = self.machine.roster
        peers = self.machine.peers
        if (failure := self.driver.file.unavailable_reason) is not None:
            return failure
        if roster is None or self.driver.awaited_hosts() or not plan.can_step(roster, peers.in_step(roster)):
            return self.unavailable_reason(None)
        if self._stall is not None and self._stall.voters == roster.present:
            return self._stall.reason
        return "the hosts are still copying states. If that doesn't end, check their disks and the network"

    def unavailable_reason(self, part: int | None, failures: Mapping[int, str] | None = None) -> str:
        """Say why a request for a partition has to wait, and what an operator can do.

        Args:
            failures: What the replicas have answered to a round that has ended.
        """
        machine = self.machine
        driver = self.driver
        now = self._context.now()
        roster = machine.roster
        peers = machine.peers
        if roster is None:
            return (
                driver.file.unavailable_reason
                or self.bootstrap.unavailable_reason()
                or "the hosts are bootstrapping their roster"
            )
        groups: Collection[Group]
        if part is None:
            groups = set(chain.from_iterable(roster.groups()))
            reasons = failures or {}
        else:
            groups = driver.rounds.groups(part)
            reasons = failures or driver.rounds.failures(part)
        answering = {voter_id for voter_id in peers.in_step(roster) if not peers.is_silent(peers.names[voter_id], now)}
        able = answering - reasons.keys()
        if are_majorities(able, groups):
            if awaited := driver.awaited_hosts():
                return f"{', '.join(awaited)} may have states that the other hosts are still copying"
            if awaited := driver.awaited_voters():
                return f"the first save waits until {', '.join(awaited)} can vote. Check the disks and the network"
            return "the replicas of the state have not answered yet. Their disks may be slow, or hang"
        replicas = [voter for voter in roster.voters() if any(voter.voter_id in group for group in groups)]
        return self._missing_majority(replicas, able, reasons)

    def _missing_majority(self, replicas: list[Voter], able: set[int], reasons: Mapping[int, str]) -> str:
        absent = {voter.name: voter.voter_id for voter in replicas if voter.voter_id not in able}
        missing = [self._absence(name, voter_id, reasons.get(voter_id)) for name, voter_id in absent.items()]
        lost_disks = [voter.name for voter in replicas if self.machine.peers.has_other_disk(voter)]
        return (
            f"the state is on {', '.join(voter.name for voter in replicas)}, and a majority of them has to answer. "
            f"Missing: {', '.join(missing)}. Start these hosts with their data directories, or fix the network or "
            f"the disk{advice(self.driver, absent, lost_disks)}"
        )

    def _absence(self, name: str, voter_id: int, failure: str | None) -> str:
        if failure is not None:
            return f"{name} ({failure})"
        status = self.machine.peers.statuses.get(name)
        if status is None and self._members.alive(Atom(name)) and name not in self.machine.peers.unheard():
            return f"{name} (it runs, but its program has to register the kind)"
        if status is None or status.voter_id == voter_id:
            return name
        try:
            if name == self._context.name and (damaged := self.driver.file.files_set_aside()):
                return f"{name} (its file was damaged, and is now {damaged[-1]})"
        except StoreError as error:
            return f"{name} ({error})"
        return f"{name} (it has a new disk)"
