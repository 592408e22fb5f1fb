"""The membership of one node in a test, with short forms of its events and actions."""

from __future__ import annotations

from random import Random
from typing import Any

from barrel_p2p.options import MembershipOptions
from barrel_p2p.overlay.hyparview import events as view
from barrel_p2p.overlay.hyparview.machine import HyParView
from barrel_p2p.support.machine import StartTimer, TimerFired


class Node:
    """The node ``me@host``. Its peers are ``a@host``, ``b@host`` and so on, written ``a`` and ``b``.

    Time passes in ``later`` and ``fire`` only.
    """

    def __init__(self, *, seed: int = 1, is_client: bool = False, **settings: Any) -> None:
        self.machine = HyParView("me@host", MembershipOptions(**settings), rng=Random(seed), is_client=is_client)
        self.now = 100.0
        self.timers: dict[view.Timer, float] = {}
        self.actions: list[view.Action] = []  # after the last event
        self.tell(view.Started())

    def tell(self, event: view.Event) -> list[view.Action]:
        self.actions = self.machine.handle(event, now=self.now)
        for action in self.actions:
            if isinstance(action, StartTimer):
                self.timers[action.timer] = action.at
        return self.actions

    # --- events -------------------------------------------------------------------------------------------------------

    def join(self, peer: str) -> None:
        self.tell(view.JoinRequested(full(peer)))

    def connected(self, peer: str, kind: view.Kind = "python") -> None:
        self.tell(view.PeerConnected(full(peer), kind))

    def failed(self, peer: str) -> None:
        self.tell(view.ConnectFailed(full(peer)))

    def lost(self, peer: str) -> None:
        self.tell(view.PeerLost(full(peer)))

    def receive(self, peer: str, message: view.Message) -> None:
        self.tell(view.MessageReceived(full(peer), message))

    def later(self, seconds: float) -> None:
        self.now += seconds

    def fire(self, timer: view.Timer) -> None:
        """Let time pass until ``timer`` fires."""
        self.now = max(self.now, self.timers.pop(timer))
        self.tell(TimerFired(timer))

    def neighbor(self, *peers: str, kind: view.Kind = "python") -> None:
        """Let each peer connect, and ask with success to be a neighbour."""
        for peer in peers:
            self.connected(peer, kind)
            self.receive(peer, view.Neighbor(high=False))
            assert full(peer) in self.machine.active

    def joined_by(self, peer: str) -> None:
        self.connected(peer)
        self.receive(peer, view.Join())

    def yes(self, peer: str) -> None:
        self.receive(peer, view.NeighborReply(True))

    def no(self, peer: str) -> None:
        self.receive(peer, view.NeighborReply(False))

    # --- actions after the last event ---------------------------------------------------------------------------------

    def sent(self, peer: str) -> list[view.Message]:
        return [
            action.message for action in self.actions if isinstance(action, view.Send) and action.peer == full(peer)
        ]

    @property
    def all_sent(self) -> list[tuple[str, view.Message]]:
        return [(short(action.peer), action.message) for action in self.actions if isinstance(action, view.Send)]

    @property
    def connects(self) -> list[str]:
        return [short(action.peer) for action in self.actions if isinstance(action, view.Connect)]

    @property
    def released(self) -> list[str]:
        return [short(action.peer) for action in self.actions if isinstance(action, view.Release)]

    @property
    def events(self) -> list[view.Notification]:
        return [action.event for action in self.actions if isinstance(action, view.Notify)]

    @property
    def active(self) -> list[str]:
        return [short(peer) for peer in self.machine.active]

    @property
    def passive(self) -> list[str]:
        return [short(peer) for peer in self.machine.passive]


def full(peer: str) -> str:
    return f"{peer}@host"


def short(peer: str) -> str:
    return peer.removesuffix("@host")
