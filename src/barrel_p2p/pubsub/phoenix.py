"""Takes part in a Phoenix.PubSub, with its default adapter ``Phoenix.PubSub.PG2``.

Each node has a worker, which is in a group of ``pg`` and has the name of the group. A broadcast goes to the workers of
all other nodes, and they deliver it to the subscribers on their nodes::

    {forward_to_local, Topic, Message, Dispatcher}

A Phoenix.PubSub with a ``pool_size`` of N has N such groups, and each sender chooses one. So this node has a worker in
each group that it sees. It sends to the first group, which every node is in.

``Dispatcher`` is the module that delivers over there. Phoenix.Channel.Server also writes to the browsers on a channel.
"""

from __future__ import annotations

import re
from _thread import get_ident
from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.groups.api import Groups
from barrel_p2p.process.api import receive
from barrel_p2p.process.current import caller_in, current_process
from barrel_p2p.pubsub.subscribers import Subscribers, Topics, topic_key
from barrel_p2p.term.types import Atom, Pid

SCOPE: Final = Atom("Elixir.Phoenix.PubSub")
PUBSUB: Final = Atom("Elixir.Phoenix.PubSub")  # the dispatcher of plain messages
CHANNELS: Final = Atom("Elixir.Phoenix.Channel.Server")  # the dispatcher that also writes to browsers
FORWARD: Final = Atom("forward_to_local")
MAX_POOL: Final = 256  # groups of one PubSub. By default it has one for every four cores
MAX_WAITING: Final = 10_000  # messages in the mailbox of a worker. Then nothing is read from their senders


class PhoenixPubSub(Topics):
    """A Phoenix.PubSub that this node shares with Elixir nodes. ``node.pubsub.phoenix`` returns it.

    ::

        shop = node.pubsub.phoenix("Shop.PubSub")
        shop.subscribe("orders")
        shop.broadcast("orders", (Atom("order_paid"), 17))
        shop.push("room:lobby", "new_msg", {"body": "We are open."})   # to browsers

    Elixir sees a ``str`` as a binary. Its binaries arrive as ``bytes``.
    """

    def __init__(self, context: ServiceContext, groups: Groups, name: str, check_running: Callable[[], None]) -> None:
        super().__init__(context.runtime, Subscribers(context))
        self._groups = groups
        self._check_running = check_running
        self._group = Atom(f"Elixir.{name.removeprefix('Elixir.')}.Adapter")
        self._pool = re.compile(re.escape(self._group) + r"(_[0-9]+)?")
        self._workers: dict[Atom, Pid] = {}
        self._listen(self._group)

    def broadcast(self, topic: str | bytes, message: Any) -> None:
        """Send a message to all subscribers of a topic, on every node (``Phoenix.PubSub.broadcast``).

        Raises:
            EncodeError: The message can't be encoded. If it is too large for only some nodes, others may have got it.
            NotConnected: The node has stopped.
        """
        self._broadcast(topic, message, PUBSUB)

    def push(self, topic: str | bytes, event: str, payload: dict[str, Any]) -> None:
        """Push an event to the browsers that have joined a channel (``Endpoint.broadcast``).

        Subscribers of the topic get a ``Phoenix.Socket.Broadcast``, which is a ``dict`` here.

        Args:
            topic: The topic of the channel, such as ``"room:lobby"``.
            event: The event that the JavaScript code handles.
            payload: Something that Phoenix can write as JSON.
        """
        message = {
            Atom("__struct__"): Atom("Elixir.Phoenix.Socket.Broadcast"),
            Atom("topic"): topic_key(topic),
            Atom("event"): event.encode(),
            Atom("payload"): payload,
        }
        self._broadcast(topic, message, CHANNELS)

    def _broadcast(self, topic: str | bytes, message: Any, dispatcher: Atom) -> None:
        key = topic_key(topic)
        self._check_running()
        if get_ident() != self._runtime.thread:
            self._from_thread(self._send, key, message, self._runtime.snapshot(message), dispatcher)
        else:
            self._send(key, message, message, dispatcher)

    def _send(self, key: bytes, message: Any, for_peers: Any, dispatcher: Atom) -> None:
        sender = caller_in(self._runtime)
        for pid in self._groups.members(self._group, scope=SCOPE):
            if pid.node != self._runtime.name:
                self._runtime.send(sender, pid, (FORWARD, key, for_peers, dispatcher))
        self._subscribers.deliver(key, message, sender)

    # --- workers ------------------------------------------------------------------------------------------------------

    def _listen(self, group: Any) -> None:
        """Have a worker in a group, if it belongs to this PubSub."""
        ours = isinstance(group, Atom) and self._pool.fullmatch(group)
        if ours and group not in self._workers and len(self._workers) < MAX_POOL:
            worker = self._runtime.spawn(self._work, (group,), name=group, max_mailbox=MAX_WAITING)
            self._runtime.protected[worker.pid] = None  # other nodes can't end it
            self._workers[group] = worker.pid
            self._groups.join(group, worker.pid, scope=SCOPE)

    async def _work(self, group: Atom) -> None:
        if group == self._group:
            _, groups = self._groups.monitor_scope(scope=SCOPE)
            for other, _ in groups:
                self._listen(other)
        while True:
            match await receive():
                case (Atom() as what, bytes() | str() as topic, message, _) if what == FORWARD:
                    key = topic.encode() if isinstance(topic, str) else topic  # Elixir has no limit.
                    self._subscribers.deliver(key, message, current_process())
                    self._subscribers.listeners.count_unpaced(self._subscribers.topics.get(key, ()), message)
                case (_, Atom("join"), other, _):
                    self._listen(other)
