"""The policy for calls of entities: a call carries its timeout, and follows the entity to its next process."""

from __future__ import annotations

from math import inf
from typing import Any, Final

from barrel_p2p.errors import EncodeError, Refused
from barrel_p2p.process.backpressure.waits import gate_for_calls, wait_for_turn
from barrel_p2p.process.call import GEN_CALL, OVERLOADED, WITHIN, Failure, NamedCall, overloaded
from barrel_p2p.process.current import current
from barrel_p2p.process.names import Resolver
from barrel_p2p.process.reasons import is_word
from barrel_p2p.term.types import Pid

MOST_RESTARTS: Final = 256  # The processes that a call tries. Each call in front of it may have ended one.


async def call_entity(router: Resolver, call: NamedCall, server: Pid | None, timeout: float | None) -> Any:
    """Make a call that has ``timeout`` seconds left. ``server`` is the process of the entity, if it is known."""
    caller = current.get()
    was_suspended = False
    if caller is not None and caller.gates:
        was_suspended = gate_for_calls(caller) is not None
        if server is not None and not call.must_wait(server):
            server = None  # The entity may move while the caller is suspended. A call in a queue looks again anyway.
    missed: tuple[Pid, ...] = ()
    while True:
        if server is None:
            server = await _find(router, call, missed)
            timeout = call.time_left()
            if timeout == 0 and (missed or call.timeout):  # Nobody sends after its deadline.
                raise call.timed_out()
        if call.runtime.send_queues and call.must_wait(server):
            try:
                has_turn = await wait_for_turn(call, call.runtime.send_queues[server.node], call.in_order_with(server))
            except TimeoutError:
                raise call.not_sent() from None
            timeout = call.time_left()
            has_moved = router.known_pid(call.to.name) != server
            if has_moved or not has_turn or timeout == 0:
                server = None
                continue
            call.has_turn = not was_suspended
        request = call.request
        if call.kind is GEN_CALL and timeout is not None and timeout < inf:
            request = (WITHIN, float(timeout), request)
        try:
            answer = await call.attempt(server, request, timeout)
        except EncodeError as unsendable:
            if request is call.request:
                raise
            raise unsendable.in_content() from None  # The path in its text must not lead through the wrapper.
        if type(answer) is not Failure:
            return answer
        if request is not call.request and _is_rejection(answer):
            call.doubtful_attempts -= 1
            raise overloaded(call.to, call.location())
        if not answer.is_missed or len(missed) == MOST_RESTARTS:
            raise call.error(answer)
        missed = (*missed, server)
        call.has_turn = False
        server = None


async def _find(router: Resolver, call: NamedCall, missed: tuple[Pid, ...]) -> Pid:
    await call.pass_gates()
    server = await router.find_name(call.to.name, missed, call.time_left())
    assert server is not None
    await call.pass_gates()
    return server


def _is_rejection(failure: Failure) -> bool:
    return isinstance(failure.answer, Refused) and is_word(failure.answer.reason, OVERLOADED)
