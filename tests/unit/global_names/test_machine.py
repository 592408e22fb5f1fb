"""The machine of ``global`` alone: what it says to a peer, what it refuses, what it forgets."""

from __future__ import annotations

import logging
import random
from typing import Any

import pytest

from barrel_p2p.global_names import core, events, locking, partitions, sessions
from barrel_p2p.global_names.core import Locks, Names, pid_order
from barrel_p2p.global_names.coroutines import Scheduler
from barrel_p2p.global_names.machine import GlobalNames
from barrel_p2p.global_names.wire import speaker
from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Export, Pid

ME = Atom("me@h")
PEER = Atom("peer@h")
THIRD = Atom("third@h")
SERVER = Pid(ME, 5, 0, 1)
HIS = Pid(PEER, 7, 0, 1)
METHOD = Export(Atom("global"), Atom("random_exit_name"), 3)
GLOBAL = Atom("global")


class Story:
    """One machine, and a test that plays the rest of the world."""

    def __init__(self, *, mesh: bool = True) -> None:
        self.machine = GlobalNames(ME, SERVER, 1, mesh=mesh, rng=random.Random(1), is_foreign=lambda node: node != ME)
        self.now = 0.0
        self.timers: dict[Any, float] = {}
        self.actions: list[events.Action] = []
        self.pids = 100

    def tell(self, event: events.Event) -> list[events.Action]:
        """Handle an event. Returns the actions without the timers."""
        actions = []
        for action in self.machine.handle(event, now=self.now):
            if isinstance(action, StartTimer):
                self.timers[action.timer] = action.at
            elif isinstance(action, StopTimer):
                self.timers.pop(action.timer, None)
            else:
                actions.append(action)
        self.actions += actions
        return actions

    def wait(self, seconds: float) -> list[events.Action]:
        """Let time pass. Returns the actions of that time."""
        end, actions = self.now + seconds, []
        while self.timers and min(self.timers.values()) <= end:
            timer = min(self.timers, key=self.timers.__getitem__)
            self.now = max(self.now, self.timers.pop(timer))
            actions += self.tell(TimerFired(timer))
        self.now = end
        return actions

    def cast(self, *message: Any) -> list[events.Action]:
        term = tuple([Atom(m) if i == 0 else m for i, m in enumerate(message)])
        return self.tell(events.CastIn(speaker(term) or PEER, term))

    def inform(self, *message: Any) -> list[events.Action]:
        term = tuple([Atom(m) if i == 0 else m for i, m in enumerate(message)])
        return self.tell(events.Received(term[1], term))

    def call(self, sender: Pid, *request: Any) -> Any:
        """The reply to a call, or None."""
        term = tuple([Atom(r) if i == 0 else r for i, r in enumerate(request)])
        for action in self.tell(events.Called((sender, Atom("tag")), term if len(term) > 1 else term[0])):
            if isinstance(action, events.Reply):
                return action.value
        return None

    def pid(self, node: Atom = PEER) -> Pid:
        self.pids += 1
        return Pid(node, self.pids, 0, 1)

    def answer(self, actions: list[events.Action], value: Any = True) -> list[events.Action]:
        """Answer every call in ``actions``, and the calls that follow."""
        result = list(actions)
        forgotten = [action.number for action in actions if isinstance(action, events.Forget)]
        for action in actions:
            if isinstance(action, events.Call) and action.number not in forgotten:
                result += self.answer(self.tell(events.Answered(action.number, value)), value)
        return result

    def meet(self, peer: Atom = PEER, version: int = 8, names: Any = (), python: bool = False) -> list[events.Action]:
        """Go through a session with a peer, who lets us begin; it knows nobody."""
        (init,) = self.tell(events.NodeUp(peer, python))
        assert isinstance(init, events.Cast)
        tag = init.message[1][1]
        his = Pid(peer, 7, 0, 1)
        self.cast("init_connect", (version, 55), peer, (Atom("locker"), Atom("x"), {}, his))
        actions = self.answer(self.wait(4))
        lock_sets = [o.message for o in casts(actions, "lock_set")]
        assert lock_sets and lock_sets[0][1:3] == (SERVER, True)
        more = self.cast("lock_set", his, True, [], *([tag] if version >= 8 else []))
        assert casts(more, "exchange")
        more = self.cast("exchange", peer, list(names), [], tag)
        (resolved,) = casts(more, "resolved")
        assert resolved.node == peer and resolved.message[-1] == 55
        return self.cast("resolved", peer, [], [], Atom("unused"), [], tag)


