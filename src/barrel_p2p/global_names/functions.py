"""The resolve functions of the program. Each stays on the node of its process while that has the name."""

from __future__ import annotations

import asyncio
import inspect
import logging
from collections.abc import Awaitable, Callable, Hashable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.process.reasons import KILL
from barrel_p2p.support.futures import set_result
from barrel_p2p.support.shown import Shown
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.term.hints import signature_of
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.global")

FUNCTION_SECONDS: Final = 8.0
"""The time limit of a function. All changes of names may wait for it, and a node that has asked gives up after 10 s."""
VERDICT_SECONDS: Final = 30.0
"""How long a verdict holds, which is the limit of a session. An exchange of names that is cut off finds its clash
again."""

ResolveFunction = Callable[[Any, Pid, Pid], Pid | Awaitable[Pid | None] | None]


class _Verdict(Struct, frozen=True):
    other: Pid
    winner: asyncio.Future[Pid | None]
    until: float


class _Registration(Struct, eq=False):
    name: Any
    pid: Pid
    function: ResolveFunction
    verdict: _Verdict | None = None  # the latest


class Functions:
    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._pending: dict[Hashable, dict[_Registration, None]] = {}
        self._registered: dict[Hashable, _Registration] = {}

    @contextmanager
    def registering(self, name: Any, pid: Pid, function: ResolveFunction) -> Iterator[None]:
        """Keep a function if its process gets the name during the block."""
        if pid.node != self._context.name:
            raise TypeError(f"{pid.node} can't run a Python function of this node: register {pid} on its own node")
        key = term_key(name)
        registration = _Registration(name, pid, function)
        self._pending.setdefault(key, {})[registration] = None
        try:
            yield
        finally:
            remove_inner(self._pending, key, registration)

    def name_changed(self, name: Any, pid: Pid | None) -> None:
        key = term_key(name)
        former = self._registered.pop(key, None)
        for registration in (*self._pending.get(key, ()), former):
            if registration is not None and registration.pid == pid:
                self._registered[key] = registration
                return

    async def decide(self, name: Any, ours: Pid, other: Pid) -> Pid | None:
        """Return the process that keeps a name. As in OTP, nobody keeps it if the function fails."""
        registration = self._registered.get(term_key(name))
        if registration is None or registration.pid != ours:
            return other  # Our process has lost the name meanwhile.
        now = self._context.now()
        verdict = registration.verdict
        if verdict is None or verdict.other != other or verdict.until <= now:
            verdict = registration.verdict = _Verdict(other, self._start(registration, other), now + VERDICT_SECONDS)
        return await asyncio.shield(verdict.winner)

    def _start(self, registration: _Registration, other: Pid) -> asyncio.Future[Pid | None]:
        """The function gets a process of its own, which reports a crash as any other does."""
        runtime = self._context.runtime
        winner: asyncio.Future[Pid | None] = runtime.loop.create_future()
        pid = runtime.fresh_variables().run(runtime.spawn, _resolve_clash, (registration, other, winner)).pid

        def give_up() -> None:
            text = "global: nobody keeps %s, because its resolve function has not returned within %g s"
            log.error(text, Shown(registration.name), FUNCTION_SECONDS)
            set_result(winner, None)
            runtime.send_exit(runtime.pid, pid, KILL)

        timer = self._context.call_at(self._context.now() + FUNCTION_SECONDS, give_up)
        winner.add_done_callback(lambda _: timer.cancel())
        runtime.watch(pid, lambda reason: set_result(winner, None))
        return winner


def check_signature(function: ResolveFunction) -> None:
    """Refuse a function that would fail at the first clash, when both processes would lose the name."""
    try:
        signature = signature_of(function, follow_wrapped=False)  # A decorator may change the arguments.
    except (TypeError, ValueError):  # Some built-in functions have no signature.
        return
    try:
        signature.bind("name", "pid", "other")
    except TypeError as error:
        text = f"the resolve function must take (name, pid, other), but this one can't: {error}. Change its parameters"
        raise TypeError(text) from None


async def _resolve_clash(registration: _Registration, other: Pid, winner: asyncio.Future[Pid | None]) -> None:
    result = registration.function(registration.name, registration.pid, other)
    chosen = await result if inspect.isawaitable(result) else result
    if chosen not in (registration.pid, other, None):
        raise TypeError(f"the resolve function of {Shown(registration.name)} must return one of its two pids, or None")
    set_result(winner, chosen)
