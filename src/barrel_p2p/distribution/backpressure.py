"""Backpressure from a full mailbox to its senders on other nodes, without holding up the rest of their channel.

These notices go to the name ``barrel_p2p_mailboxes``, in the urgent lane::

    {full, Pid, Name}     suspend whoever sends to this process; Name is a list with its registered name, if it has one
    {room, Pid}           let them go on
    {probe, Pid, Path}    the processes of Path wait for this one, see ``Process.probe``

Some senders ignore that: Erlang nodes, and code outside of any process. The mailbox takes their
messages until it overflows (see ``BoundedProcess``), and then the channel isn't read.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.control import Op
from barrel_p2p.errors import ChannelOverflow
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.bounded import BoundedProcess, is_awaited_call
from barrel_p2p.process.process import Process
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.term.types import Atom, Pid

NAME: Final = Atom(Feature.MAILBOXES.value)
FULL, ROOM, PROBE = Atom("full"), Atom("room"), Atom("probe")

MAX_FULL: Final = 100_000  # full mailboxes of one peer that are remembered; the others overflow
MAX_PATH: Final = 64  # hops of a probe between nodes

#: The field of a control message that has the receiver of a message.
_RECEIVER_AT: Final[dict[int, int]] = {Op.SEND_SENDER: 2, Op.SEND_SENDER_TT: 2, Op.REG_SEND: 3, Op.REG_SEND_TT: 3}


class Backpressure:
    """The full mailboxes at both ends of one channel. ``send`` sends a notice to the peer."""

    def __init__(self, send: Callable[[Any], None]) -> None:
        self._send = send
        self._announced: dict[BoundedProcess, Callable[[], None]] = {}  # ours, each with its hook in ``on_room``
        self._gates: dict[Pid | Atom, Gate] = {}  # theirs, by pid and by name
        self._names: dict[Pid, list[Atom]] = {}

    @property
    def holds_senders(self) -> bool:
        return bool(self._names)

    def announce(self, process: BoundedProcess) -> None:
        """Ask the peer to suspend the senders to a full mailbox of this node."""
        if process not in self._announced:
            self._announced[process] = partial(self._has_room, process)
            process.on_room.append(self._announced[process])
            self._notify(FULL, process.pid, [] if process.name is None else [process.name])

    def _has_room(self, process: BoundedProcess) -> None:
        if self._announced.pop(process, None) is not None:
            self._notify(ROOM, process.pid)

    def _notify(self, *notice: Any) -> None:
        with suppress(ChannelOverflow):  # the channel closes, which is reported
            self._send(notice)

    def suspend_sender(self, sender: Process | None, control: tuple[Any, ...], message: Any) -> None:
        """Suspend the sender of a message if its receiver is full."""
        at = _RECEIVER_AT.get(control[0])
        gate = None if at is None else self._gates.get(control[at])
        if gate is not None and sender is not None and not is_awaited_call(sender.runtime, message):
            sender.suspend(gate)

    def heard(self, runtime: Runtime, notice: Any) -> None:
        match notice:
            case (Atom() as kind, Pid() as pid, [] | [Atom()] as names) if kind == FULL:
                if pid not in self._names and len(self._names) < MAX_FULL:
                    gate = Gate()
                    gate.send_probe, gate.blocks_calls = partial(self._notify, PROBE, pid), False
                    self._names[pid] = list(names)
                    self._gates.update(dict.fromkeys((pid, *names), gate))
            case (Atom() as kind, Pid() as pid) if kind == ROOM and pid in self._names:
                gate = self._gates.pop(pid)
                for name in self._names.pop(pid):
                    if self._gates.get(name) is gate:  # else another process has taken the name
                        del self._gates[name]
                gate.open()
            case (Atom() as kind, Pid() as pid, [Pid(), *_] as path) if kind == PROBE and len(path) <= MAX_PATH:
                if all(type(each) is Pid for each in path) and (process := runtime.find(pid)) is not None:
                    process.probe(list(path))

    def close(self) -> None:
        for process, has_room in self._announced.items():
            if has_room in process.on_room:
                process.on_room.remove(has_room)
        self._announced.clear()
        for gate in self._gates.values():
            gate.open()
        self._gates.clear()
        self._names.clear()
