"""The hosts of the embedded store as an operator sees them, and giving up on the missing ones.

The *roster* lists the *voters*: the hosts that hold the states of a kind. Forgetting loses nothing if the living voters
can still change the roster. Otherwise this host begins a new roster, and the operator must accept the loss.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable

from barrel_p2p.entities.admin.reports import EntityHost, Forgetting, HostStatus
from barrel_p2p.entities.admin.wire import Forget
from barrel_p2p.errors import Refused
from barrel_p2p.storage.contract import PARTS, unavailable
from barrel_p2p.storage.embedded.driver import TICK_S
from barrel_p2p.storage.embedded.kind import KindStore
from barrel_p2p.storage.embedded.roster import plan
from barrel_p2p.storage.embedded.roster.messages import Status
from barrel_p2p.storage.embedded.roster.roster import Roster, Voter, meets_every_majority

log = logging.getLogger("barrel_p2p.storage")

_IF_THEY_RUN = (
    "If a forgotten host still runs behind a partition, keys get two histories. When it returns, the longer history of "
    "each key wins, and the other one is discarded and logged. Once deleted keys have been collected, "
    "the states of a returning host are set aside instead."
)


class RosterAdmin:
    """The roster of one kind, from this host."""

    def __init__(self, store: KindStore) -> None:
        self._store = store
        self._driver = store.driver
        self._machine = store.machine
        self._peers = store.machine.peers

    def hosts(self) -> list[EntityHost]:
        roster = self._machine.record.roster
        voters = () if roster is None else roster.present.members
        voter_ids, names = {voter.voter_id for voter in voters}, {voter.name for voter in voters}
        hosts = [
            EntityHost(name, _status(status, votes=status.voter_id in voter_ids), status.voter_id in voter_ids)
            for name, status in self._peers.statuses.items()
        ]
        hosts += [EntityHost(name, "unreachable", name in names) for name in self._peers.unheard()]
        hosts += [EntityHost(name, "missing", name in names) for name in self._missing()]
        return sorted(hosts, key=lambda host: (host.name, host.status))

    def best_host(self) -> str:
        """The host that should forget the others. Only a voter can do so without bootstrapping a new roster."""
        roster, own = self._machine.record.roster, self._driver.context.name
        voters = frozenset() if roster is None else roster.present.voter_ids()
        statuses = self._peers.statuses.items()
        return min(
            (one.is_failing, one.voter_id not in voters, one.leaves, name != own, name) for name, one in statuses
        )[-1]

    async def forget(self, request: Forget) -> Forgetting:
        forgetting = self._dry_run(request.names)
        if request.is_dry_run:
            return forgetting
        if forgetting.may_lose and not request.accepts_loss:
            raise Refused(f"{forgetting.text}\nNothing was done, because the loss was not accepted (accept_loss=True).")
        gone = self._dead_voters()
        log.warning("an operator forgets hosts of %r: %s", self._driver.kind, forgetting.text)
        self._store.bootstrap.give_up()
        await self._wait_until_without(gone)
        return forgetting

    # --- what would happen --------------------------------------------------------------------------------------------

    def _dead_voters(self) -> list[Voter]:
        roster = self._machine.record.roster
        return [] if roster is None else [voter for voter in roster.voters() if not self._peers.is_alive(voter)]

    def _known_roster(self) -> Roster | None:
        """The roster, unless hosts outside it may have states."""
        return None if self._store.bootstrap.incomplete_reason() else self._machine.record.roster

    def _missing(self) -> list[str]:
        if self._known_roster() is not None:
            return sorted({voter.name for voter in self._dead_voters()})
        return sorted(set(self._store.bootstrap.awaited()) - self._peers.statuses.keys() - self._peers.unheard().keys())

    def _dry_run(self, named: Collection[str]) -> Forgetting:
        """Raises ``Refused`` unless exactly the missing hosts are named, or none."""
        kind, roster, missing = self._driver.kind, self._known_roster(), self._missing()
        self._check_names(named, missing)
        bootstrap = self._store.bootstrap
        if bootstrap.awaits_init:
            raise Refused(f"there is nothing to forget: {bootstrap.unavailable_reason()}")
        if not missing and (
            roster is not None or not (bootstrap.incomplete_reason() or bootstrap.unavailable_reason())
        ):
            raise Refused(f"no host of {kind!r} is missing, so there is nothing to forget. {self._lease_hint()}")
        if roster is not None and plan.can_change(roster, self._peers.living(roster)):
            if not self._machine.is_voter():
                raise Refused(f"no voter of {kind!r} can write to its disk: fix the disks first")
            text = (
                f"Nothing is lost by forgetting {_list(missing)}: the other hosts have every saved state of {kind!r}."
            )
            return Forgetting(tuple(missing), False, text)
        members = self._driver.members.members()
        idle = [name for name in missing if name in members and name not in self._peers.statuses]
        if idle and (roster is not None or not named):  # without a roster, its states may be those of a former program
            advice = "stop it" if roster is not None else "name it to give up its states"
            raise Refused(
                f"{_list(idle)} is alive, and may have states of {kind!r}: let it register the kind, or {advice}. "
                f"{self._lease_hint()}"
            )
        loss = self._loss_without_roster(missing) if roster is None else self._loss(roster, missing)
        return Forgetting(tuple(missing), True, f"{loss}\n{_IF_THEY_RUN}" if missing else loss)

    def _check_names(self, named: Collection[str], missing: Collection[str]) -> None:
        kind, peers = self._driver.kind, self._peers
        for name in named:
            if name not in missing and (name in peers.statuses or name in peers.unheard()):
                text = f"{name} is alive, and leaves by itself when it stops gracefully. If it has lost its disk, "
                raise Refused(f"{text}leave its name out. {self._lease_hint()}")
            if name not in missing:
                raise Refused(f"{name} is not a missing host of {kind!r}. Missing: {_list(missing) or 'none'}")
        if named and (others := [name for name in missing if name not in named]):
            raise Refused(f"{_list(others)} would be forgotten too. Start these hosts, or name them as well")
        if unheard := peers.unheard():
            raise Refused(
                f"{self._driver.context.name} can't reach {_list(unheard)}, whose states would be left out: fix the "
                f"network. {self._lease_hint()}"
            )

    def _lease_hint(self) -> str:
        return f"A host that has just died counts as alive for up to {self._driver.context.options.lease_ms / 1000:g} s"

    def _loss(self, roster: Roster, missing: Collection[str]) -> str:
        living, groups = self._peers.living(roster), roster.present.groups()
        without_replica = sum(not group & living for group in groups)
        without_majority = sum(not meets_every_majority(living, group) for group in groups) - without_replica
        lines = [
            f"Without {_list(missing)}, the states of {self._driver.kind!r} are those on the disks of "
            f"{_list(self._peers.statuses)}."
        ]
        if without_replica:
            lines.append(f"For {_share(without_replica)}, no replica is left: their states are lost.")
        if without_majority:
            lines.append(
                f"For {_share(without_majority)}, only a minority of the replicas is left: their latest saves may "
                "be lost, and a deleted state may come back."
            )
        others = PARTS - without_replica - without_majority
        if others > 0:
            lines.append(
                f"For {_share(others)}, half of the replicas or more are left. Their saves are lost only "
                "if the forgotten hosts went on while the remaining ones were away."
            )
        return "\n".join(lines)

    def _loss_without_roster(self, missing: Collection[str]) -> str:
        places = [*missing, *(f"the damaged file {file}" for file in self._driver.file.files_set_aside()[-1:])]
        return (
            f"No living host has a roster of {self._driver.kind!r}. Every state on "
            f"{', '.join(places) or 'the nodes that have not answered'} is lost, unless a living host has a copy."
        )

    # --- the effect ---------------------------------------------------------------------------------------------------

    async def _wait_until_without(self, gone: Collection[Voter]) -> None:
        """This goes on for as long as hosts copy states."""
        context, driver = self._driver.context, self._driver
        progress = context.now()
        while not self._has_settled({voter.voter_id for voter in gone}):
            roster, now = self._machine.roster, context.now()
            if roster and roster.next and plan.is_copying(roster, self._peers, age=driver.timeout_s, now=now):
                progress = now
            if now - progress > driver.timeout_s:
                raise unavailable(
                    f"the hosts have not agreed on a new roster yet: {self._store.unavailable_reason(None)}"
                )
            await driver.next_change(TICK_S)

    def _has_settled(self, gone: set[int]) -> bool:
        roster = self._machine.roster
        if roster is None or roster.next is not None or gone & roster.present.voter_ids():
            return False
        able = [status for status in self._peers.statuses.values() if not (status.is_failing or status.leaves)]
        return not self._driver.awaited_hosts() and all(status.roster == roster and status.is_stored for status in able)


def _status(status: Status, *, votes: bool) -> HostStatus:
    if status.is_failing:
        return "failing"
    if status.leaves:
        return "leaving"
    return "up" if votes or status.roster is None else "joining"


def _share(parts: int) -> str:
    return "all keys" if parts == PARTS else f"the keys in {parts} of the {PARTS} partitions"


def _list(names: Iterable[str]) -> str:
    return ", ".join(sorted(names))
