"""The messages that let the instances of a pool act like one queue. Each is ``{What, InstancePid, Body}``.

    caller -> instance   ask       [{Ref, SecondsLeft}]   These calls are slow. Do they wait?
    instance -> caller   waits     [Ref]
    instance -> caller   begun     [Ref]                  They wait no longer.
    caller -> instance   want      Method                 Tell me once when you are free.
    caller -> instance   cancel    Method                 Forget my ``want``.
    instance -> caller   free      Method
    caller -> instance   withdraw  Ref                    Give this call up, unless it has begun.
    instance -> caller   lacks     Ref                    No handler has seen this call. Its refusal follows.
    caller -> instance   limits?   []                     How many calls do you run at once?
    instance -> caller   limits    [{Method, Limit}]      for the concurrent methods

An instance gives a call up as an ending server does: it removes the request, and fires the caller's monitor as missed.
Only that signal and ``lacks`` let a caller send a request again. The other messages are hints, so a stale or lost one
can't make a request run twice. None of them passes a mailbox, and a quick call causes none.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.term.types import Atom, Pid

SERVICE: Final = Atom(Feature.POOL_QUEUES.value)
ASK: Final = Atom("ask")
WAITS: Final = Atom("waits")
BEGUN: Final = Atom("begun")
WANT: Final = Atom("want")
CANCEL: Final = Atom("cancel")
FREE: Final = Atom("free")
WITHDRAW: Final = Atom("withdraw")
LACKS: Final = Atom("lacks")
ASK_LIMITS: Final = Atom("limits?")
LIMITS: Final = Atom("limits")

MAX_ITEMS: Final = 100  # in one message, which then fits the smallest ``max_message``

Receiver = Callable[[Atom, Atom, Pid, Any], None]  # It gets the sending node, and the parts of the message.


class Wire:
    """Carries these messages, also between a caller and an instance on one node."""

    def __init__(self, context: ServiceContext) -> None:
        self._context = context
        self._receivers: dict[Atom, Receiver] = {}
        context.serve(SERVICE, self._received)

    def listen(self, receiver: Receiver, *kinds: Atom) -> None:
        self._receivers |= dict.fromkeys(kinds, receiver)

    def stop(self) -> None:
        self._receivers.clear()

    def is_connected(self, node: Atom) -> bool:
        return node == self._context.name or self._context.find_channel(node) is not None

    def reaches(self, node: Atom) -> bool:
        """Whether a node is connected, and runs Python."""
        channel = self._context.find_channel(node)
        return node == self._context.name or (channel is not None and channel.is_python)

    def send(self, node: Atom, what: Atom, instance: Pid, body: object) -> None:
        if node == self._context.name:
            self._context.call_soon(self._deliver, node, (what, instance, body))
        elif self.reaches(node):
            self._context.send(node, SERVICE, (what, instance, body))

    def send_list(self, node: Atom, what: Atom, instance: Pid, items: list[Any]) -> None:
        for start in range(0, len(items), MAX_ITEMS):
            self.send(node, what, instance, items[start : start + MAX_ITEMS])

    def _received(self, channel: Channel, message: Any) -> None:
        self._deliver(channel.name, message)

    def _deliver(self, node: Atom, message: Any) -> None:
        match message:
            case (_, _, list(items)) if len(items) > MAX_ITEMS:
                pass
            case (Atom() as what, Pid() as instance, body) if what in self._receivers:
                self._receivers[what](node, what, instance, body)
