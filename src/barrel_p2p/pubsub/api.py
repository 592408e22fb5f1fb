"""``node.pubsub``: messages for the subscribers of a topic, on every node."""

from __future__ import annotations

from _thread import get_ident
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import ConfigError
from barrel_p2p.groups.api import Groups
from barrel_p2p.process.current import caller_in, runtime_of
from barrel_p2p.process.threads import loop_only
from barrel_p2p.pubsub.phoenix import PhoenixPubSub
from barrel_p2p.pubsub.service import PubSubService
from barrel_p2p.pubsub.subscribers import Topics, topic_key


@loop_only("_runtime", but="publish broadcast phoenix")
class PubSub(Topics):
    """Sends messages to the subscribers of a topic on every node of the overlay.

    ::

        async with node.pubsub.listen("prices") as messages:
            node.pubsub.broadcast("prices", {"apple": 3})   # on any node
            await anext(messages)                           # {"apple": 3}

    Messages arrive once, and in the order of their node. ``docs/reference/pubsub.md`` has the guarantees.
    """

    def __init__(self, context: ServiceContext, service: PubSubService, groups: Groups) -> None:
        super().__init__(context.runtime, service.subscribers)
        self._context = context
        self._service = service
        self._groups = groups
        self._phoenix: dict[str, PhoenixPubSub] = {}

    async def publish(self, topic: str | bytes, message: Any) -> None:
        """Send a message to all subscribers of a topic, and wait while the node of one of them is congested.

        ::

            for row in rows:
                await node.pubsub.publish("imported", row)

        It doesn't wait for the message to arrive.

        Raises:
            EncodeError: The message can't be encoded, or is too large (``MessageTooLarge``). Nothing was sent.
            NotConnected: The node has stopped. Or it is a client in no cluster, and has no subscriber of the topic.
        """
        runtime_of(self._runtime)  # checks the thread
        await self._service.publish(topic_key(topic), message)

    def broadcast(self, topic: str | bytes, message: Any) -> None:
        """Send a message to all subscribers of a topic, on this node as well. It doesn't block.

        If the node of a subscriber is congested, the calling process waits at its next ``await``, as after ``send``.
        It works in any thread, as ``send`` does. An ``EncodeError`` is then logged instead of raised.

        Raises:
            EncodeError: The message can't be encoded, or is too large (``MessageTooLarge``). Nothing was sent.
            NotConnected: The node has stopped. Or it is a client in no cluster, and has no subscriber of the topic.
        """
        key = topic_key(topic)
        if get_ident() != self._runtime.thread:
            self._service.check_running()
            self._service.check_cluster_from_thread(key)
            self._from_thread(self._service.send, key, self._runtime.snapshot(message))
            return
        self._service.send(key, message)
        if (gates := self._service.gates(key)) and (process := caller_in(self._runtime)) is not None:
            for gate in gates:
                process.suspend(gate)

    def export(self, topic: str | bytes, *, publish: bool = False, subscribe: bool = False) -> None:
        """Let Erlang and Elixir use a topic through this node.

        ::

            node.pubsub.export("room:*", subscribe=True)
            # in Erlang: erpc:call(Node, barrel_p2p_pubsub, subscribe, [<<"room:1">>, self()])

        Args:
            topic: With ``*`` at its end, all topics that begin like it.
            publish: They may publish.
            subscribe: They may subscribe.

        Raises:
            ConfigError: Neither is allowed, or ``*`` stands in another place.
        """
        pattern = topic_key(topic)
        if not (publish or subscribe):
            raise ConfigError(f"say what other nodes may do with {topic!r:.100}: publish=True, subscribe=True, or both")
        if b"*" in pattern[:-1]:
            raise ConfigError(f"an exported topic may have * only at its end, not as in {topic!r:.100}")
        if publish:
            self._service.exported.allow("publish", pattern)
        if subscribe:
            self._service.exported.allow("subscribe", pattern)

    def phoenix(self, name: str) -> PhoenixPubSub:
        """Take part in a Phoenix.PubSub of Elixir nodes, such as ``"Shop.PubSub"``.

        ::

            shop = node.pubsub.phoenix("Shop.PubSub")
            shop.subscribe("orders")
        """
        if name not in self._phoenix:
            runtime_of(self._runtime)  # checks the thread
            self._phoenix[name] = PhoenixPubSub(self._context, self._groups, name, self._service.check_running)
        return self._phoenix[name]