def casts(actions: list[events.Action], kind: str) -> list[events.Cast]:
    return [action for action in actions if isinstance(action, events.Cast) and action.message[0] == kind]


def sends(actions: list[events.Action], kind: str) -> list[events.Send]:
    return [action for action in actions if isinstance(action, events.Send) and action.message[0] == kind]


@pytest.fixture
def story() -> Story:
    return Story()


def test_terms_that_erlang_takes_for_one_are_one_name() -> None:
    assert term_key("x") == term_key(b"x") != term_key(Atom("x"))
    assert term_key(("a", ["b", {"c": 1}])) == term_key((b"a", [b"b", {b"c": 1}]))
    assert len({term_key(1), term_key(1.0), term_key(True)}) == 3


def test_pids_are_ordered_as_erlang_orders_them() -> None:
    """Measured with OTP 25: serial, number, node, creation."""
    a, b = Atom("a@h"), Atom("b@h")
    ordered = [Pid(b, 1, 0, 1), Pid(a, 2, 0, 1), Pid(a, 7, 0, 1), Pid(a, 7, 0, 2), Pid(b, 7, 0, 1), Pid(a, 1, 1, 1)]
    mixed = list(ordered)
    random.Random(1).shuffle(mixed)
    assert sorted(mixed, key=pid_order) == ordered


@pytest.mark.parametrize("version", [7, 8, 9])
def test_a_session_ends_with_the_names_of_both_and_no_lock(version: int, story: Story) -> None:
    theirs = story.pid()
    story.meet(version=version, names=[(Atom("x"), theirs, METHOD)])
    assert story.machine.whereis(Atom("x")) == theirs
    assert story.machine.known == [PEER]
    assert not story.machine.locked
    assert events.Monitor in [type(action) for action in story.actions]
    ends = [o.request for o in story.actions if isinstance(o, events.Call) and o.request[0] == "del_lock"]
    assert ends == [(Atom("del_lock"), (GLOBAL, [SERVER, HIS]))]


def test_a_peer_of_version_7_gets_the_messages_it_knows(story: Story) -> None:
    story.meet(version=7)
    assert [len(o.message) for o in casts(story.actions, "lock_set")] == [4]
    assert not sends(story.actions, "init_connect_ack")
    story = Story()
    story.meet()
    assert [len(o.message) for o in casts(story.actions, "lock_set")] == [5]
    assert sends(story.actions, "init_connect_ack")[0].message[1:] == (
        ME,
        55,
        casts(story.actions, "init_connect")[0].message[1][1],
    )


def test_a_node_that_takes_no_part_is_not_answered(story: Story) -> None:
    assert story.cast("init_connect", (8, 1), PEER, (Atom("locker"), Atom("x"), {}, HIS)) == []
    assert story.call(HIS, "set_lock", (GLOBAL, HIS)) is None
    assert not story.machine.locked
    assert story.call(HIS, "register", Atom("x"), HIS, Atom("none")) is None
    mine, other = (Atom("res"), Atom("a")), (Atom("res"), Atom("b"))
    assert story.call(HIS, "set_lock", mine) is True, "but for a lock that has nothing to do with names"
    assert story.call(HIS, "set_lock", other) is False
    assert story.call(HIS, "del_lock", mine) is True
    assert story.call(HIS, "set_lock", other) is True


def test_a_third_node_is_told_of_new_nodes_before_the_lock_goes(story: Story) -> None:
    story.meet(THIRD)
    actions = story.meet(PEER)
    kinds = [
        o.message[0] if isinstance(o, events.Cast) else o.request[0]
        for o in actions
        if isinstance(o, (events.Cast, events.Call)) and o.node == THIRD
    ]
    assert kinds == ["new_nodes", "del_lock"]
    (told,) = casts(actions, "new_nodes")
    assert told.message[4] == [(PEER, 8)] and (Atom("lock"), (GLOBAL, [SERVER, HIS])) in told.message[5]


def test_nodes_that_a_peer_knows_are_connected_to_and_told(story: Story) -> None:
    story.meet()
    lock = (GLOBAL, HIS)
    actions = story.cast("new_nodes", PEER, [], [], [(THIRD, 8)], [(Atom("lock"), lock)])
    assert events.Connect(THIRD) in actions and THIRD in story.machine.known
    story.tell(events.NodeUp(THIRD))
    assert casts(story.tell(events.Connected(THIRD, True)), "in_sync") == [
        events.Cast(THIRD, (Atom("in_sync"), ME, True))
    ]


