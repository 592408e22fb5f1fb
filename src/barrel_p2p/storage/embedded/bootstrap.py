"""A host bootstraps the roster of its kind only if no member knows of saved states.

The *roster* lists the hosts that vote and hold the states. A second roster would start keys without their states.
So a host needs evidence: its contacts and the members have answered, and no *holder* (a host that was last known to
have states) is absent. ``_missing_evidence`` has the whole list.

No waiting can tell a new cluster from a partition. So beyond loopback an operator has to say which it is (``init``).
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Sequence
from math import inf
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import StoreError
from barrel_p2p.membership.joining.machine import is_seed
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.peer import State
from barrel_p2p.membership.service import Membership
from barrel_p2p.storage.embedded.driver import RosterDriver
from barrel_p2p.storage.embedded.known import KnownKinds
from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.met import MetNodes
from barrel_p2p.storage.embedded.wire import Inquiry
from barrel_p2p.support.clock import Timers
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.storage")

POLL_INTERVAL_S: Final = 0.1  # The interval grows from this to ``REPEAT_S``.
REPEAT_S: Final = 1.0  # The longest retry interval of an inquiry.
FIRST_DIAL_S: Final = 2.0  # A seed dials its pins within this time, and those that run have answered.
MAX_ASKED: Final = 64  # The most members that are asked for saved states. In a larger cluster, a sample is enough.


class Bootstrap:
    """Asks the members, and tells the roster when nobody knows of another roster.

    A *seed* has no contact but itself. After an upgrade it looks for its former peers for more than a minute, and may
    never have had any. So it bootstraps a roster *early* if it has states of its own. It serves only those states until
    the search has ended.

    Attributes:
        knows_hosts: The living hosts of the kind are known.
    """

    def __init__(
        self, driver: RosterDriver, known: KnownKinds, membership: Membership, joining: JoiningService
    ) -> None:
        self._driver = driver
        self._machine = driver.machine
        self._context = driver.context
        self._members = driver.members
        self._membership = membership
        self._known = known
        self._joining = joining
        self._timers = Timers(driver.context)
        self._asked: dict[Atom, float] = {}  # until the members are asked afresh
        self._answered: set[str] = set()
        # An entry stays until the member answers, or all are asked afresh.
        self._unreached: dict[Atom, int | None] = {}  # Dials to these members have failed, after these heartbeats.
        self._met = MetNodes(lambda name: driver.members[Atom(name)].state in (State.DEAD, State.UNKNOWN))
        self._began = driver.context.now()
        self._holders: set[str] = set()  # Members have named these hosts.
        self._refused: set[str] = set()  # These nodes were too old, and have not answered since their upgrade.
        self._is_early = False  # The roster was bootstrapped before the search for other holders had ended.
        self._was_searching = False
        self._has_asked_for_init = False
        self.knows_hosts = False

    def unreachable(self, peer: Atom) -> None:
        """A member that is away holds no majority up. The others know of its states, unless it was refused."""
        if peer in self._asked and peer not in self._refused and peer not in self._answered:
            self._unreached.setdefault(peer, self._membership.relayed_heartbeat(peer))
            self.check()

    def answered(self, peer: Atom, hosts: Sequence[str]) -> None:
        if peer in self._asked:
            self._refused.discard(peer)
            self._known.add_hosts(self._driver.kind, hosts)
            room = max(MAX_ASKED - len(self._holders), 0)
            self._holders.update(hosts[:room])
            self._answered.add(peer)
            self._unreached.pop(peer, None)
            self.check()

    def check(self) -> None:
        name = self._context.name
        if self._has_own_states() and self._known.hosts(self._driver.kind) == () and not has_ephemeral_name(name):
            self._known.add_hosts(self._driver.kind, [name])  # for others that would bootstrap a roster
        if self._machine.record.roster is not None and not self._context.begins_clusters:
            self._known.record_initialized()
        if self._machine.record.roster is None:
            self._timers.ensure("soon", 0, self._poll)

    def _has_own_states(self) -> bool:
        record = self._machine.record
        return record.roster is None and record.has_unmerged_states and record.has_saved

    def _poll(self) -> None:
        now = self._context.now()
        has_roster = self._machine.record.roster is not None
        if has_roster and self.incomplete_reason() is None:
            self._is_early = False
            return
        interval_s = min(max(POLL_INTERVAL_S, (now - self._began) / 10), REPEAT_S)
        self._timers.start("later", interval_s, self._poll)
        self._refused.update(refused_nodes(self._context))
        listening = [node for node in self._other_members() if not self._members[node].has_closed_port]
        self._met.refresh([self._context.name, *listening])
        if self.knows_hosts:
            self._ask_members(now, interval_s)
            self._bootstrap_if_safe()

    def _ask_members(self, now: float, interval_s: float) -> None:
        """Ask again at each poll. A member doesn't answer while it opens its file, as all do that register together."""
        was_searching = self._was_searching
        self._was_searching = self._is_searching()
        if was_searching and not self._was_searching:  # The members may have been found, or lost, since they answered.
            self._asked.clear()
            self._answered.clear()
            self._unreached.clear()
        for peer in self._other_members()[:MAX_ASKED]:
            if peer not in self._answered and now - self._asked.get(peer, -inf) >= interval_s / 2:
                self._asked[peer] = now
                self._driver.send(peer, Inquiry(), dial=True)

    def _bootstrap_if_safe(self) -> None:
        if self.awaits_init and not self._has_asked_for_init and self._machine.may_bootstrap():
            self._has_asked_for_init = True
            log.warning("no state of %r can be saved: %s", self._driver.kind, self.unavailable_reason())
        if self.unavailable_reason() is None and self._machine.may_bootstrap():
            self._is_early = self._is_searching() and not self._driver.serves_alone
            self._driver.tell(events.NoRosterFound())

    def _is_searching(self) -> bool:
        """A contact with an empty disk knows of no states, so its word counts only when members could have found it."""
        return not self._joining.ready or self._joining.redials.may_be_found

    def _other_members(self) -> list[Atom]:
        foreign = self._known.foreign_nodes
        return [node for node in self._members.python_members() if node != self._context.name and node not in foreign]

    def _unanswered(self) -> list[Atom]:
        members = self._other_members()[:MAX_ASKED]
        return [node for node in members if node not in self._answered and node not in self._unreached]

    def _missing(self) -> list[str]:
        """The nodes that a first roster lacks for a majority. Any member may be about to become a host."""
        if self._driver.serves_alone:
            return []
        if self._machine.record.roster is None:
            heartbeat_of = self._membership.relayed_heartbeat
            silent = {node for node, last in self._unreached.items() if heartbeat_of(node) == last}
            if missing := self._met.missing({self._context.name, *self._other_members()} - silent):
                return missing
        return self._machine.missing_first_hosts()

    def unavailable_reason(self) -> str | None:
        """Say why this host may not bootstrap a roster."""
        if not self.awaits_init:
            return self._reason_for_doubt()
        return (
            f"{self._context.name} knows of no initialized cluster, and its empty disk proves nothing. "
            f"If the cluster is new, run this once: barrel entities init {self._context.name}. Otherwise start its "
            "other nodes, or fix the network"
        )

    @property
    def awaits_init(self) -> bool:
        """Whether nothing but ``init`` keeps this host from bootstrapping a roster."""
        if self._context.begins_clusters or self._known.is_initialized or self._machine.record.roster is not None:
            return False
        return self._reason_for_doubt() is None

    def _reason_for_doubt(self) -> str | None:
        if self._driver.serves_alone:
            return None
        context = self._context
        may_be_early = self._has_own_states() and is_seed(context.name, context.options.contact_nodes)
        is_early = may_be_early and context.now() - self._began >= FIRST_DIAL_S
        return self._missing_evidence(waits_for_join=not is_early)

    def incomplete_reason(self) -> str | None:
        """Say why a key may have a state although the roster has none for it."""
        if self._is_early:
            return self._missing_evidence(waits_for_join=True)
        return self._missing_majority()

    def _missing_majority(self) -> str | None:
        if not (missing := self._missing()):
            return None
        return (
            f"{self._context.name} has lost {', '.join(missing)}, which may be saving states behind a partition. "
            f"Start these nodes, or fix the network{advice(self._driver, missing)}"
        )

    def give_up(self) -> None:
        """An operator says that the missing hosts are gone for good."""
        self._is_early = False
        self._driver.tell(events.GiveUp())

    def _missing_evidence(self, *, waits_for_join: bool) -> str | None:
        driver = self._driver
        name = self._context.name
        if refused := sorted({*self._refused, *refused_nodes(self._context)}):
            return (
                f"{', '.join(refused)} may have states, but can't work with this release: see the log. Stop them, "
                "and start them upgraded with their data directories"
            )
        if contacts := self._joining.absent_contacts:
            if refusal := _first_refusal(self._context, contacts):
                return f"{name} was refused by a contact that may have saved states: {refusal}"
            return (
                f"{name} can't tell whether {', '.join(contacts)} may have saved states. Start these nodes, fix the "
                f"network, or take them out of contact_nodes{advice(driver, contacts)}"
            )
        if waits_for_join and self._is_searching():
            return f"{name} is still looking for the other nodes of its cluster, which may have saved states"
        try:
            damaged = driver.file.files_set_aside()
        except StoreError as error:
            return str(error)
        if damaged:
            return (
                f"the states may be in the damaged file {damaged[-1]}. Restore {driver.file.name} from a backup. To "
                f"accept the loss, run: {forget_command(driver)}"
            )
        holders = self._known.hosts(driver.kind)
        statuses = self._machine.peers.statuses
        if absent := self._absent_holders():
            return (
                f"the states were last on {', '.join(absent)}. Start these hosts with their data directories, or "
                f"fix the network{advice(driver, absent, lost_disks=statuses)}"
            )
        if holders is None or self._unanswered():
            return (
                f"{', '.join(self._unanswered()) or name} has not said yet whether it knows of states. A node that "
                "has refused a node for its release can't say, until that node is upgraded: see its log"
            )
        return self._missing_majority()

    def _absent_holders(self) -> list[str]:
        if self._machine.record.generation:  # 0.2.0 has given up that roster for a host of 0.1.0.
            return []
        present = set()
        for host, status in self._machine.peers.statuses.items():
            if status.has_unmerged_states or (self._is_early and status.roster is not None):
                present.add(host)
        holders = self._known.hosts(self._driver.kind) or ()
        return sorted({*holders, *self._holders} - present)

    @property
    def knows_roster(self) -> bool:
        """Whether this host or another living one has a roster."""
        statuses = self._machine.peers.statuses.values()
        return self._machine.record.roster is not None or any(status.roster is not None for status in statuses)

    def loss(self) -> str | None:
        """Say what to do if the cluster remembers saved states, but no living host has them."""
        if self.knows_roster or not (absent := self._absent_holders()):
            return None
        return (
            f"The states of {self._driver.kind!r} were last on {', '.join(absent)}. Start these hosts with their data "
            f"directories. If their disks are gone for good, run: {forget_command(self._driver)}"
        )

    def awaited(self) -> list[str]:
        """The nodes that may have states, as far as this host knows."""
        holders = self._known.hosts(self._driver.kind) or ()
        named = (*self._joining.absent_contacts, *holders, *self._holders)
        return [*map(str, named), *self._refused, *self._missing()]

    def stop(self) -> None:
        self._timers.close()


