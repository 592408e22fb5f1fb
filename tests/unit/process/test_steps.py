"""A process is the coroutine of its task. asyncio and debuggers must see the user's function through it."""

from __future__ import annotations

import asyncio
import inspect
import subprocess
import sys
from typing import Any

import pytest

from barrel_p2p import exit, is_alive, receive, self_pid, send, spawn
from barrel_p2p.process.current import current_process


async def waits() -> None:
    await receive()


def task_of(pid: Any) -> Any:
    return current_process().runtime.find(pid).task


async def test_the_task_shows_the_function_and_where_it_waits(as_process: None) -> None:
    task = task_of(spawn(waits))
    assert inspect.getcoroutinestate(task.get_coro()) == inspect.CORO_CREATED
    await asyncio.sleep(0)
    assert inspect.getcoroutinestate(task.get_coro()) == inspect.CORO_SUSPENDED
    assert task.get_coro().__qualname__ == task.get_coro().__name__ == "waits"
    assert f"waits() running at {__file__}" in repr(task)
    assert [frame.f_code for frame in task.get_stack()] == [waits.__code__]
    assert task.get_coro().cr_await.cr_code is receive.__code__


async def test_a_task_that_is_written_in_python_runs_a_process(
    as_process: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    """nest_asyncio installs that class."""

    async def answers(to: Any) -> None:
        send(to, self_pid())
        await receive()

    monkeypatch.setattr(asyncio, "Task", asyncio.tasks._PyTask)
    returns, killed = spawn(answers, self_pid()), spawn(answers, self_pid())
    tasks = [task_of(returns), task_of(killed)]
    assert type(tasks[0]) is asyncio.tasks._PyTask
    assert [await receive(), await receive()] == [returns, killed]
    send(returns, "end")
    exit(killed, "kill")
    await asyncio.wait(tasks)
    assert not is_alive(returns) and not is_alive(killed)


async def test_a_process_that_is_cancelled_before_its_first_step_is_the_current_one(as_process: None) -> None:
    class Watchful:
        """Unlike a coroutine of Python, it sees an error that comes before its first step."""

        def throw(self, error: BaseException) -> None:
            seen.append(self_pid())
            raise error

        send = close = __await__ = throw

    seen: list[Any] = []

    pid = spawn(Watchful())
    task = task_of(pid)
    task.cancel()
    await asyncio.wait([task])
    assert seen == [pid]


AT_THE_END = """
import asyncio
from barrel_p2p import receive, spawn
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.term.types import Atom

async def works():
    try:
        await receive()
    finally:
        print("cleaned up")

async def start():
    runtime = Runtime(Atom("a@b"), 1)
    with runtime.block():
        task = runtime.find(spawn(works)).task
        await asyncio.sleep(0)
        return task

class Program:
    def __init__(self):
        self.loop = asyncio.new_event_loop()
        self.task = self.loop.run_until_complete(start())

    def __del__(self):
        self.task.cancel()
        self.task.add_done_callback(lambda task: self.loop.stop())
        self.loop.run_forever()
        print(self.task.cancelled())

program = Program()
"""


@pytest.mark.slow
def test_a_process_unwinds_while_the_interpreter_shuts_down() -> None:
    """Nothing can be imported then, and the extension has not met an unusual step before."""
    done = subprocess.run([sys.executable, "-c", AT_THE_END], capture_output=True, text=True, check=True)
    assert done.stdout == "cleaned up\nTrue\n", done.stderr
