"""The roster: which hosts vote, and which of them hold the states of each partition.

A voter is a random id on a disk, not a name. A host that returns with an empty disk is a new voter.
A renamed host is the old voter.

A roster changes in two steps, as in RAMBO (Lynch and Shvartsman, DISC 2002). First it names its ``next`` voters beside
the ``present`` ones. Every request then needs a majority of both, and the next voters copy the states. Then the next
voters become the present ones. A majority of the present voters decides each step, see ``agreement``.

A partition that has lost its majority can't be copied. It is *stranded*: it keeps its replicas through each change,
even those that no longer vote, until enough of them return.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from functools import lru_cache
from hashlib import blake2b
from typing import Annotated, Final

from msgspec import Meta, Struct

from barrel_p2p.storage.contract import PARTS

MAX_VOTERS: Final = 256  # The most hosts per kind.
ID_BITS: Final = 40  # The width of a roster's id, which must fit into the version of a state.

Number = Annotated[int, Meta(ge=0, le=1 << 62)]
Replicas = Annotated[int, Meta(ge=1, le=2 * MAX_VOTERS)]
Zone = Annotated[str, Meta(max_length=255)]
Group = frozenset[int]  # These voters hold a partition.
Stranded = tuple[Annotated[int, Meta(ge=0, lt=PARTS)], Annotated[Group, Meta(min_length=1, max_length=MAX_VOTERS)]]


class Voter(Struct, frozen=True, array_like=True, order=True):
    """``name`` is the name that the host had when the roster last changed."""

    voter_id: Number
    name: Annotated[str, Meta(max_length=255)]


class Voters(Struct, frozen=True, array_like=True):
    """Some voters, and which of them hold each partition.

    Attributes:
        replicas: The number of voters that hold a partition.
        zones: The zone of each member. Empty if all members hold all partitions, or until all zones are known.
        stranded: The partitions that keep an earlier group, each with that group. Only voters with zones have any.
        former: The replicas of stranded partitions that are not members. They hold states, but have no vote.
    """

    members: Annotated[tuple[Voter, ...], Meta(min_length=1, max_length=MAX_VOTERS)]
    replicas: Replicas
    zones: Annotated[tuple[Zone, ...], Meta(max_length=MAX_VOTERS)] = ()
    stranded: Annotated[tuple[Stranded, ...], Meta(max_length=PARTS)] = ()
    former: Annotated[tuple[Voter, ...], Meta(max_length=PARTS * MAX_VOTERS)] = ()

    def __post_init__(self) -> None:
        if (self.zones or self.stranded) and len(self.zones) != len(self.members):
            raise ValueError("each voter needs one zone")

    def voter_ids(self) -> Group:
        return frozenset(voter.voter_id for voter in self.members)

    def holders(self) -> Group:
        """The members, and the former voters that still hold a partition."""
        return frozenset(voter.voter_id for voter in (*self.members, *self.former))

    def zones_by_id(self) -> dict[int, str]:
        return {voter.voter_id: zone for voter, zone in zip(self.members, self.zones, strict=False)}

    def groups(self) -> tuple[Group, ...]:
        """The replicas of each partition."""
        return _groups(self)


class Roster(Struct, frozen=True, array_like=True):
    """One step in the life of a roster.

    Attributes:
        id: Random. Two rosters of one kind exist only by accident, or because somebody gave up on missing voters.
        generation: One more than that of the roster which this one replaces.
        created_ms: The wall time of its first step. It only breaks ties.
        parent: The roster that this one replaces, if that certainly has no state which this one lacks. Else 0.
        number: Counts the steps.
        donors: All next voters copy from these. A donor brings states from outside this roster, or is a present voter
            that is about to stop.
        floor: The promise of each key that has no row, see ``collection``.
        swept_in: The step that has last raised the floor.
    """

    id: Annotated[int, Meta(ge=1, lt=1 << ID_BITS)]
    generation: Number
    created_ms: int
    parent: Number
    number: Number
    present: Voters
    next: Voters | None = None
    donors: Annotated[tuple[Number, ...], Meta(max_length=MAX_VOTERS)] = ()
    floor: Number = 0
    swept_in: Number = 0

    @property
    def step(self) -> tuple[int, int]:
        return self.id, self.number

    def outranks(self, other: Roster) -> bool:
        """Whether the hosts of ``other`` should join this roster. An accidental roster is usually the younger one."""
        return (self.generation, -self.created_ms, self.id) > (other.generation, -other.created_ms, other.id)

    def sides(self) -> tuple[Voters, ...]:
        return (self.present,) if self.next is None else (self.present, self.next)

    def is_sweep(self) -> bool:
        return 0 < self.swept_in == self.number

    def voters(self) -> list[Voter]:
        """The present and the next voters, and the former ones that still hold a partition."""
        by_id = {}
        for side in self.sides():
            for voter in (*side.members, *side.former):
                by_id[voter.voter_id] = voter
        return list(by_id.values())

    def groups(self) -> list[tuple[Group, ...]]:
        """For each partition, the groups of which a request needs a majority each."""
        by_side = [side.groups() for side in self.sides()]
        return [tuple(dict.fromkeys(groups)) for groups in zip(*by_side, strict=True)]

    def dropped_by(self, voter_id: int) -> list[int]:
        """The partitions whose rows a voter drops at this step. During a change, any row may still be needed."""
        if self.next is not None or voter_id not in self.present.voter_ids():
            return []
        return [part for part, group in enumerate(self.present.groups()) if voter_id not in group]


def is_majority(voter_ids: Collection[int], group: Group) -> bool:
    return 2 * len(group.intersection(voter_ids)) > len(group)


def meets_every_majority(voter_ids: Collection[int], group: Group) -> bool:
    """Whether ``voter_ids`` have seen all that a majority of the group has done. Half of the group is enough."""
    return 2 * len(group.intersection(voter_ids)) >= len(group)


def are_majorities(voter_ids: Collection[int], groups: Iterable[Group]) -> bool:
    for group in groups:  # noqa: SIM110 - each save asks three times, and a generator would double the cost
        if not is_majority(voter_ids, group):
            return False
    return True


@lru_cache(maxsize=64)
def _groups(voters: Voters) -> tuple[Group, ...]:
    voter_ids = voters.voter_ids()
    stranded = dict(voters.stranded)
    zones = voters.zones_by_id()
    if len(voter_ids) <= voters.replicas:
        return tuple(stranded.get(part, voter_ids) for part in range(PARTS))
    scores = {voter_id: _scores(voter_id) for voter_id in voter_ids}
    groups = []
    for part in range(PARTS):
        preference_list = sorted(voter_ids, key=lambda voter_id: (scores[voter_id][part], voter_id))
        groups.append(stranded.get(part) or _spread(preference_list, zones, voters.replicas))
    return tuple(groups)


def _spread(preference_list: list[int], zones: Mapping[int, str], replicas: int) -> Group:
    """Take the first voter of each zone, then the second, and so on. Without zones this is plain rendezvous hashing."""
    counts: dict[str | None, int] = {}
    turns = {}
    for voter_id in preference_list:
        zone = zones.get(voter_id)
        counts[zone] = counts.get(zone, 0) + 1
        turns[voter_id] = counts[zone]
    in_turns = sorted(preference_list, key=turns.__getitem__)
    return frozenset(in_turns[:replicas])


@lru_cache(maxsize=2 * MAX_VOTERS)
def _scores(voter_id: int) -> tuple[bytes, ...]:
    return tuple(blake2b(voter_id.to_bytes(8) + bytes((part,)), digest_size=8).digest() for part in range(PARTS))
