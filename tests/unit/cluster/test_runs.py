"""Which reminders a node runs, and when."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from barrel_p2p.cluster.placement.rendezvous import RING_SIZE, partition
from barrel_p2p.cluster.reminders.kinds import check
from barrel_p2p.cluster.reminders.runs import (
    CLOCK_CHECK_MS,
    NEW_OWNER_DELAY_S,
    PER_TURN,
    RETRY_S,
    STALE,
    TURN_S,
    Changed,
    Ended,
    Job,
    Joined,
    Owned,
    Run,
    Runs,
)
from barrel_p2p.replication.entry import live_entry, tombstone
from barrel_p2p.replication.hlc import pack, to_term
from barrel_p2p.support.machine import StartTimer, TimerFired
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Reference
from harness.costs import work_of
from harness.names import NAMES, STATES, every, many

NOW = 1_795_337_344_000
ALL = range(RING_SIZE)


class RunsModel:
    """A node that owns everything and is ready, unless a test says otherwise. Each run ends at once."""

    def __init__(self) -> None:
        self.is_ready = True
        self.retry_s: float | None = None
        self.runs = Runs(is_ready=lambda _: self.is_ready, is_reserved=lambda _: False)
        self.timers: dict[Any, float] = {}
        self.tell(Owned("mail", ALL), -NEW_OWNER_DELAY_S)

    def remind(self, key: Any, after_ms: int, now: float = 0.0) -> None:
        self.tell(Changed(term_key(key), Job("mail", term_key(key), partition(key), NOW + after_ms, key)), now)

    def tell(self, event: Any, now: float) -> list[Any]:
        actions = self.runs.handle(event, now=now, wall_ms=NOW + round(now * 1000))
        self.timers |= {action.timer: action.at for action in actions if isinstance(action, StartTimer)}
        jobs = [action.job for action in actions if isinstance(action, Run)]
        for job in jobs:
            self.tell(Ended(job, self.retry_s), now)
        return [job.version for job in jobs]

    def next_timer(self) -> tuple[TimerFired, float]:
        timer = min(self.timers, key=self.timers.__getitem__)
        return TimerFired(timer), self.timers.pop(timer)

    def fired(self, until: float) -> list[tuple[float, Any]]:
        """Fire the timers that the machine has asked for. Returns each key with the time of its run."""
        done = []
        for _ in range(1000):
            if min(self.timers.values(), default=until + 1) > until:
                return done
            event, now = self.next_timer()
            done += [(now, key) for key in self.tell(event, now)]
        raise AssertionError("time stands still")


@pytest.fixture
def world() -> RunsModel:
    return RunsModel()


def test_the_machine_wakes_itself_for_each_reminder_and_then_rests(world: RunsModel) -> None:
    for key, after_ms in (("in ten minutes", 600_000), ("soon", 1500), ("with it", 1500), ("past", -4000)):
        world.remind(key, after_ms)
    assert world.fired(700.0) == [(0.0, "past"), (1.5, "soon"), (1.5, "with it"), (600.0, "in ten minutes")]
    assert world.timers == {}


@every(NAMES, "key")
def test_others_wait_and_a_new_owner_waits_for_the_news_of_the_former_one(key: Any, world: RunsModel) -> None:
    world.tell(Owned("mail", []), 0.0)
    world.remind(key, 0)
    assert world.fired(1.0) == []
    world.tell(Owned("mail", ALL), 1.0)
    assert world.fired(60.0) == [(1.0 + NEW_OWNER_DELAY_S, key)]


def test_a_node_that_joins_a_cluster_waits_for_its_news(world: RunsModel) -> None:
    world.tell(Joined(), 0.0)
    world.remind("new", 0)
    assert world.fired(60.0) == [(NEW_OWNER_DELAY_S, "new")]


def test_reminders_that_must_wait_hold_up_no_others(world: RunsModel) -> None:
    keys = list(NAMES.values())
    theirs, moved = partition(keys[0]), partition(keys[1])
    world.tell(Owned("mail", set(ALL) - {theirs, moved}), 0.0)
    world.tell(Owned("mail", set(ALL) - {theirs}), 0.0)
    for key in keys:
        world.remind(key, 1000)
    assert world.fired(60.0) == [
        *((1.0, key) for key in keys if partition(key) not in (theirs, moved)),
        *((NEW_OWNER_DELAY_S, key) for key in keys if partition(key) == moved),
    ]


def test_a_wall_clock_that_is_set_is_noticed_within_a_minute(world: RunsModel) -> None:
    world.remind("tomorrow", 86_400_000)
    assert list(world.timers.values()) == [CLOCK_CHECK_MS / 1000]


@pytest.mark.parametrize("due", [False, True])
@pytest.mark.parametrize("how", ["cancelled", "postponed"])
def test_a_reminder_does_not_fire_at_a_time_that_was_taken_back(how: str, due: bool, world: RunsModel) -> None:
    world.is_ready = False
    world.remind("invoice 17", 0 if due else 1000)
    world.remind("invoice 18", 2000)
    assert world.fired(0.0) == []
    if how == "cancelled":
        world.tell(Changed(term_key("invoice 17"), None), 0.0)
    else:
        world.remind("invoice 17", 5000)
    world.is_ready = True
    assert world.fired(10.0) == [(2.0, "invoice 18"), *([(5.0, "invoice 17")] if how == "postponed" else [])]


def test_a_reminder_that_waits_is_looked_at_again_and_fires_once(world: RunsModel) -> None:
    world.is_ready = False
    for _ in range(2):
        world.remind("invoice 17", 0)
    assert world.fired(2.5 * RETRY_S) == []
    world.is_ready = True
    assert world.fired(10.0) == [(3 * RETRY_S, "invoice 17")]
    assert world.timers == {}


def test_the_first_listener_gets_what_is_due_at_once(world: RunsModel) -> None:
    world.is_ready = False
    world.remind("invoice 17", 0)
    assert world.fired(0.25) == []
    world.is_ready = True
    world.tell(Owned("mail", ALL), 0.25)
    assert world.fired(10.0) == [(0.25, "invoice 17")]


def test_a_job_runs_again_until_it_is_dropped(world: RunsModel) -> None:
    world.retry_s = 5.0
    world.remind("invoice 17", 1000)
    assert [now for now, _ in world.fired(12.0)] == [1.0, 6.0, 11.0]
    world.tell(Changed(term_key("invoice 17"), None), 12.0)
    assert world.fired(60.0) == []


def test_a_crowd_of_reminders_is_done_in_quick_turns(world: RunsModel) -> None:
    for key in many(2 * PER_TURN + 1):
        world.remind(key, 1000)
    times = [now for now, _ in world.fired(60.0)]
    assert times == pytest.approx([1.0] * PER_TURN + [1.0 + TURN_S] * PER_TURN + [1.0 + 2 * TURN_S])


def test_clearing_away_replaced_reminders_keeps_the_others(world: RunsModel) -> None:
    for seconds in (5, 3, 4):
        world.remind(seconds, 1000 * seconds)
    for number in range(3 * STALE + 1):
        world.remind("postponed", 2000 + number % 2)
    assert len(world.runs._alarms) <= STALE + 9
    assert [(round(now), key) for now, key in world.fired(10.0)] == [(2, "postponed"), (3, 3), (4, 4), (5, 5)]


@pytest.mark.slow
@pytest.mark.parametrize("parts, retry_s", [(ALL, None), (ALL, 5.0), ([], None)])
def test_the_work_of_a_turn_does_not_grow_with_the_due_reminders(parts: Any, retry_s: float | None) -> None:
    def longest_turn(count: int) -> int:
        world = RunsModel()
        world.retry_s = retry_s
        world.tell(Owned("mail", parts), 0.0)
        for number in range(count):
            world.remind(number, 1000)
        works = []
        while min(world.timers.values(), default=10) < 7:
            works.append(work_of(partial(world.tell, *world.next_timer())).calls)
        assert len(works) < 3 * count / PER_TURN + 20
        return max(works)

    assert longest_turn(12 * PER_TURN) < 1.5 * longest_turn(2 * PER_TURN)


def test_a_malformed_reminder_of_another_node_is_refused() -> None:
    stamp, node = pack(NOW), Atom("b@h")
    good = (NOW, STATES["record"], to_term(stamp))
    assert check(live_entry("invoice 17", good, node, stamp)) is None is check(tombstone("invoice 17", stamp))
    for value in (None, list(good), good[:2], (*good, 1), ("soon", *good[1:]), (*good[:2], 7)):
        assert check(live_entry("invoice 17", value, node, stamp)) == "invalid_value"
    with pytest.raises(ValueError, match="no portable hash"):
        check(tombstone(Reference(node, 1, (1, 2, 3)), stamp))
