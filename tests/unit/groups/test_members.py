"""The members of a group, as a node lists them."""

from __future__ import annotations

from barrel_p2p.groups.members import OVERLAY, PG, Members, group_key
from barrel_p2p.term.types import Atom, Pid

HERE, THERE = Atom("here@h"), Atom("there@h")
SCOPE = Atom("pg")
KEY = group_key(SCOPE, "workers")


def tell(members: Members, pids: list[Pid], times: int, source: int = OVERLAY) -> None:
    members.update(source, [((SCOPE, "workers", pid), times) for pid in pids])


def test_the_local_members_are_those_of_this_node_in_the_order_of_their_joins() -> None:
    members = Members(HERE)
    first, other, second = Pid(HERE, 2, 0, 1), Pid(THERE, 1, 0, 1), Pid(HERE, 1, 0, 1)
    assert members.local(KEY) == []
    tell(members, [first, other, second], 1)
    assert members.local(KEY) == [first, second]
    tell(members, [first, other], 2, PG)
    assert members.local(KEY) == [first, first, second]
    tell(members, [first], 0, PG)
    assert members.local(KEY) == [first, second]
    tell(members, [first, second], 0)
    assert members.local(KEY) == [] and members.of(KEY) == [other, other]
