"""Chooses the next change of the roster that a voter proposes.

A change has two steps: ``begin_change`` names the next voters, and ``end_change`` makes them the present ones once they
have copied the states. A *group* is the replicas of one partition. A *stranded* partition has too few of them left to
be copied. A *donor* has states that all next voters must copy.

Safety needs only ``_groups_to_fill`` and its use. All other rules serve availability.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Final

from msgspec.structs import replace

from barrel_p2p.storage.embedded.roster.peers import SILENT_S, Peers
from barrel_p2p.storage.embedded.roster.roster import (
    MAX_VOTERS,
    Group,
    Roster,
    Stranded,
    Voter,
    Voters,
    are_majorities,
    is_majority,
    meets_every_majority,
)
from barrel_p2p.term.node_name import has_ephemeral_name

#: How long a dead voter stays, unless enough others are alive. While it stays, its return can restore a majority.
GONE_S: Final = 300.0
MIN_VOTERS: Final = 3  # A smaller roster can't go on without one of its voters.
STUCK_S: Final = 5.0  # A change is cancelled after this time without progress in copying.


def can_change(roster: Roster, voter_ids: Collection[int]) -> bool:
    """Whether these voters can agree on a change, and have all states."""
    if not is_majority(voter_ids, roster.present.voter_ids()):
        return False
    return all(meets_every_majority(voter_ids, group) for group in set(roster.present.groups()))


def can_serve(roster: Roster, voter_ids: Collection[int]) -> bool:
    """Whether these voters can agree on a change, and can serve every key."""
    return are_majorities(voter_ids, {roster.present.voter_ids(), *roster.present.groups()})


def can_step(roster: Roster, voter_ids: Collection[int]) -> bool:
    """Whether these voters can make a change, if need be without the partitions that have lost their majority."""
    if roster.present.zones:
        return is_majority(voter_ids, roster.present.voter_ids())
    return can_change(roster, voter_ids)


def begin_change(roster: Roster, peers: Peers, dead_for: Mapping[int, float]) -> Roster | None:
    """Name the next voters, if hosts have come or gone. ``dead_for`` has the seconds for each dead voter."""
    living = peers.living(roster)
    statuses = peers.in_step(roster)
    present = roster.present
    if not can_step(roster, living):
        return None
    voter_ids = present.voter_ids()
    failing = _failing(roster, peers)
    stranded = _stranded(present, living - failing)
    staying, leaving = _staying_and_leaving(roster, peers)
    room = MAX_VOTERS - len(staying)
    joining = _joining(roster, peers, has_stranded=bool(stranded))[:room]
    members = staying + joining
    if len(members) == MIN_VOTERS - 1 and len(voter_ids) >= MIN_VOTERS:
        returning = [voter for voter in leaving if _may_return(voter, failing)]
        members += returning[:1]
    replicas = max(status.replicas for status in peers.statuses.values())
    timeout_s = SILENT_S if len(staying) >= max(replicas, MIN_VOTERS) else GONE_S
    is_due = (
        joining
        or (leaving and len(members) < len(voter_ids))
        or any(dead_for.get(voter_id, 0) > timeout_s for voter_id in voter_ids)
        or replicas > present.replicas
        or not set(present.stranded).issubset(stranded)
        or _place(present.members, present.replicas, present.stranded, present, peers).zones != present.zones
    )
    if not (is_due and members):
        return None
    donors = tuple(voter.voter_id for voter in joining if statuses[voter.voter_id].has_unmerged_states)
    future = _place(tuple(sorted(members)), replicas, stranded, present, peers)
    return replace(roster, number=roster.number + 1, next=future, donors=donors)


def keeps_vote(roster: Roster, peers: Peers, voter_id: int) -> bool:
    """Whether this is the one of three voters that stops. It stays a voter, so that its return restores a majority."""
    if roster.next is not None or len(roster.present.members) != MIN_VOTERS:
        return False
    staying, leaving = _staying_and_leaving(roster, peers)
    failing = _failing(roster, peers)
    kept = [voter.voter_id for voter in leaving if _may_return(voter, failing)]
    return len(staying) == MIN_VOTERS - 1 and kept == [voter_id]


def hand_over(roster: Roster, voter_id: int) -> Roster:
    """A change to the same voters, in which the others copy what one of them has and they lack."""
    return replace(roster, number=roster.number + 1, next=roster.present, donors=(voter_id,))


def sweep(roster: Roster, floor: int) -> Roster | None:
    """Raise the floor, which is the promise of all keys without a row. Rows of deleted keys can then be removed."""
    if floor <= roster.floor:
        return None
    number = roster.number + 1
    return replace(roster, number=number, floor=floor, swept_in=number)


def _joining(roster: Roster, peers: Peers, *, has_stranded: bool) -> list[Voter]:
    """The hosts that are ready to become voters."""
    voter_ids = roster.present.voter_ids()
    joining = []
    for voter_id, status in peers.in_step(roster).items():
        if voter_id in voter_ids or not status.is_stored or status.is_failing:
            continue
        # A donor joins even if it stops, so that its states are copied. A stranded partition can't take them.
        stays_out = has_stranded if status.has_unmerged_states else status.leaves
        if not stays_out:
            joining.append(Voter(voter_id, peers.names[voter_id]))
    return joining


def _failing(roster: Roster, peers: Peers) -> set[int]:
    return {voter_id for voter_id, status in peers.in_step(roster).items() if status.is_failing}


def _may_return(voter: Voter, failing: Collection[int]) -> bool:
    return voter.voter_id not in failing and not has_ephemeral_name(voter.name)


def _staying_and_leaving(roster: Roster, peers: Peers) -> tuple[list[Voter], list[Voter]]:
    """The living voters under their latest names. A voter whose disk fails doesn't stay."""
    staying = []
    leaving = []
    failing = _failing(roster, peers)
    for voter in filter(peers.is_alive, roster.present.members):
        status = peers.status_of(voter.voter_id)
        renamed = Voter(voter.voter_id, peers.names.get(voter.voter_id, voter.name))
        if status is not None and status.leaves:
            leaving.append(renamed)
        elif voter.voter_id not in failing:
            staying.append(renamed)
    return staying, leaving


