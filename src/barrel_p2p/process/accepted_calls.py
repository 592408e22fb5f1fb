"""Finds the calls of other nodes that are still unanswered here, so that a stopping node can finish them.

No table lists these calls. Instead, each caller monitors its server until it has the answer or gives up, so the open
calls are found among the monitors.
"""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.process.call import GEN_CALL, reply_address
from barrel_p2p.process.current import caller_in
from barrel_p2p.process.process import Process
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.signals import Monitor
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom, Pid, Reference

FINISH_STEP: Final = 0.005  # The poll interval in seconds for the end of calls. A stop takes much longer.


def call_reference(from_: Any, address: Any) -> Reference | None:
    """The reference of the caller's monitor. Callers without an alias have it as tag.

    ``address`` is the result of ``reply_address``.
    """
    ref = address if type(address) is Reference else from_[1]
    return ref if type(ref) is Reference else None


def record_call(runtime: Runtime, from_: Any, address: Any) -> None:
    """Mark the monitor of a call from another node, so that ``finish_calls`` recognizes it."""
    peer = runtime.peers.get(from_[0].node)
    if peer is not None:
        ref = call_reference(from_, address)
        monitor = None if ref is None else peer.watched.get(ref._etf)
        if monitor is not None:
            monitor.is_call = True


async def finish_calls(runtime: Runtime) -> None:
    """Wait until all calls of other nodes that have arrived here are answered.

    The monitor of a call exists until then. Calls that arrive later are not waited for, nor are calls to the current
    process, which would wait for itself. A node that stops waits afterwards until its last messages have arrived.
    """
    calls = accepted_calls(runtime)
    await wait_until(lambda: not any(is_at_work(runtime, call) for call in calls), FINISH_STEP)


def is_at_work(runtime: Runtime, call: Monitor) -> bool:
    """Whether an accepted call is still worth waiting for. A stream that waits in a watch would never end."""
    is_open = call.target is not None and call in (call.target.monitored_by or ())
    return is_open and not runtime.watch_readers.only_watches(call.ref)


def accepted_calls(runtime: Runtime) -> list[Monitor]:
    """The monitors of the calls that ``finish_calls`` would wait for.

    A proxy forwards the call of a third node, and monitors the server with that caller's reference. So a monitor whose
    reference and watcher come from different nodes is a call too.
    """
    mine = caller_in(runtime)
    watched = [m for peer in runtime.peers.values() for m in peer.watched.values() if m.target is not mine]
    for process in {monitor.target: None for monitor in watched}:
        for message in process.mailbox if process is not None else ():
            match message:
                case (Atom() as kind, (Pid(), _) as from_, _) if kind == GEN_CALL:
                    record_call(runtime, from_, reply_address(*from_))
    return [monitor for monitor in watched if monitor.is_call or monitor.ref.node != monitor.watcher.node]


def is_awaited(process: Process, from_: Any, ref: bytes) -> bool:
    """Whether the caller of a call still waits. Its alias may stand for its pid in ``from_``."""
    runtime = process.runtime
    if ref in runtime.aliases:
        return True
    peer = runtime.peers.get(from_[0].node)
    if peer is not None and ref in peer.watched:
        return True
    return any(ref in other.watched for other in runtime.peers.values())  # A proxy monitors in place of its caller.