def test_a_known_node_that_cannot_be_reached_is_forgotten_and_not_held_against_it(story: Story) -> None:
    story.meet()
    story.cast("new_nodes", PEER, [], [], [(THIRD, 8)], [])
    actions = story.tell(events.Connected(THIRD, False))
    assert story.machine.known == [PEER]
    assert not sends(actions, "lost_connection")


def test_a_wrong_ack_begins_the_session_anew(story: Story) -> None:
    (init,) = story.tell(events.NodeUp(PEER))
    assert isinstance(init, events.Cast)
    story.cast("init_connect", (8, 55), PEER, (Atom("locker"), Atom("x"), {}, HIS))
    actions = story.inform("init_connect_ack", PEER, 12345, 55)
    assert sends(actions, "cancel_connect")
    (again,) = casts(actions, "init_connect")
    assert again.message[1][1] > init.message[1][1]


def test_a_session_that_does_not_end_is_begun_anew_and_gives_the_lock_back(story: Story) -> None:
    (init,) = story.tell(events.NodeUp(PEER))
    assert isinstance(init, events.Cast)
    story.cast("init_connect", (8, 55), PEER, (Atom("locker"), Atom("x"), {}, HIS))
    story.answer(story.wait(1))
    story.cast("lock_set", HIS, True, [], init.message[1][1])
    assert story.machine.locked
    actions = story.wait(sessions.SESSION_SECONDS + sessions.GRACE_SECONDS)
    assert not story.machine.locked
    assert sends(actions, "cancel_connect") == [events.Send(PEER, (Atom("cancel_connect"), ME, 55))]
    assert casts(actions, "init_connect")


def test_a_peer_that_never_answers_lock_set_is_given_up_for_the_moment(story: Story) -> None:
    story.tell(events.NodeUp(PEER))
    story.cast("init_connect", (8, 55), PEER, (Atom("locker"), Atom("x"), {}, HIS))
    story.answer(story.wait(0.5))
    assert story.machine.locked
    story.wait(locking.AGREE_SECONDS)
    assert not story.machine.locked


def test_a_peer_that_does_not_answer_calls_refuses(story: Story) -> None:
    story.meet()
    story.tell(events.ChangeAsked(1, "x", story.pid(ME), METHOD))
    actions = story.wait(core.CALL_SECONDS)
    assert not story.machine.locked
    assert [o for o in actions if isinstance(o, events.Call) and o.request[0] == "del_lock"]
    assert events.Done(1, True) not in story.actions


def test_a_change_that_is_abandoned_while_another_is_made_is_dropped() -> None:
    story = Story(mesh=False)
    story.meet(python=True)
    actions = story.tell(events.ChangeAsked(1, "x", story.pid(ME), METHOD))
    story.tell(events.ChangeAsked(2, "y", story.pid(ME), METHOD))
    while not (calls := [o for o in actions if isinstance(o, events.Call)]) or calls[0].request[0] != "whereis_name":
        actions = story.tell(events.Answered(calls[0].number, True))
    story.tell(events.Abandoned(2))
    assert events.Done(1, True) in story.answer(story.tell(events.Answered(calls[0].number, None)), Atom("yes"))
    assert story.machine.registered == ["x"] and not story.machine.locked


def test_the_lock_is_released_before_the_peers_answer(story: Story) -> None:
    story.meet()
    actions = story.tell(events.ChangeAsked(1, "x", story.pid(ME), METHOD))
    while not (calls := [o for o in actions if isinstance(o, events.Call)]) or calls[0].request[0] == "set_lock":
        actions = story.tell(events.Answered(calls[0].number, True))
    assert [call.request[0] for call in calls] == ["register", "del_lock"] and not story.machine.locked
    assert events.Done(1, True) not in story.actions
    assert events.Done(1, True) in story.tell(events.Answered(calls[0].number, Atom("yes")))


def test_a_change_that_has_waited_long_is_tried_soon_after_the_lock_is_free(story: Story) -> None:
    story.meet()
    assert story.call(HIS, "set_lock", (GLOBAL, HIS)) is True
    assert not story.tell(events.ChangeAsked(1, "x", story.pid(ME), METHOD))
    story.wait(60)
    assert story.call(HIS, "del_lock", (GLOBAL, HIS)) is True
    assert events.Done(1, True) in story.answer(story.wait(0.1), True)


