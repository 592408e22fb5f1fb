"""The events and actions of the roster's state machine."""

from __future__ import annotations

from collections.abc import Collection

from msgspec import Struct

from barrel_p2p.storage.embedded.roster.forks import Outdated
from barrel_p2p.storage.embedded.roster.messages import CatchUp, Message, Record
from barrel_p2p.support.machine import StartTimer, TimerFired


class Loaded(Struct, frozen=True):
    """The disk is open. ``record`` is None if it has none, and ``has_rows`` says whether it has states."""

    record: Record | None
    has_rows: bool


class Hosts(Struct, frozen=True):
    """These living nodes are hosts."""

    names: Collection[str]


class Heard(Struct, frozen=True):
    peer: str
    creation: int
    message: Message


class ConnectionChanged(Struct, frozen=True):
    """The connection to a peer has begun or ended."""

    peer: str


class Suspected(Struct, frozen=True):
    """A peer is late with an answer."""

    peer: str


class Stored(Struct, frozen=True):
    """The record with this number is on the disk. Earlier ones may have been skipped."""

    serial: int


class DiskFailed(Struct, frozen=True):
    """The disk has refused a write, or can't be opened."""


class RowsWritten(Struct, frozen=True):
    """The disk has states now."""


class FirstSaveSeen(Struct, frozen=True):
    """Another node knows that a state has been saved."""


class CaughtUp(Struct, frozen=True):
    """How far this host is with copying the states for a step."""

    step: tuple[int, int]
    catch_up: CatchUp


class NoRosterFound(Struct, frozen=True):
    """The contacts and the other members have just answered that they know no roster."""


class GiveUp(Struct, frozen=True):
    """An operator says that the dead voters are gone for good."""


class Sweep(Struct, frozen=True):
    """This host wants a step that raises the floor to this epoch. 0: it wants none."""

    floor: int


class Leave(Struct, frozen=True):
    """This node is about to stop."""


class Stop(Struct, frozen=True):
    """This is the last event."""


class Send(Struct, frozen=True):
    """Send to another host, past earlier messages. Connect to it if necessary."""

    peer: str
    message: Message


class Persist(Struct, frozen=True):
    """Write and flush the record, before any later write of a state. ``drops_rows``: delete all rows with it."""

    record: Record
    serial: int
    drops_rows: bool = False
    sets_aside: Outdated | None = None


class Open(Struct, frozen=True):
    """Try again to open the disk."""


class LogWarning(Struct, frozen=True):
    """Something that an operator should find in the log."""

    text: str


DiskEvent = Loaded | Stored | DiskFailed | RowsWritten
PeerEvent = Hosts | Heard | ConnectionChanged | Suspected | FirstSaveSeen
Event = DiskEvent | PeerEvent | CaughtUp | NoRosterFound | GiveUp | Sweep | Leave | Stop | TimerFired
Action = Send | Persist | Open | LogWarning | StartTimer
