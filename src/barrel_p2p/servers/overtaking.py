"""Keeps a message from overtaking a deferred call of its own sender. Read ``deferring.py`` first.

Only calls are deferred for a slow node. A plain message can't be, because it doesn't name its sender. A cast must not
be, because other nodes' calls go on meanwhile: if A casts "put" and then tells B, which calls "get", B would miss the
value. So the server leaves such a message at the front of its mailbox until the deferred calls have run.

Invariant: a message that may come from the sender of a deferred call stays behind it, unless the server would be stuck.
"""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from barrel_p2p.process.backpressure.gates import Gate, Suspension
from barrel_p2p.process.call import is_one_way
from barrel_p2p.servers.callers import is_call
from barrel_p2p.servers.slow_callers import SlowCallers
from barrel_p2p.servers.system import is_probe

if TYPE_CHECKING:
    from barrel_p2p.servers.server_loop import ServerLoop


class _Behind(Enum):
    """What becomes of a message that should stay behind the deferred calls."""

    OVERTAKES = auto()  # No deferred call will run before the server has handled further messages.
    AFTER_CALL = auto()  # A deferred call can run now, and is chosen before the next receive.
    AFTER_GATE = auto()  # A deferred call can run once its connection has room. The process sleeps until then.
    AFTER_WAKE = auto()  # That connection has just got room. The server hears of it when its receives give way.


def put_back_if_behind(loop: ServerLoop, slow: SlowCallers, message: Any, can_run: Callable[[str], bool]) -> bool:
    """Return whether the message is in the mailbox again. ``can_run`` says whether a method has room."""
    if not _may_follow_deferred_call(loop, slow, message):
        return False
    gate = slow.awaited_gate()
    case = _case(loop, slow, gate, can_run)
    if case is _Behind.OVERTAKES:
        return False
    loop.process.put_first(message)
    if case is _Behind.AFTER_GATE:
        assert gate is not None
        loop.process.suspend(gate, Suspension.PROCESS_ONLY)
    return True


def _may_follow_deferred_call(loop: ServerLoop, slow: SlowCallers, message: Any) -> bool:
    if not is_call(message):
        is_timer_or_probe = loop.process.is_from_timer(message) or is_probe(message)
        return not is_timer_or_probe
    caller, tag = message[1]
    return is_one_way(tag) and slow.has_calls_of(caller.node)


def _case(loop: ServerLoop, slow: SlowCallers, gate: Gate | None, can_run: Callable[[str], bool]) -> _Behind:
    """``gate`` is that of a connection for which a deferred call waits."""
    if loop.suspended:  # by ``sys:suspend``, which only a further message can undo
        return _Behind.OVERTAKES
    if slow.next_call(can_run) is not None:
        return _Behind.AFTER_CALL
    if gate is None:  # The calls wait for running ones, which may in turn wait for this message.
        return _Behind.OVERTAKES
    return _Behind.AFTER_GATE if gate.closed else _Behind.AFTER_WAKE