def test_a_lock_ends_with_its_holder_and_a_late_change_is_refused(story: Story) -> None:
    story.meet()
    holder, named = story.pid(), story.pid()
    assert story.call(holder, "set_lock", (GLOBAL, holder)) is True
    assert story.call(HIS, "set_lock", (GLOBAL, HIS)) is False
    watch = next(o for o in reversed(story.actions) if isinstance(o, events.Monitor))
    story.tell(events.Down(watch.number))
    assert not story.machine.locked
    assert story.call(holder, "register", Atom("late"), named, METHOD) == "no"
    assert story.machine.whereis(Atom("late")) is None
    assert story.call(HIS, "set_lock", (GLOBAL, HIS)) is True
    assert story.call(HIS, "del_lock", (GLOBAL, HIS)) is True
    assert story.call(HIS, "register", Atom("y"), named, METHOD) == "yes"


def test_names_and_locks_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    for limit in ("MAX_NAMES", "MAX_LOCKS", "MAX_KNOWN"):
        monkeypatch.setattr(core, limit, 10)
    story = Story()
    story.meet()
    for i in range(20):
        story.call(HIS, "register", i, story.pid(), METHOD)
        story.call(HIS, "set_lock", (i, i))
    story.cast("new_nodes", PEER, [], [], [Atom(f"n{i}@h") for i in range(50)], [])
    assert len(story.machine.registered) == len(story.machine.locked) == len(story.machine.known) == 10
    errors = [o for o in story.actions if isinstance(o, events.Log) and o.level == logging.ERROR]
    assert len(errors) == 1  # said once
    assert story.call(HIS, "register", 3, story.pid(), METHOD) == "yes"  # a name that is there can change hands


def test_names_and_locks_have_a_budget_of_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(core, "MAX_TOTAL", 1_000_000, raising=False)
    story = Story()
    story.meet()
    for again in range(2):
        pids = [story.pid() for _ in range(50)]
        for i, pid in enumerate(pids):
            story.call(HIS, "register", bytes([i]) * 50_000, pid, METHOD)
            story.call(HIS, "set_lock", (bytes([i]) * 50_000, i))
        assert len(story.machine.registered) == 19, again
        assert len(story.machine.locked) == 19, again
        for i in range(50):
            story.call(HIS, "unregister", bytes([i]) * 50_000)
            story.call(HIS, "del_lock", (bytes([i]) * 50_000, i))


# --- partitions -------------------------------------------------------------------------------------------------------


def test_the_loss_of_an_erlang_node_is_its_own_to_report(story: Story) -> None:
    story.meet(THIRD)
    story.meet(PEER)
    assert not sends(story.tell(events.NodeDown(PEER)), "lost_connection")


def test_the_loss_of_a_node_of_this_library_is_reported(story: Story) -> None:
    story.meet(THIRD)
    story.meet(PEER, python=True)
    (report,) = sends(story.tell(events.NodeDown(PEER)), "lost_connection")
    assert report.node == THIRD and report.message[1] == ME and report.message[4] == PEER


def test_a_reported_loss_is_passed_on_once_and_the_lost_node_left(story: Story) -> None:
    story.meet(THIRD)
    story.meet(PEER)
    reporter = Atom("far@h")
    actions = story.inform("lost_connection", reporter, 17, 3, PEER)
    assert [o.node for o in sends(actions, "lost_connection")] == [THIRD, PEER]
    assert sends(actions, "remove_connection") == [events.Send(PEER, (Atom("remove_connection"), ME))]
    assert story.machine.known == [THIRD]
    assert story.inform("lost_connection", reporter, 17, 3, PEER) == []
    assert story.inform("lost_connection", reporter, 17, 2, PEER) == []
    assert events.Disconnect(PEER) in story.wait(10)  # it did not disconnect
    assert not sends(story.tell(events.NodeDown(PEER)), "lost_connection")


def test_nobody_speaks_for_another_node(story: Story) -> None:
    story.meet(THIRD)
    story.meet(PEER)
    for said in (
        ("remove_connection", PEER),
        ("cancel_connect", PEER, 1),
        ("lock_set", HIS, True, [], 1),
        ("new_nodes", PEER, [(Atom("insert"), ("x", HIS, METHOD))], [], [], []),
    ):
        term = (Atom(said[0]), *said[1:])
        for event in (events.Received(THIRD, term), events.CastIn(THIRD, term)):
            assert all(isinstance(action, events.Log) for action in story.tell(event)), said
    assert story.machine.known == [THIRD, PEER] and not story.machine.registered


def test_others_are_believed_about_nodes_that_are_just_gone(story: Story) -> None:
    """They pass on a report that its sender could not bring to all. No other member can part two nodes like this."""
    for node in (THIRD, PEER, Atom("far@h")):
        story.meet(node)
    relayed = events.Received(THIRD, (Atom("lost_connection"), Atom("far@h"), 17, 3, PEER))
    assert story.tell(relayed) == []
    story.tell(events.NodeDown(Atom("far@h")))
    story.wait(partitions.RELAY_SECONDS + 1)
    assert story.tell(relayed) == []
    story.meet(Atom("far@h"))
    story.tell(events.NodeDown(Atom("far@h")))
    assert sends(story.tell(relayed), "remove_connection") and story.machine.known == [THIRD]


