"""The executor of the disk's threads."""

import subprocess
import sys
import threading

import pytest

from barrel_p2p.support.executors import OrderedExecutor, _threads_of


def test_work_runs_in_order_past_errors_and_cancellations_and_shutdown_waits_for_it():
    gate = threading.Event()
    done = []
    with OrderedExecutor("test") as executor:
        executor.submit(gate.wait, 30)
        failed = executor.submit(int, "no number")
        futures = [executor.submit(done.append, number) for number in range(4)]
        assert futures[1].cancel()
        gate.set()
    assert done == [0, 2, 3]
    assert isinstance(failed.exception(), ValueError)
    with pytest.raises(RuntimeError):
        executor.submit(int)


def test_as_many_functions_run_at_once_as_there_are_threads():
    meeting = threading.Barrier(3)
    gate = threading.Event()

    def meet():
        meeting.wait(30)
        assert gate.wait(30)

    with OrderedExecutor("test", threads=2) as executor:
        first = [executor.submit(meet) for _ in range(2)]
        last = executor.submit(gate.is_set)
        meeting.wait(30)
        gate.set()
    assert [future.result() for future in (*first, last)] == [None, None, True]


def test_an_idle_executor_has_no_thread():
    executor = OrderedExecutor("test")
    for _ in range(2):
        thread = executor.submit(threading.current_thread).result(30)
        thread.join(30)
        assert not thread.is_alive()


def test_the_caller_does_the_work_if_no_thread_can_start(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    _threads_of.cache_clear()  # Earlier tests may have left a spare thread.
    monkeypatch.setattr(threading.Thread, "start", refuse)
    assert OrderedExecutor("test").submit(threading.current_thread).result(0) is threading.current_thread()


FORK = """
import os, signal, threading
from barrel_p2p.support.executors import OrderedExecutor

gate = threading.Event()
with OrderedExecutor("test") as executor:
    executor.submit(gate.wait)
    if os.fork() == 0:
        signal.alarm(20)
    else:
        gate.set()
        assert os.wait()[1] == 0
"""


@pytest.mark.slow
def test_a_forked_child_does_not_wait_for_the_work_of_its_parent():
    subprocess.run([sys.executable, "-c", FORK], check=True, timeout=60)