def advice(driver: RosterDriver, missing: Collection[str], lost_disks: Collection[str] = ()) -> str:
    """The last sentence of an error about missing hosts. ``forget-host`` can lose states, so it is the last resort.

    Args:
        lost_disks: These hosts run, but without the files that they had.
    """
    context = driver.context
    hosts = [Atom(host) for host in missing if host not in lost_disks]
    if refusal := _first_refusal(context, hosts):
        return f". A connection was refused: {refusal}"
    if context.slot is not None and (count := context.slot.workers_for(hosts)):
        return f". Their files are on this machine: start {count} workers once, and stop them gracefully"
    heard = [host for host in hosts if not driver.machine.peers.is_silent(host, context.now())]
    if context.name in hosts or any(map(context.is_connected, heard)):
        return ""
    return f". If their disks are gone for good, run: {forget_command(driver)}"


def _first_refusal(context: ServiceContext, nodes: Collection[str]) -> str | None:
    for node in nodes:
        if refusal := context.refusal(Atom(node)):
            return refusal
    return None


def forget_command(driver: RosterDriver) -> str:
    return f"barrel entities forget-host {driver.context.name} {driver.kind}"


def refused_nodes(context: ServiceContext) -> list[str]:
    """The nodes that can't be asked for their states, because their release is too old or too new."""
    return sorted(str(node) for node in context.incompatible_peers if not has_ephemeral_name(node))
