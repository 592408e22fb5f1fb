"""Throttles that share a target. It is a queue that answers a fixed number of calls in each step."""

from collections import Counter, deque

import pytest

from barrel_p2p.entities.overload.throttle import HOST_LIMIT, LimitedCall, Outcome, Throttle

TIMEOUT = 5.0
STEP = 0.01
CAPACITY = 12  # calls in each step


class Target:
    """Drives the throttles as the limiter does."""

    def __init__(self, callers):
        self.now = 0.0
        self.throttles = [Throttle(self.now, is_key=False) for _ in range(callers)]
        self.queue = deque()

    def lower(self, throttle):
        """Let a whole window of calls time out, as in an outage."""
        calls = [LimitedCall("key", throttle, TIMEOUT, self.now, None, self.now) for _ in range(HOST_LIMIT + 1)]
        for call in calls:
            if throttle.join(call, self.now):
                throttle.occupy(call)
        for call in calls:
            throttle.leave(call, Outcome.LATE, self.now, is_blamed=True)

    def run(self, seconds, rates):
        """Each throttle gets its rate of calls in each step. Count their fates, for each throttle."""
        fates = {throttle: Counter() for throttle in self.throttles}
        for _ in range(round(seconds / STEP)):
            self.now += STEP
            for _ in range(min(CAPACITY, len(self.queue))):
                call = self.queue.popleft()
                is_late = self.now - call.since > TIMEOUT
                call.host.leave(call, Outcome.LATE if is_late else Outcome.ANSWERED, self.now, is_blamed=True)
                fates[call.host]["late" if is_late else "answered"] += 1
                self._advance(call.host, fates[call.host])
            for throttle, rate in zip(self.throttles, rates, strict=True):
                for _ in range(rate):
                    if throttle.rejects(TIMEOUT, self.now):
                        fates[throttle]["rejected"] += 1
                    elif throttle.join(call := LimitedCall("key", throttle, TIMEOUT, self.now, None), self.now):
                        self._send(call)
        return list(fates.values())

    def _advance(self, throttle, fates):
        while (call := throttle.take()) is not None:
            if throttle.is_late(call, self.now):
                fates["rejected"] += 1
            else:
                self._send(call)

    def _send(self, call):
        call.host.occupy(call)
        call.sent_at = self.now
        self.queue.append(call)


def test_a_lowered_limit_recovers_while_others_keep_a_queue():
    """The queue grows slowly, so no answer is quick. But each call has time to spare."""
    target, rates = Target(3), [4, 4, 5]
    target.lower(target.throttles[0])
    target.run(0.2, [0, CAPACITY, CAPACITY])
    target.run(2, rates)
    assert [list(fates) for fates in target.run(5, rates)] == [["answered"]] * 3


@pytest.mark.slow
@pytest.mark.parametrize("callers", [2, 3])
def test_the_past_of_a_caller_does_not_decide_its_share_of_a_short_queue(callers):
    target, rates = Target(callers), [3 * CAPACITY // callers] * callers
    target.lower(target.throttles[0])
    target.run(10, rates)
    for fates in target.run(10, rates):
        assert fates["late"] == 0
        assert fates["answered"] == pytest.approx(10 / STEP * CAPACITY / callers, rel=0.2)


@pytest.mark.parametrize("is_key", [True, False])
def test_a_slow_answer_takes_away_the_unused_permits_of_a_key_but_not_of_a_host(is_key):
    """Many callers that each stay far below their limits can still make a mailbox longer than the timeout."""
    throttle = Throttle(0.0, is_key=is_key)
    calls = [LimitedCall("key", throttle, TIMEOUT, 0.0, None, 0.0) for _ in range(10)]
    for call in calls:
        throttle.occupy(call)
    for call in calls[:2]:
        throttle.leave(call, Outcome.ANSWERED, TIMEOUT / 2, is_blamed=True)
    throttle.occupy(calls[0])
    assert throttle.join(calls[1], TIMEOUT) != is_key


@pytest.mark.parametrize(("first_s", "second_s", "factor"), [(0.01, 0.05, 4), (0.3, 0.3, 4), (0.01, 0.3, 2)])
def test_a_probe_raises_the_limit_unless_it_has_queued(first_s, second_s, factor):
    """In a rush, probes overtake a few calls all the time. The limit must not creep up while the queue grows."""
    throttle = Throttle(0.0, is_key=False)
    for _ in range(10 * HOST_LIMIT):
        if throttle.join(call := LimitedCall("key", throttle, TIMEOUT, 0.0, None, 0.0), 0.0):
            throttle.occupy(call)
    for seconds in first_s, second_s:
        assert throttle.release(throttle.sent(), 0.0, seconds)
        while (call := throttle.take()) is not None:
            throttle.occupy(call)
    assert len(throttle.in_flight) == factor * HOST_LIMIT


@pytest.mark.slow
def test_an_empty_throttle_stays_congested_until_it_has_rejected_nothing_between_two_looks():
    """One long turn of the caller can empty a throttle. Admitting the rush again would make the next one longer."""
    target = Target(1)
    target.run(5, [4 * CAPACITY])
    first_check, (throttle,) = target.now, target.throttles
    target.run(0.1, [4 * CAPACITY])
    target.run(3, [0])
    assert throttle.is_empty() and throttle.is_congested(first_check, target.now)
    assert not throttle.is_congested(target.now, target.now + STEP)
