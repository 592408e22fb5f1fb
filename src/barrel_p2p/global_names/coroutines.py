"""Coroutines inside a state machine, which resumes them without an event loop.

OTP runs the locker and the registrar of ``global`` as processes. Here each is a coroutine, so the machine stays pure. A
coroutine may await ``Receive``, ``Answers`` and ``sleep``, and nothing of ``asyncio``.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Coroutine, Generator
from functools import partial
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.global_names.events import Action, Forget, Monitor
from barrel_p2p.support.machine import StartTimer, StopTimer
from barrel_p2p.term.types import Atom, Pid

MAX_INBOX: Final = 10_000
"""Messages that a coroutine hasn't received. The oldest are dropped. There are only a few for each connecting peer."""
TIMEOUT: Final = object()


class Receive(Struct):
    """``await Receive(match, seconds)`` returns the first message that matches, or ``TIMEOUT``."""

    match: Callable[[Any], bool] = lambda message: True
    seconds: float | None = None

    def __await__(self) -> Generator[Receive, Any, Any]:
        return (yield self)


def sleep(seconds: float) -> Receive:
    return Receive(lambda message: False, seconds)


class Answers(Struct):
    """``await`` returns the answers to actions with a number, by node.

    There is no answer of a node that is down. An answer that takes longer than ``seconds`` is ``TIMEOUT``.
    """

    seconds: float | None = None
    missing: dict[int, Atom] = field(default_factory=dict)
    answers: dict[Atom, Any] = field(default_factory=dict)  # until the wait ends

    def __await__(self) -> Generator[Answers, dict[Atom, Any], dict[Atom, Any]]:
        return (yield self)


class Task(Struct, eq=False):
    """A running coroutine, and the messages that it hasn't received. Its timer has the task as name."""

    coroutine: Coroutine[Any, Any, None]
    inbox: deque[Any] = field(default_factory=deque)
    wait: Receive | Answers | None = None
    ended: bool = False


class Scheduler:
    """Runs the coroutines of one machine, and collects its actions in ``out``."""

    def __init__(self) -> None:
        self.now = 0.0
        self.out: list[Action] = []
        self._numbers = 0
        self._ready: deque[tuple[Task, Any]] = deque()
        self._awaited: dict[int, Callable[..., None]] = {}  # what to do when the action with that number has ended

    def emit(self, action: Action) -> None:
        self.out.append(action)

    def number(self) -> int:
        """A new number, greater than all before."""
        self._numbers += 1
        return self._numbers

    def monitor(self, pid: Pid, died: Callable[[], None], *, is_lasting: bool = False) -> int:
        """Call ``died`` when a process has ended. Returns a number for ``forget``."""
        number = self.number()
        self._awaited[number] = died
        self.emit(Monitor(number, pid, is_lasting))
        return number

    def ended(self, number: int, *answer: Any) -> None:
        """An action with a number has ended. There is no answer if it failed, and none of a ``Monitor``."""
        awaited = self._awaited.pop(number, None)
        if awaited is not None:
            awaited(*answer)

    def forget(self, number: int) -> None:
        self._awaited.pop(number, None)
        self.emit(Forget(number))

    # --- coroutines ---------------------------------------------------------------------------------------------------

    def start(self, coroutine: Coroutine[Any, Any, None]) -> Task:
        task = Task(coroutine)
        self._ready.append((task, None))
        return task

    def cancel(self, task: Task) -> None:
        self._end_wait(task)
        task.ended = True
        task.coroutine.close()

    def deliver(self, task: Task, message: Any) -> None:
        if isinstance(task.wait, Receive) and task.wait.match(message):
            self._resume(task, message)
            return
        task.inbox.append(message)
        if len(task.inbox) > MAX_INBOX:
            task.inbox.popleft()

    def timed_out(self, task: Task) -> None:
        wait = task.wait
        if isinstance(wait, Answers):
            self._resume(task, wait.answers | dict.fromkeys(wait.missing.values(), TIMEOUT))
        else:
            self._resume(task, TIMEOUT)

    def run(self) -> None:
        """Resume every coroutine that can go on."""
        while self._ready:
            task, value = self._ready.popleft()
            if not task.ended:
                try:
                    wait = task.coroutine.send(value)
                except StopIteration:
                    task.ended = True
                else:
                    self._begin_wait(task, wait)

    def _begin_wait(self, task: Task, wait: Receive | Answers) -> None:
        if isinstance(wait, Receive):
            for position, message in enumerate(task.inbox):
                if wait.match(message):
                    del task.inbox[position]
                    self._ready.append((task, message))
                    return
        elif wait.missing:
            for number in wait.missing:
                self._awaited[number] = partial(self._answered, task, wait, number)
        else:
            self._ready.append((task, wait.answers))
            return
        task.wait = wait
        if wait.seconds is not None:
            self.emit(StartTimer(task, self.now + wait.seconds))

    def _answered(self, task: Task, wait: Answers, number: int, *answer: Any) -> None:
        node = wait.missing.pop(number)
        if answer:
            wait.answers[node] = answer[0]
        if not wait.missing:
            self._resume(task, wait.answers)

    def _resume(self, task: Task, value: Any) -> None:
        self._end_wait(task)
        self._ready.append((task, value))

    def _end_wait(self, task: Task) -> None:
        wait, task.wait = task.wait, None
        if isinstance(wait, Answers):
            for number in wait.missing:
                self.forget(number)
        if wait is not None and wait.seconds is not None:
            self.emit(StopTimer(task))
