"""The events and actions of ``Pg``, and the messages of OTP's ``pg``."""

from __future__ import annotations

from typing import Any

from msgspec import Struct

from barrel_p2p.support.machine import StartTimer, TimerFired
from barrel_p2p.term.types import Atom, Pid

# --- messages ---------------------------------------------------------------------------------------------------------


class Discover(Struct, frozen=True):
    """``peer`` is a scope process. It wants to know our members, and who we are."""

    peer: Pid


class Sync(Struct, frozen=True):
    """All members on the node of ``peer``: ``(group, pids)``."""

    peer: Pid
    groups: list[tuple[Any, list[Pid]]]


class Join(Struct, frozen=True):
    peer: Pid
    group: Any
    pids: list[Pid]


class Leave(Struct, frozen=True):
    """Each process leaves each group once."""

    peer: Pid
    pids: list[Pid]
    groups: list[Any]


class Update(Struct, frozen=True):
    """Joins and leaves as OTP 29 tells them: ``(group, joined, left)``. The leaves of an item come before its joins."""

    peer: Pid
    changes: list[tuple[Any, list[Pid], list[Pid]]]


Message = Discover | Sync | Join | Leave

# --- events -----------------------------------------------------------------------------------------------------------


class NodeUp(Struct, frozen=True):
    """There is a channel to a node that may have the scope."""

    node: Atom


class NodeDown(Struct, frozen=True):
    """The channel to a node is gone."""

    node: Atom


class Received(Struct, frozen=True):
    """The process of the scope got a message from another node. It may be anything."""

    source: Atom
    message: Any


class ScopeDown(Struct, frozen=True):
    """The scope process of a peer has ended, or the channel to it."""

    peer: Pid


class Joined(Struct, frozen=True):
    """A process of this node has joined a group."""

    group: Any
    pid: Pid


class Left(Struct, frozen=True):
    """A process of this node has left some groups. A group is there as often as the process has left it."""

    pid: Pid
    groups: list[Any]


Event = NodeUp | NodeDown | Received | ScopeDown | Joined | Left | TimerFired

# --- actions ----------------------------------------------------------------------------------------------------------


class Send(Struct, frozen=True):
    """Send a message to a scope process, or to the one of a node. Don't connect for it."""

    to: Pid | Atom
    message: Message


class Watch(Struct, frozen=True):
    """Tell ``ScopeDown`` when the scope process of a peer ends."""

    peer: Pid


class Unwatch(Struct, frozen=True):
    peer: Pid


class Show(Struct, frozen=True):
    """The current join count of each process in each group: ``(group, pid, times)``."""

    members: list[tuple[Any, Pid, int]]


Action = Send | Watch | Unwatch | Show | StartTimer
