"""Timeouts of calls that share timers: each fires in time, and nothing is left behind."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p.process.deadlines import EXPIRED, MOST_TIMEOUTS, Deadlines
from barrel_p2p.testing.clock import Alarm
from harness.timeline import Timeline


class Clock(Timeline):
    """The part of an event loop that timers need, with a clock that the test moves. It keeps every timer."""

    def __init__(self) -> None:
        super().__init__()
        self.timers: list[Alarm] = []

    def time(self) -> float:
        return self.now

    def call_at(self, when: float, callback: Callable[..., None], *args: Any) -> Alarm:
        self.timers.append(timer := Alarm(callback, args))
        self.at(when, timer.ring)
        return timer

    def call_later(self, delay: float, callback: Callable[..., None], *args: Any) -> Alarm:
        return self.call_at(self.now + delay, callback, *args)


class Answer:
    """The part of a ``Waiter`` that a timeout needs. It records when it got its first result."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self.result: Any = None
        self.at: float | None = None

    def set_result(self, result: Any) -> None:
        if self.at is None:
            self.result, self.at = result, self.clock.now


@pytest.mark.slow
@given(
    st.lists(
        st.tuples(
            st.sampled_from([0, 1, 2, 50]),  # pause before the call
            st.sampled_from([0, 1, 5, 5, 5, 60]),  # its timeout
            st.one_of(st.none(), st.integers(0, 70)),  # seconds until the reply
        ),
        max_size=40,
    )
)
def test_each_call_without_a_reply_expires_in_time(calls: list[tuple[int, int, int | None]]) -> None:
    clock = Clock()
    deadlines = Deadlines(clock)
    made: list[tuple[Answer, int, float, int | None]] = []
    for pause, limit, answered in calls:
        clock.run(pause)
        one = Answer(clock)
        entry = deadlines.add(one, limit)
        made.append((one, limit, clock.now, answered))
        if answered is not None and answered < limit:
            clock.call_later(
                answered, lambda one=one, entry=entry: (one.set_result("answer"), deadlines.remove(one, entry))
            )
    clock.run(1000)
    for one, limit, begun, answered in made:
        if answered is not None and answered < limit:
            assert (one.result, one.at) == ("answer", begun + answered)
        else:
            assert (one.result, one.at) == (EXPIRED, begun + limit)
    assert not clock.step(), "no timer may stay once all calls are over"


def test_calls_with_the_same_timeout_share_one_timer() -> None:
    clock = Clock()
    deadlines = Deadlines(clock)
    for _ in range(1000):
        one = Answer(clock)
        deadlines.remove(one, deadlines.add(one, 5.0))
    assert len(clock.timers) == 1


def test_different_timeouts_get_timers_of_their_own() -> None:
    clock = Clock()
    deadlines = Deadlines(clock)
    for number in range(10 * MOST_TIMEOUTS):
        one = Answer(clock)
        deadlines.remove(one, deadlines.add(one, 5.0 + number / 1000))
    assert sum(timer._callback is not None for timer in clock.timers) == MOST_TIMEOUTS
