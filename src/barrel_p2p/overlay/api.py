"""``node.gossip``: broadcasts to every node of the overlay."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any, Protocol

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.distribution.limits import own_limits
from barrel_p2p.overlay.broadcast import BroadcastDriver
from barrel_p2p.overlay.plumtree.wire import AROUND_PAYLOAD
from barrel_p2p.process.backpressure.gates import Gate
from barrel_p2p.process.bounded import WhenFull
from barrel_p2p.process.current import caller_in, current_process
from barrel_p2p.process.listener import listening
from barrel_p2p.process.subscribers import Subscribers
from barrel_p2p.process.threads import loop_only
from barrel_p2p.support.blocks import asynccontextmanager
from barrel_p2p.term.types import Atom


class EarlyBroadcasts(Protocol):
    """What ``membership/joining/early_messages.py`` does for the broadcasts of a node that hasn't joined."""

    @property
    def gate(self) -> Gate: ...

    @property
    def keeps_broadcasts(self) -> bool: ...

    def keep_broadcast(self, send: Callable[[], object], size: int) -> None: ...

    def use_cluster(self) -> None: ...

    def require_cluster(self) -> None: ...


@loop_only("_context.runtime", but="listen")
class Gossip:
    """Broadcasts reach every node of the overlay once.

    ::

        async with node.gossip.listen("prices") as payloads:
            node.gossip.broadcast("prices", {"apple": 3})   # on any node
            await anext(payloads)                           # {"apple": 3}

    Don't use broadcasts for state that nodes share: a node that was away doesn't get them later. Use a replicated map.
    """

    def __init__(self, driver: BroadcastDriver, context: ServiceContext, early: EarlyBroadcasts) -> None:
        self._early = early
        self._driver = driver
        self._context = context
        self._encode = context.options.codec(exact_empty_str=True, around=AROUND_PAYLOAD).encode
        self._limit = own_limits(context.options.max_message).user

    def broadcast(self, tag: str, payload: Any) -> None:
        """Send ``payload`` to all subscribers of ``tag``, on every node of the overlay and on this one.

        It doesn't block. A node that is cut off for longer than half a minute misses the broadcasts of that time. Two
        broadcasts can arrive in any order. If a neighbour is congested, the caller waits at its next ``await``.

        Args:
            tag: The topic, an atom on the wire. The library's own tags begin with ``barrel_p2p``.
            payload: Any term. It is sent to all nodes, even to those without a subscriber.

        Raises:
            EncodeError: The payload can't be encoded, or is too large (``MessageTooLarge``). Nothing was sent.
            NotConnected: The node has stopped. Or it is a client in no cluster, and has no subscriber of ``tag``.
        """
        # a copy, since it may be sent again after the caller has changed the value
        packed = self._encode(payload)
        self._limit.check(len(packed))
        self._context.check_size(len(packed))
        driver, early, name = self._driver, self._early, Atom(tag)
        driver.check_running()
        if driver.has_receiver(name):
            early.use_cluster()
        else:
            early.require_cluster()
        is_kept = early.keeps_broadcasts
        if is_kept:
            early.keep_broadcast(partial(driver.submit, name, packed), len(packed))
        only_waits = not is_kept and driver.submit(name, packed)
        driver.deliver_here(name, packed)
        if not only_waits and (process := caller_in(self._context.runtime)) is not None:
            for gate in [early.gate] if is_kept and early.gate.closed else driver.gates():
                process.suspend(gate)

    @asynccontextmanager
    async def listen(
        self, tag: str, *, max_mailbox: int | None = None, when_full: WhenFull = "wait"
    ) -> AsyncIterator[AsyncIterator[Any]]:
        """Get the payloads of a tag within an ``async with`` block, as ``node.pubsub.listen`` does for a topic.

        ::

            async with node.gossip.listen("alarms") as alarms:
                async for alarm in alarms:
                    print(alarm)

        Args:
            max_mailbox: The bound of the queue in messages. Default: the block ends once the payloads of other nodes
                take twice ``send_hard_limit``, or that limit while nothing is read for a lease.
            when_full: ``drop`` skips messages, and ``exit`` ends the block. With ``wait`` the queue grows past its
                bound, because a broadcast waits for no subscriber.

        Raises:
            Exit: The queue was full, and ``when_full`` is ``exit`` or there is no ``max_mailbox``. The block is
                cancelled first. In an async generator, the next read raises it instead.
        """
        self._early.use_cluster()
        by_tag = self._driver.subscribers
        with listening(self._context.runtime, tag, max_mailbox, when_full, _payload_of) as listener:
            subscribers = by_tag.setdefault(Atom(tag), Subscribers())
            subscribers.add(listener.process)
            if max_mailbox is None:
                self._driver.listeners.add(listener.process)
            try:
                yield listener
            finally:
                self._driver.listeners.remove(listener.process)
                subscribers.remove(listener.process)
                if not by_tag.get(tag):
                    by_tag.pop(tag, None)

    def subscribe(self, tag: str) -> None:
        """Send ``(plumtree_broadcast, (tag, payload))`` to the current process for each broadcast."""
        self._early.use_cluster()
        self._driver.subscribers.setdefault(Atom(tag), Subscribers()).add(current_process())

    def unsubscribe(self, tag: str) -> None:
        """End the subscription of the current process."""
        if tag in self._driver.subscribers:
            self._driver.subscribers[tag].remove(current_process())

    @property
    def eager(self) -> list[Atom]:
        """The neighbours that get the payload of broadcasts: the branches of the tree."""
        return [Atom(peer) for peer in self._driver.machine.eager]

    @property
    def lazy(self) -> list[Atom]:
        """The neighbours that only get the ids of broadcasts."""
        return [Atom(peer) for peer in self._driver.machine.lazy]

    @property
    def missing(self) -> int:
        """How many broadcasts were announced but have not arrived."""
        return self._driver.machine.missing

    @property
    def dropped(self) -> dict[str, int]:
        """How many messages of peers were dropped, by reason."""
        return dict(self._driver.wire.dropped)


def _payload_of(message: tuple[Atom, tuple[Atom, Any]]) -> Any:
    _, (_, payload) = message
    return payload
