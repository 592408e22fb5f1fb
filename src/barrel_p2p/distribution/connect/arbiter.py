"""Decides which connection between this node and a peer becomes the channel to that peer.

Each connection has a number, given out when it is opened. Of two connections, the one with the greater number is
therefore the younger. For each peer there is at most one entry in each of these tables:

========  ==============================================================================================================
wanted    messages wait for a channel, until ``Up`` or ``GiveUp``. Of a full table every cause gets a fair share
outgoing  our own attempt. It is *named* once our name went out on it, since the peer may know of it from then on
incoming  the peer's attempt, after the peer told its name. It was let in, or it is on hold until the channel was probed
channel   the connection in use
timer     runs while the peer says that another connection goes on, and that connection has not come yet
========  ==============================================================================================================

An outgoing attempt exists only for a wanted peer that has no channel, and no incoming attempt that was let in. An
incoming attempt that was let in beside a channel replaces the channel when it comes up, not before. Until then it has
not proven the cookie, and on some carriers anybody can claim the name.

The first four rules are OTP's (``net_kernel``, ``dist_util``):

1. If both nodes dial at once, the attempt of the greater name goes on. The greater node yields: it closes the peer's
   attempt. The smaller node drops its own attempt and lets the peer in. An attempt that is not named yet always gives
   way.
2. A node whose attempt was yielded waits for the peer's connection. If none comes, it dials again. Over QUIC a yielded
   attempt is closed without the answer ``nok``, because an Erlang node that reads ``nok`` there hangs for good.
3. If our attempt fails after we yielded for it, we dial again, because the peer waits for us. ``MAX_DIALS`` limits the
   attempts of this rule and of rule 2.
4. We don't dial while an attempt of the peer goes on. A second connection would break the first one.
5. A peer may dial although it has a channel. If the attempt is younger than the channel, and the peer is the same
   creation, it has lost the channel and is let in. If the attempt is older, it is a late one from the time when both
   nodes dialled, and is yielded. A channel that we dialled counts as opened when it came up, because the peer may have
   dialled without knowing of it until then.
6. An attempt of another creation is on hold until the channel was probed. If the peer gives a sign of life, the name
   is taken, and the newcomer is turned away. Otherwise the old creation is most likely dead, and the newcomer is let
   in.
7. Of two attempts of a peer, the younger counts.

Over TCP (``asks``) OTP's own rule replaces the rules 5 and 6, except for late attempts. The peer is asked whether the
channel is dead (status ``alive``), and nothing is probed. A yielded attempt is answered with ``nok`` there.

Events of connections that are in no table are ignored. Such a connection is closed if it comes up.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable
from typing import Any, Final, TypeVar

from msgspec import Struct

from barrel_p2p.distribution.connect import arbiter_events as events
from barrel_p2p.errors import BarrelError, NotConnected
from barrel_p2p.net.connection import STOPPING
from barrel_p2p.support.machine import StartTimer, StopTimer, TableMachine, TimerFired
from barrel_p2p.support.shown import shown
from barrel_p2p.term.types import Atom

MAX_DIALS: Final = 4  # for one queue. Each further dial needs an attempt of the peer that failed as well
MAX_WANTED: Final = 1024  # names at once. A peer can make us send to any name (``From`` of a call)


class _Wanted(Struct):
    cause: Hashable
    dials: int = 0  # for this queue


class _Outgoing(Struct):
    number: int
    named: bool = False
    awaited: bool = False  # the peer waits for it, since we yielded the peer's own attempt


class _Incoming(Struct):
    number: int
    creation: int
    on_hold: bool = False


class _Channel(Struct):
    number: int
    creation: int
    last_unaware: int  # the peer may have opened connections up to this number without knowing of the channel
    probing: bool = False


Entry = TypeVar("Entry", _Outgoing, _Incoming, _Channel)


class Arbiter(TableMachine[events.Event, events.Action]):
    """The connections of one node.

    Args:
        name: Our node name.
        yield_timeout: Seconds to wait for the connection for which the peer yielded ours.
        max_incoming: Peers that told their name and have not proven the cookie yet, or are on hold.
        max_wanted: Names that messages wait for.
        asks: Whether a connected peer that dials again is asked if the channel is dead.
    """

    def __init__(
        self, name: Atom, *, yield_timeout: float, max_incoming: int, max_wanted: int = MAX_WANTED, asks: bool = False
    ) -> None:
        super().__init__()
        self._name = name
        self._yield_timeout = yield_timeout
        self._max_incoming = max_incoming
        self._max_wanted = max_wanted
        self._asks = asks
        self._wanted: dict[Atom, _Wanted] = {}  # until the channel is up, or the dials are given up
        self._outgoing: dict[Atom, _Outgoing] = {}  # until the dial ends
        self._incoming: dict[Atom, _Incoming] = {}  # until the handshake ends
        self._channels: dict[Atom, _Channel] = {}  # until the channel closes
        self._timers: set[Atom] = set()  # until the timer fires or is stopped
        self._last_number = 0
        self._leaves = False
        self._stopped = False

    def new_number(self) -> int:
        """Return the number of a connection that is opened right now."""
        self._last_number += 1
        return self._last_number

    @property
    def names(self) -> list[Atom]:
        """Every name that is in a table."""
        return list(dict.fromkeys([*self._wanted, *self._outgoing, *self._incoming, *self._channels]))

    # --- our own attempts ---------------------------------------------------------------------------------------------

    def _on_wanted(self, event: events.Wanted) -> None:
        name = event.name
        if name in self._wanted or name in self._channels:
            return
        if self._stopped:
            self._out.append(events.GiveUp(name, NotConnected(f"{self._name} stopped")))
        elif len(self._wanted) >= self._max_wanted and not self._make_room(event.cause):
            text = f"too many nodes are being connected already ({len(self._wanted)}), so {name} is not dialled"
            self._out.append(events.GiveUp(name, NotConnected(text)))
        else:
            self._wanted[name] = _Wanted(event.cause)
            if name not in self._incoming:
                self._dial(name)

    def _make_room(self, cause: Hashable) -> bool:
        """Give up the oldest name of the cause with the most names, unless the new name would make another one so.

        A server that answers whoever it is told to thus can't keep the rest of the node from connecting.
        """
        counts = Counter(wanted.cause for wanted in self._wanted.values())
        [(crowd, count)] = counts.most_common(1)
        if count <= counts[cause] + 1:
            return False
        name = next(name for name, wanted in self._wanted.items() if wanted.cause == crowd)
        why = f"too many nodes are being connected, {count} of them for {shown(crowd)}"
        self._drop(self._outgoing, name, why)
        self._give_up(name, NotConnected(why))
        return True

    def _dial(self, name: Atom) -> None:
        self._wanted[name].dials += 1
        self._outgoing[name] = _Outgoing(self.new_number())
        self._out.append(events.Dial(name, self._last_number))

    def _dial_again(self, name: Atom, error: BarrelError) -> None:
        if self._wanted[name].dials < MAX_DIALS:
            self._dial(name)
        else:
            self._give_up(name, error)

    def _give_up(self, name: Atom, error: BarrelError) -> None:
        del self._wanted[name]
        self._stop_timer(name)
        self._out.append(events.GiveUp(name, error))

    def _on_dial_named(self, event: events.DialNamed) -> None:
        outgoing = self._outgoing.get(event.name)
        if outgoing is not None and outgoing.number == event.number:
            outgoing.named = True

    def _on_dial_up(self, event: events.DialUp) -> None:
        if _ended(self._outgoing, event) is None:
            self._out.append(events.Close(event.number, "this node gave up the attempt"))
        else:
            self._up(event.name, _Channel(event.number, event.creation, self._last_number))

    def _on_dial_yielded(self, event: events.DialYielded) -> None:
        if _ended(self._outgoing, event) is not None:
            self._timers.add(event.name)
            self._out.append(StartTimer(event.name, self._now + self._yield_timeout))

    def _on_timer_fired(self, event: TimerFired) -> None:
        if event.timer in self._timers:
            self._timers.remove(event.timer)
            text = f"{event.timer} refuses our dial in favour of a connection of its own that never comes"
            self._dial_again(event.timer, NotConnected(text))

    def _on_dial_failed(self, event: events.DialFailed) -> None:
        outgoing = _ended(self._outgoing, event)
        if outgoing is not None:
            (self._dial_again if outgoing.awaited else self._give_up)(event.name, event.error)

    # --- attempts of peers --------------------------------------------------------------------------------------------

    def _on_peer_named(self, event: events.PeerNamed) -> None:
        name, number = event.name, event.number
        incoming, channel = self._incoming.get(name), self._channels.get(name)
        same = channel is not None and channel.creation == event.creation
        late = channel is not None and same and number <= channel.last_unaware
        if self._stopped or (self._leaves and channel is None and name not in self._wanted):
            self._out.append(events.Drop(number, STOPPING))
        elif name == self._name:
            self._out.append(events.TurnAway(number, "it claims this node's own name"))
        elif incoming is None and len(self._incoming) >= self._max_incoming:
            self._out.append(events.Drop(number, f"{len(self._incoming)} peers are being let in already"))
        elif late or (incoming is not None and number < incoming.number):
            self._out.append(events.Yield(number))
        elif channel is None:
            self._compete(event)
        else:
            self._admit(event)
            if self._asks:
                self._out.append(events.AskAlive(number))
            elif same:
                self._out.append(events.LetIn(number))
            else:
                self._incoming[name].on_hold = True
                if not channel.probing:
                    channel.probing = True
                    self._out.append(events.Probe(name, channel.number))

    def _compete(self, event: events.PeerNamed) -> None:
        """Rule 1: there is no channel yet, and perhaps an attempt of our own."""
        outgoing = self._outgoing.get(event.name)
        if outgoing is not None and outgoing.named and self._name > event.name:
            outgoing.awaited = True
            self._out.append(events.Yield(event.number))
            return
        simultaneous = outgoing is not None and outgoing.named
        self._drop(self._outgoing, event.name, "the peer's own connection is used instead")
        self._stop_timer(event.name)
        self._admit(event)
        self._out.append(events.LetIn(event.number, simultaneous))

    def _admit(self, event: events.PeerNamed) -> None:
        self._drop(self._incoming, event.name, "a younger connection of the same peer takes over")
        self._incoming[event.name] = _Incoming(event.number, event.creation)

    def _drop(self, table: dict[Atom, Entry], name: Atom, why: str) -> None:
        entry = table.pop(name, None)
        if entry is not None:
            self._out.append(events.Drop(entry.number, why))

    def _on_probed(self, event: events.Probed) -> None:
        channel = self._channels.get(event.name)
        if channel is None or channel.number != event.number:
            return
        channel.probing = False
        if not event.alive:
            self._end_hold(event.name)
        elif event.name in self._incoming and self._incoming[event.name].on_hold:
            live = "a live node with that name is connected. Give each node a name of its own"
            number = self._incoming.pop(event.name).number
            self._out.append(events.TurnAway(number, f"the name {event.name} is taken: {live}"))

    def _end_hold(self, name: Atom) -> None:
        """The channel is dead: let in the peer that waited for its probe."""
        incoming = self._incoming.get(name)
        if incoming is not None and incoming.on_hold:
            incoming.on_hold = False
            self._out.append(events.LetIn(incoming.number))

    def _on_accept_up(self, event: events.AcceptUp) -> None:
        incoming = _ended(self._incoming, event)
        if incoming is None:
            self._out.append(events.Close(event.number, "another connection took its place"))
            return
        self._close(event.name, "replaced by a newer connection of the same node", "connection_closed")
        self._up(event.name, _Channel(event.number, incoming.creation, last_unaware=event.number))

    def _on_accept_failed(self, event: events.AcceptFailed) -> None:
        if _ended(self._incoming, event) is not None and event.name in self._wanted:
            self._dial_again(event.name, NotConnected(f"{event.name} dials this node and fails, again and again"))

    # --- channels -----------------------------------------------------------------------------------------------------

    def _up(self, name: Atom, channel: _Channel) -> None:
        self._channels[name] = channel
        self._wanted.pop(name, None)
        self._stop_timer(name)
        self._out.append(events.Up(name, channel.number))

    def _close(self, name: Atom, why: str, reason: events.DownReason) -> None:
        channel = self._channels.pop(name, None)
        if channel is not None:
            self._out += [events.Close(channel.number, why), events.Down(name, why, reason)]

    def _on_channel_lost(self, event: events.ChannelLost) -> None:
        if _ended(self._channels, event) is not None:
            self._out.append(events.Down(event.name, event.why, event.reason))
            self._end_hold(event.name)

    def _on_disconnect_asked(self, event: events.DisconnectAsked) -> None:
        self._close(event.name, "disconnected on request", "disconnect")
        self._end_hold(event.name)

    def _stop_timer(self, name: Atom) -> None:
        if name in self._timers:
            self._timers.remove(name)
            self._out.append(StopTimer(name))

    def _on_leaves(self, event: events.Leaves) -> None:
        self._leaves = True

    def _on_stopped(self, event: events.Stopped) -> None:
        """End everything. From now on nothing is let in or dialled."""
        self._stopped = True
        why = f"{self._name} stops"  # both sides log it
        for name in self.names:
            self._drop(self._outgoing, name, why)
            self._drop(self._incoming, name, why)
            if name in self._wanted:
                self._give_up(name, NotConnected(f"{self._name} stopped"))
            self._close(name, why, "net_kernel_terminated")


def _ended(table: dict[Atom, Entry], event: Any) -> Entry | None:
    """Take the connection of the event out of its table, if it is still there."""
    entry = table.get(event.name)
    return table.pop(event.name) if entry is not None and entry.number == event.number else None
