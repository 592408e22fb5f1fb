"""A thread that builds a large term shares the interpreter with a busy event loop."""

import ctypes
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

from barrel_p2p.term.codec import give_way

STEP_S = 0.01  # of the event loop's work


@pytest.fixture
def only_voluntary_switches():
    interval = sys.getswitchinterval()
    sys.setswitchinterval(60)
    yield
    sys.setswitchinterval(interval)


@pytest.mark.unix("it calls usleep")
def test_a_thread_works_longer_after_it_has_waited_for_a_busy_event_loop(only_voluntary_switches):
    """A thread that the machine wakes late hasn't waited for the interpreter. So not each slice is long."""
    steps = []

    def work_until_a_step():
        """The seconds until the ``give_way`` that has let the event loop work."""
        seen = len(steps)
        began = paused = time.perf_counter()
        while len(steps) == seen:
            paused = time.perf_counter()
            give_way()
        return paused - began

    def count_long_slices():
        slices = (work_until_a_step() for _ in range(300))
        long_slices = (seconds for seconds in slices if seconds > 0.003)
        return len(list(islice(long_slices, 20)))

    with ThreadPoolExecutor(1) as pool:
        long_slices = pool.submit(count_long_slices)
        while not long_slices.done():
            steps.append(ctypes.PyDLL(None).usleep(round(STEP_S * 1e6)))  # holds the GIL, as computing does
            time.sleep(0.001)
    assert long_slices.result() == 20
