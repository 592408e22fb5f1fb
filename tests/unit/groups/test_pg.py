"""A scope of ``pg`` whose peers send anything: it takes what is theirs to say, and no more than it has room for."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given

from barrel_p2p.distribution.flags import DEFAULT, OTP_27, Flags
from barrel_p2p.groups.memberships import MAX_TIMES
from barrel_p2p.groups.pg import Pg
from barrel_p2p.groups.pg_events import Discover, Join, Leave, Received, ScopeDown, Send, Show, Sync, Unwatch, Watch
from barrel_p2p.groups.pg_wire import decode, encode, version_of
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.keys import term_key, term_map
from barrel_p2p.term.types import Atom, Pid
from harness.names import NAMES, every
from harness.term.terms import terms

ERL, OTHER = Atom("erl@h"), Atom("other@h")
SCOPE = Pid(ERL, 1, 0, 1)
SYNC, JOIN, LEAVE, DISCOVER = Atom("sync"), Atom("join"), Atom("leave"), Atom("discover")


class Node:
    """A node with one peer. ``shown`` has how often each process is in each group, by its key."""

    def __init__(self) -> None:
        self.pg = Pg(Pid(Atom("me@h"), 1, 0, 1), list)
        self.shown: dict[tuple[Any, Pid], int] = {}
        self.actions: list[Any] = []

    def hear(self, *message: Any, source: Atom = ERL) -> None:
        self.tell(Received(source, message))

    def tell(self, event: Any) -> None:
        self.actions = self.pg.handle(event, now=0.0)
        for action in self.actions:
            if isinstance(action, Show):
                for group, pid, times in action.members:
                    self.shown[term_key(group), pid] = times
        self.shown = {member: times for member, times in self.shown.items() if times}

    def sync(self, *groups: Any, scope: Pid = SCOPE) -> None:
        self.hear(Atom("$gen_cast"), (SYNC, scope, list(groups)))


def pid(number: int, node: Atom = ERL) -> Pid:
    return Pid(node, number, 0, 1)


@every(NAMES, "group")
def test_a_node_speaks_for_its_own_processes_only(group: Any) -> None:
    node = Node()
    node.sync((group, [pid(1), pid(1)]), ("y", [pid(1, OTHER)]), ("z", "nonsense"), "nonsense")
    assert node.shown == {(term_key(group), pid(1)): 2}
    node.hear(JOIN, SCOPE, group, [pid(2), pid(1, OTHER), 7])
    node.hear(JOIN, SCOPE, group, pid(3), source=OTHER)
    node.hear(JOIN, pid(99), group, pid(3))
    assert node.shown == {(term_key(group), pid(1)): 2, (term_key(group), pid(2)): 1}
    node.hear(LEAVE, SCOPE, pid(1), [group, group, group, "unknown"])
    assert node.shown == {(term_key(group), pid(2)): 1}


@every(NAMES, "group")
def test_a_new_scope_process_takes_the_place_of_the_old_one(group: Any) -> None:
    node = Node()
    node.hear(DISCOVER, SCOPE, 2)  # a later OTP may add a version
    assert [type(action) for action in node.actions] == [Watch, Send, Send]
    node.sync((group, [pid(1)]))
    node.hear(DISCOVER, pid(50))
    assert Unwatch(SCOPE) in node.actions and node.shown == {}
    node.tell(ScopeDown(SCOPE))
    assert list(node.pg._peers) == [ERL], "the news of the old one is late"


@pytest.mark.slow
def test_the_members_of_a_peer_take_bounded_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("barrel_p2p.groups.pg.MAX_BYTES", 100_000)
    node = Node()
    node.sync(("x", [pid(number) for number in range(10_000)]))
    assert 100 < len(node.shown) < 400 and node.pg.refused["share_full"]
    node.sync()
    assert node.shown == {}
    for number in range(1000):
        node.hear(JOIN, SCOPE, b"%1000d" % number, pid(1))
    assert 20 < len(node.shown) < 100, "long names count"
    # Without a bound on the work, the first would take minutes.
    node.hear(LEAVE, SCOPE, [pid(1)] * 10_000, [b"x"] * 10_000)
    node.sync(*((b"%d" % number, [pid(1)]) for number in range(20_000)))
    assert len(node.shown) < 200
    node.sync(("x" * 5000, [pid(1)]))
    assert node.shown == {} and node.pg.refused.keys() == {"share_full", "bad_group", "too_many"}


@every(NAMES, "group")
def test_a_process_is_in_a_group_a_bounded_number_of_times(group: Any) -> None:
    node = Node()
    node.sync()
    node.hear(JOIN, SCOPE, group, [pid(1)] * (MAX_TIMES + 5))
    assert node.shown == {(term_key(group), pid(1)): MAX_TIMES} and node.pg.refused == {"too_often": 5}


@pytest.mark.slow
@given(terms())
def test_no_term_harms_the_scope(term: Any) -> None:
    node = Node()
    node.sync(("x", [pid(1)]))
    for message in (term, (JOIN, SCOPE, term, term), (LEAVE, SCOPE, term, [term]), (LEAVE, SCOPE, pid(1), [term])):
        decode(message, ERL)
        node.tell(Received(ERL, message))
    node.sync(("y", [pid(1)]), (term, [pid(2)]))
    assert node.shown[b"y", pid(1)] == 1


@every(NAMES, "group")
def test_the_messages_of_otp_29_are_read(group: Any) -> None:
    node, key = Node(), term_key(group)
    data = term_map([(group, [pid(1), pid(1)]), (Atom("foreign"), [pid(1, OTHER)])])
    node.hear(Atom("$gen_cast"), (Atom("local_data"), SCOPE, 1, data))
    assert node.shown == {(key, pid(1)): 2}
    node.hear(Atom("update"), SCOPE, [(group, [pid(2), pid(3, OTHER)], [pid(1), pid(2)]), "nonsense"])
    assert node.shown == {(key, pid(1)): 1, (key, pid(2)): 1}, "leaves come first"
    assert node.pg.refused == {}


@pytest.mark.parametrize("version", [0, 1])
def test_both_versions_tell_the_same(version: int) -> None:
    node, codec = Node(), Codec()
    for message in (
        Discover(SCOPE),
        Sync(SCOPE, [(1, [pid(1)]), (1.0, [pid(1)]), ([1], [pid(1), pid(1)])]),
        Join(SCOPE, 1, [pid(2)]),
        Leave(SCOPE, [pid(1)], [1, [1], [1]]),
    ):
        node.hear(*codec.decode(codec.encode(encode(message, version))))
    assert node.shown == {(term_key(1), pid(2)): 1, (term_key(1.0), pid(1)): 1}


def test_only_otp_29_gets_the_new_messages() -> None:
    assert [version_of(flags) for flags in (OTP_27, OTP_27 | Flags.NATIVE_RECORDS, DEFAULT)] == [0, 1, 0]