def _stranded(present: Voters, able: set[int]) -> tuple[Stranded, ...]:
    """The partitions that can't be copied. Only voters with zones can have such partitions."""
    if not present.zones or able.issuperset(present.holders()):
        return ()
    lost = {group for group in set(present.groups()) if not meets_every_majority(able, group)}
    return tuple((part, group) for part, group in enumerate(present.groups()) if group in lost)


def _place(
    members: tuple[Voter, ...], replicas: int, stranded: tuple[Stranded, ...], present: Voters, peers: Peers
) -> Voters:
    """Give the voters their zones, if that can matter and all zones are known."""
    statuses = peers.statuses.values()
    if not stranded and len(members) <= replicas:
        return Voters(members, replicas)
    zones = present.zones_by_id() | {status.voter_id: status.zone for status in statuses}
    if not present.zones and (peers.unheard() or not present.voter_ids().issubset(zones)):
        return Voters(members, replicas)
    held = {voter_id for _, group in stranded for voter_id in group} - {voter.voter_id for voter in members}
    former = tuple(sorted(voter for voter in (*present.members, *present.former) if voter.voter_id in held))
    member_zones = tuple(zones.get(voter.voter_id, "") for voter in members)
    return Voters(members, replicas, member_zones, stranded, former)


def is_copying(roster: Roster, peers: Peers, *, age: float, now: float) -> bool:
    """Whether one of the next voters still copies states. ``age``: the seconds since this step became known."""
    assert roster.next is not None
    statuses = peers.in_step(roster)
    for voter in roster.next.members:
        if voter.voter_id not in statuses:
            if age < SILENT_S and peers.is_alive(voter):
                return True
        elif statuses[voter.voter_id].catch_up == "busy" and not peers.is_silent(peers.names[voter.voter_id], now):
            return True
    return False


def end_change(roster: Roster, peers: Peers, *, idle_for: float | None) -> Roster | None:
    """Complete a change or call it off. ``idle_for``: the seconds since ``is_copying`` was true, None while it is."""
    assert roster.next is not None
    ended = replace(roster, number=roster.number + 1, next=None, donors=())
    living = peers.living(roster)
    groups = _groups_to_fill(roster.present, roster.next)
    if not are_majorities(living, groups) or _is_pointless(roster.present, roster.next, peers):
        return ended
    done = {voter_id for voter_id, status in peers.in_step(roster).items() if status.catch_up == "done"}
    if are_majorities(done, groups):
        if idle_for is None:
            return None
        return replace(ended, present=roster.next)
    is_stuck = idle_for is not None and idle_for > STUCK_S
    if is_stuck or not living.issuperset(roster.donors):
        return ended
    return None


def _groups_to_fill(present: Voters, future: Voters) -> set[Group]:
    """The next groups. A stranded partition is left out, because it stays where it is."""
    groups = present.groups()
    kept = {part for part, group in future.stranded if group == groups[part]}
    return {group for part, group in enumerate(future.groups()) if part not in kept}


def _is_pointless(present: Voters, future: Voters, peers: Peers) -> bool:
    """Whether the roster would only shrink to voters that stop too."""
    statuses = map(peers.status_of, future.voter_ids())
    return future.voter_ids() < present.voter_ids() and all(status and status.leaves for status in statuses)
