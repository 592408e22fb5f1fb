"""An rpc in two messages, between nodes with ``Feature.RPC_CALLS``.

It is a CALL of the reserved name ``RPC``, which stands for a monitored spawn of ``erpc:execute_call`` without its
SPAWN_REPLY. The function has a process of its own as ever. Its outcome is the exit reason, so linked processes end as
in OTP. Only a result that nobody else would hear becomes an ANSWER, which the fast path carries.
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from barrel_p2p._native import Waiter
from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.control import Op
from barrel_p2p.distribution.remote.exports import ERROR, RETURN
from barrel_p2p.distribution.remote.guests import TooManyGuests
from barrel_p2p.distribution.remote.spawner import Spawner
from barrel_p2p.errors import Refused
from barrel_p2p.process.current import caller_in, current_process
from barrel_p2p.process.process import RUNNING
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.signals import Monitor
from barrel_p2p.support import fast
from barrel_p2p.term.types import Atom, Pid, Reference

RPC: Final = Atom(Feature.RPC_CALLS.value)
_atom: Final = lru_cache(maxsize=1024)(Atom)  # A new atom would have to be encoded anew.
_SPAWNED_BY: Final = Atom("spawned_by")
_EXECUTE_CALL: Final = (Atom("erpc"), Atom("execute_call"), 4)


def begin_rpc(
    runtime: Runtime, channel: Channel, module: str, function: str, args: list[Any], timeout: float | None
) -> Any:
    """Send the request, and return the monitor of its call. A busy channel doesn't suspend the caller of an rpc."""
    caller = caller_in(runtime)
    to = (RPC, channel.name)
    request = (_atom(module), _atom(function), args, runtime.group_leader_of(caller))
    monitor = fast.begin_call(runtime, to, request, timeout)
    if monitor is None:
        pid = runtime.pid if caller is None else caller.pid
        waiter = Waiter(runtime.loop)
        monitor = Monitor(runtime.reference(), pid, waiter, None, to, channel.name, until_answer=True)
        runtime.call_remote(None, monitor, request, ())
        if timeout is not None:
            monitor.limit = runtime.deadlines.add(waiter, timeout)
    elif caller is not None and caller.gates:  # The fast path takes no caller that was suspended before.
        caller.leave_gates()
    return monitor


def serve_rpc(spawner: Spawner, channel: Channel, caller: Pid, ref: Reference, request: Any) -> None:
    """Start the process for a CALL of ``RPC``."""
    if type(request) is not tuple or len(request) != 4:
        _refuse(channel, caller, ref, Atom("badarg"))
        return
    module, function, args, leader = request
    arguments = (spawner, channel.name, ref, module, function, args)
    try:
        process = spawner.guests.spawn(channel.name, _execute, arguments, leader=spawner.leader(leader))
    except TooManyGuests:
        _refuse(channel, caller, ref, Atom("system_limit"))
        return
    process.label = (_SPAWNED_BY, channel.name, *_EXECUTE_CALL)
    spawner.runtime.monitor_in(caller, process.pid, ref, until_answer=True)


def _refuse(channel: Channel, caller: Pid, ref: Reference, reason: Atom) -> None:
    channel.send(None, (int(Op.PAYLOAD_MONITOR_P_EXIT), RPC, caller, ref), (ref, ERROR, reason))


async def _execute(spawner: Spawner, node: Atom, ref: Reference, module: Any, function: Any, args: Any) -> None:
    outcome = await spawner.exports.execute(module, function, args, node, is_cast=False)
    process = current_process()
    is_value = outcome[0] is RETURN and not isinstance(outcome[1], Refused)
    is_unobserved = process.status == RUNNING and not process.links and len(process.monitored_by or ()) == 1
    if not (is_value and is_unobserved and fast.answer(process, ref, outcome[1])):
        raise spawner.exit_with(ref, outcome)
    process.monitored_by = None  # so that the fast path ends the process