def test_a_node_that_reports_many_losses_is_left_itself(story: Story) -> None:
    story.meet(THIRD)
    lost = [Atom(f"n{number}@h") for number in range(partitions.MAX_PARTINGS + 1)]
    for node in lost:
        story.meet(node)
    for number, node in enumerate(lost):
        story.inform("lost_connection", THIRD, 17, number, node)
    assert story.machine.known == lost[-1:]


def test_who_is_asked_to_go_goes_and_does_not_report_it(story: Story) -> None:
    story.meet(THIRD)
    story.meet(PEER, python=True)
    assert events.Disconnect(PEER) in story.inform("remove_connection", PEER)
    assert not sends(story.tell(events.NodeDown(PEER)), "lost_connection")
    assert story.machine.known == [THIRD]


def test_without_a_mesh_nobody_is_left() -> None:
    story = Story(mesh=False)
    story.meet(PEER, python=True)
    assert story.inform("lost_connection", THIRD, 17, 3, PEER) == []
    assert story.machine.known == [PEER]


def test_without_a_mesh_a_session_locks_no_third_node() -> None:
    story = Story(mesh=False)
    story.meet(THIRD, python=True)
    before = len(story.actions)
    story.meet(PEER, python=True)
    assert story.machine.known == [THIRD, PEER]
    assert not [action for action in story.actions[before:] if getattr(action, "node", PEER) == THIRD]


def test_without_a_mesh_a_peer_has_the_last_word_on_its_own_processes() -> None:
    story = Story(mesh=False)
    story.meet(THIRD, python=True)
    story.tell(events.NodeUp(PEER, python=True))
    before, after = story.pid(), story.pid()
    for name in ("x", "y"):
        assert story.call(HIS, "register", name, before, METHOD) == "yes"
    story.tell(events.NodeDown(PEER))
    story.meet(PEER, names=[("x", after, METHOD)], python=True)
    assert not any(isinstance(action, events.Resolve) for action in story.actions)
    assert story.machine.registered == ["x"] and story.machine.whereis("x") == after


@pytest.mark.parametrize(
    "message",
    [
        (), ("x",), [], 7, None, "text", {1: 2}, (Atom("init_connect"),), (Atom("init_connect"), 8, 1, 2),
        (Atom("init_connect"), (-1, 1), PEER, (1, 2, 3, HIS)), (Atom("init_connect"), (8, 1), THIRD, (1, 2, 3, HIS)),
        (Atom("exchange"), PEER, 1, 2, 3), (Atom("resolved"), PEER, 1, 2, 3, 4, 5), (Atom("lock_set"), HIS, 1, 2, 3),
        (Atom("new_nodes"), PEER, [(Atom("insert"), 1)], 2, 3, 4), (Atom("in_sync"), 1, 2), (Atom("withdraw"), 1, 2),
        (Atom("lost_connection"), 1, 2, 3, 4), (Atom("set_lock"), 1), (Atom("register"), 1, 2, 3), (Atom("sync"), [1]),
    ],
)  # fmt: skip
def test_nonsense_is_dropped(message: Any, story: Story) -> None:
    story.meet()
    for event in (
        events.CastIn(PEER, message),
        events.Received(PEER, message),
        events.Called((HIS, 1), message),
        events.Called(1, message),
    ):
        story.tell(event)
    assert story.machine.known == [PEER] and story.machine.registered == []


def test_a_name_too_deep_to_compare_is_refused(story: Story) -> None:
    story.meet()
    name: Any = 1
    for _ in range(900):
        name = [name]
    assert story.call(HIS, "register", name, story.pid(), METHOD) is None
    assert story.call(HIS, "set_lock", (name, 1)) is None


@pytest.mark.parametrize("large", [b"x" * (70 << 10), [1] * (70 << 10), {Atom("k"): b"x" * (70 << 10)}])
def test_names_functions_and_locks_are_bounded_in_size(large: Any) -> None:
    names = Names(Scheduler())
    assert not names.insert(large, HIS, METHOD) and not names.insert("name", HIS, large) and not names.entries
    assert names.insert("name", HIS, METHOD)
    locks = Locks(Scheduler())
    assert not locks.set(large, HIS, HIS) and not locks.set("lock", large, HIS) and not locks.locks
    assert locks.set("lock", HIS, HIS)
