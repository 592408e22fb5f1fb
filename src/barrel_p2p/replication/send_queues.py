"""The messages that wait for each peer of a replica.

A copy of a large state takes many messages. They are made when they are sent, a few per turn. The rest follows when the
channel has drained (``AwaitDrain``, ``Drained``). Messages to one peer arrive in the order in which they were queued.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.replication.replica_events import Action, AwaitDrain, SendTo
from barrel_p2p.term.types import Atom

MESSAGES_PER_TURN: Final = 2  # up to 400 entries, which take about a millisecond
MAX_QUEUED: Final = 32  # answers that wait for one peer; a peer with more asks faster than it reads
MAX_QUEUES: Final = 256  # peers with a queue at one time; well above the number of neighbours

Message = tuple[Any, ...]


class _Peer(Struct):
    queue: deque[Iterator[Message]] = field(default_factory=deque)
    blocked: bool = False  # until ``Drained``
    copy: Iterator[Message] | None = None  # the answer that holds the whole state


class SendQueues:
    """The queues of one replica. ``refuse`` is told why something isn't sent."""

    def __init__(self, refuse: Callable[[str], None]) -> None:
        self._peers: dict[Atom, _Peer] = {}  # until the queue is empty, or ``drop``
        self._refuse = refuse

    @property
    def peers(self) -> list[Atom]:
        return list(self._peers)

    def send(self, peer: Atom, messages: Iterator[Message], *, copy: bool = False) -> list[Action]:
        """Queue messages. ``copy``: they hold the whole state, which is queued once at a time."""
        state = self._peers.get(peer) or _Peer()
        if copy and state.copy is not None:
            self._refuse("copy_under_way")
        elif len(state.queue) >= MAX_QUEUED:
            self._refuse("queue_full")
        elif peer not in self._peers and len(self._peers) >= MAX_QUEUES:
            self._refuse("too_many_queues")
        else:
            self._peers[peer] = state
            state.queue.append(messages)
            if copy:
                state.copy = messages
            if not state.blocked:
                return self.drained(peer)
        return []

    def drained(self, peer: Atom) -> list[Action]:
        """The channel takes more."""
        state = self._peers.get(peer)
        actions: list[Action] = []
        while state is not None and state.queue:
            if len(actions) >= MESSAGES_PER_TURN:
                state.blocked = True
                return [*actions, AwaitDrain(peer)]
            message = next(state.queue[0], None)
            if message is not None:
                actions.append(SendTo(peer, message))
            elif state.queue.popleft() is state.copy:
                state.copy = None
        self.drop(peer)
        return actions

    def drop(self, peer: Atom) -> None:
        """Forget what waits for a peer."""
        self._peers.pop(peer, None)
