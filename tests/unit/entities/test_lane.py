"""The limit of a lane follows the delay of its target, and not that of its own node."""

import pytest

from barrel_p2p.entities.overload.lane import Lane, LimitedCall


def fill(lane):
    calls = []
    while lane.join(call := LimitedCall("key", "host", 5.0, 0.0, None)):
        lane.occupy(call)
        call.sent_at = 0.0
        calls.append(call)
    lane.leave(call, 0.0, is_answered=False, is_late=False)
    return calls


@pytest.mark.parametrize(("lag", "restored"), [(0.001, 0), (1.0, 16)])
def test_a_late_event_loop_restores_a_limit_that_slow_answers_have_lowered(lag, restored):
    lane = Lane(32, 0.0)
    for call in fill(lane):
        lane.leave(call, 3.0, is_answered=True, is_late=False)
    assert len(fill(lane)) == 16
    lane.lagged(lag)
    assert len(fill(lane)) == restored
