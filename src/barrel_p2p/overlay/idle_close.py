"""How two nodes close a channel that neither of them uses, without losing a message.

If a node closed a channel as soon as it looked unused, it would lose what the peer has just sent. So the node first
*retires* the channel: from now on it holds back what it sends. Then it asks the peer. If the peer doesn't use the
channel either, it retires the channel as well, and agrees. Now no message is under way in either direction, and the
channel can be closed. The messages that were held back go over the next connection. If the peer refuses or doesn't
answer, the channel is restored and carries them.

The node that agreed holds back for twice as long as the other one waits for the answer. So both hold back when the
channel is closed, however long the answer was under way. This depends only on the rates of the two clocks.

Both may ask at once. Then both agree, and the first to read the answer closes the channel.

Only nodes of this library do this, and only with each other. The Erlang library closes a channel without asking.
"""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

from barrel_p2p.support.machine import StartTimer, StopTimer, TimerFired
from barrel_p2p.term.types import Atom

REPLY_TIMEOUT = 2.0  # seconds to wait for an answer; many round trips

Answer = Literal["agreed", "refused"]


class Unused(Struct, frozen=True):
    """This node doesn't use the channel to ``peer``."""

    peer: Atom


class CloseAsked(Struct, frozen=True):
    """The peer asks, under this number, whether it may close. ``used``: this node still uses the channel."""

    peer: Atom
    number: int
    used: bool


class Answered(Struct, frozen=True):
    """The peer answered our ``Ask`` of this number."""

    peer: Atom
    number: int
    answer: Answer


class ChannelGone(Struct, frozen=True):
    """The channel to ``peer`` is closed."""

    peer: Atom


class Retire(Struct, frozen=True):
    """Hold back what is sent to ``peer`` from now on."""

    peer: Atom


class Restore(Struct, frozen=True):
    """Use the channel again. The messages that were held back come first."""

    peer: Atom


class Ask(Struct, frozen=True):
    """Ask the peer whether the channel may be closed. This message is not held back."""

    peer: Atom
    number: int


class Reply(Struct, frozen=True):
    """Answer the peer's ``CloseAsked``. This message is not held back."""

    peer: Atom
    number: int
    answer: Answer


class Close(Struct, frozen=True):
    """Close the channel. No message is under way."""

    peer: Atom


Event = Unused | CloseAsked | Answered | ChannelGone | TimerFired
Action = Retire | Restore | Ask | Reply | Close | StartTimer | StopTimer


class _Retired(Struct):
    until: float  # when it is restored, unless it is closed before
    asked: int = 0  # number of our question
    asked_until: float = 0.0  # when a yes to it comes too late


class IdleClose:
    """The retired channels of one node, to all its peers."""

    def __init__(self) -> None:
        self._retired: dict[Atom, _Retired] = {}  # until the channel closes or is used again
        self._number = 0

    def handle(self, event: Event, *, now: float) -> list[Action]:
        peer = event.timer if isinstance(event, TimerFired) else event.peer
        retired = self._retired.get(peer)
        match event:
            case Unused() if retired is None:
                self._number += 1
                until = now + REPLY_TIMEOUT
                self._retired[peer] = _Retired(until, self._number, until)
                return [Retire(peer), StartTimer(peer, until), Ask(peer, self._number)]
            case CloseAsked(number=number, used=True) if retired is None:
                return [Reply(peer, number, "refused")]
            case CloseAsked(number=number):
                until = now + 2 * REPLY_TIMEOUT
                actions: list[Action] = [StartTimer(peer, until), Reply(peer, number, "agreed")]
                if retired is None:
                    self._retired[peer] = _Retired(until)
                    return [Retire(peer), *actions]
                retired.until = until
                return actions
            case Answered(number=number, answer="agreed") if retired is not None and retired.asked == number:
                if now < retired.asked_until:
                    return [*self._forget(peer), Close(peer)]
            case Answered(number=number, answer="refused") if retired is not None and retired.asked == number:
                if retired.until == retired.asked_until:  # else we agreed to a question of the peer, which may close
                    return [*self._forget(peer), Restore(peer)]
            case TimerFired() if retired is not None and now >= retired.until:
                del self._retired[peer]
                return [Restore(peer)]
            case ChannelGone() if retired is not None:
                return self._forget(peer)
        return []

    def _forget(self, peer: Atom) -> list[Action]:
        del self._retired[peer]
        return [StopTimer(peer)]
