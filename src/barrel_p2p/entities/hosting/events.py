"""The events and actions of the state machine ``Host``."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from msgspec import Struct

from barrel_p2p.entities.hosts.cordon import NO_CORDON, Cordon
from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.wire import PeerLost, SendTo
from barrel_p2p.support.machine import StartTimer, TimerFired
from barrel_p2p.term.types import Atom, Pid

# --- events -----------------------------------------------------------------------------------------------------------


class Hosts(Struct, frozen=True):
    """These living nodes host the kind. The values are their creations. ``is_complete``: nobody knows others."""

    hosts: Mapping[Atom, int]
    is_complete: bool = True
    cordon: Cordon = NO_CORDON


class Heard(Struct, frozen=True):
    """A message of another host, which may be anything."""

    peer: Atom
    message: Any


class Find(Struct, frozen=True):
    """A node asks for the process of a key."""

    key: Key
    requester: Atom


class Running(Struct, frozen=True):
    """The process of a key has started."""

    key: Key
    pid: Pid


class NotRunning(Struct, frozen=True):
    """The process of a key didn't start."""

    key: Key
    reason: Any


class Idle(Struct, frozen=True):
    """The process of a key had nothing to do for long."""

    key: Key


class Restart(Struct, frozen=True):
    """An operator wants a new process for a key."""

    key: Key


class Stayed(Struct, frozen=True):
    """An idle process could not store its state, and so goes on."""

    key: Key


class Lingers(Struct, frozen=True):
    """The process of a key finishes its calls before it ends. It may need further messages for that."""

    key: Key


class Ended(Struct, frozen=True):
    """The process of a key has ended, for whatever reason."""

    key: Key
    pid: Pid


class Fetched(Struct, frozen=True):
    """The answer to ``Fetch``: the process may start."""

    key: Key


class NotFetched(Struct, frozen=True):
    """The answer to ``Fetch`` if the state is out of reach at present."""

    key: Key


class Outdated(Struct, frozen=True):
    """Another process has taken over the key."""

    key: Key


class Behind(Struct, frozen=True):
    """Calls for this host wait at a calling node."""


class Stalled(Struct, frozen=True):
    """Keys wait for their store. ``reasons`` says why, for each partition. ``keys`` is read only if necessary.

    ``is_slow``: The store works, but has a queue.
    """

    reasons: Mapping[int, str]
    keys: Iterable[Key]
    is_slow: bool = False


class StoreFailed(Struct, frozen=True):
    """The store has given up on a request of a key, which will try again. ``text`` says why."""

    key: Key
    text: str


class Leave(Struct, frozen=True):
    """This node stops. Its processes and states must go to others."""


class StatesHandedOver(Struct, frozen=True):
    """The states of this node are with others too."""


Event = (
    Hosts
    | Heard
    | Find
    | Running
    | NotRunning
    | Idle
    | Restart
    | Stayed
    | Lingers
    | Ended
    | Fetched
    | NotFetched
    | Outdated
    | Behind
    | Stalled
    | StoreFailed
    | Leave
    | StatesHandedOver
    | PeerLost
    | TimerFired
)

# --- actions ----------------------------------------------------------------------------------------------------------


class Pass(Struct, frozen=True):
    """This host doesn't own the key that ``requester`` looks for. Pass the question on."""

    key: Key
    requester: Atom
    deadline: float


class Fetch(Struct, frozen=True):
    """Take a key in the store, and get its state."""

    key: Key


class Abandon(Struct, frozen=True):
    """No process will start for a ``Fetch``."""

    key: Key


class Start(Struct, frozen=True):
    """Start the process of a key with the state that was fetched."""

    key: Key


class Check(Struct, frozen=True):
    """Another process has run for the key. Ask the store before the next message is handled."""

    key: Key


class End(Struct, frozen=True):
    """Let the process of a key finish its calls, store its state and end."""

    key: Key
    is_idle: bool = False


class Kill(Struct, frozen=True):
    """End the process of a key at once. Another process may run for the key already."""

    key: Key


class Forward(Struct, frozen=True):
    """Messages to a process that has ended may be under way. Pass them on until ``Forget``."""

    key: Key
    pid: Pid


class Forget(Struct, frozen=True):
    pid: Pid


class BarrierPassed(Struct, frozen=True):
    """All hosts are in the same view."""


class Left(Struct, frozen=True):
    """All processes have ended, and the other hosts own their keys."""


Action = (
    Pass | Fetch | Abandon | Start | Check | End | Kill | Forward | Forget | BarrierPassed | Left | SendTo | StartTimer
)
