"""The module ``barrel_p2p_pubsub``, through which Erlang and Elixir use exported topics.

Each of their subscribers has a relay here: a process that subscribes in its place, and passes the messages on. The
relay's mailbox is bounded, so publishers wait for a slow connection as they do for a slow subscriber.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import EncodeError, Refused
from barrel_p2p.process.api import receive, send
from barrel_p2p.process.process import Process
from barrel_p2p.process.signals import Monitor
from barrel_p2p.pubsub.subscribers import Subscribers
from barrel_p2p.support.shown import shown
from barrel_p2p.support.tables import add_count
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.pubsub")

MODULE: Final = "barrel_p2p_pubsub"
MAX_SUBSCRIPTIONS: Final = 10_000  # of the processes of one node; a relay takes a few kilobytes
MAX_TOPIC: Final = 1024  # bytes, so that these subscriptions take 10 MiB at most
MAX_WAITING: Final = 1000  # messages in one relay
FINISH_S: Final = 5.0  # that a stopping node waits for its relays; as long as for an acknowledgement
POLL_INTERVAL_S: Final = 0.01  # while it waits for them

OK: Final = Atom("ok")
_END: Final = object()  # the last message of a relay


class _Relay(Struct):
    process: Process
    monitors: list[Monitor]
    topics: set[bytes] = field(default_factory=set)


class ExportedTopics:
    def __init__(
        self, context: ServiceContext, subscribers: Subscribers, publish: Callable[[bytes, Any], Awaitable[None]]
    ) -> None:
        self._context = context
        self._runtime = context.runtime
        self._subscribers = subscribers
        self._publish_here = publish
        self._patterns: dict[str, set[bytes]] = {"publish": set(), "subscribe": set()}
        self._relays: dict[Pid, _Relay] = {}  # by subscriber
        self._subscriptions: Counter[Atom] = Counter()  # by node, until its last subscription ends
        context.exports.serve(self._publish, MODULE, "publish")
        context.exports.serve(self._subscribe, MODULE, "subscribe")
        context.exports.serve(self._unsubscribe, MODULE, "unsubscribe")

    def allow(self, use: str, pattern: bytes) -> None:
        self._patterns[use].add(pattern)

    async def finish(self) -> None:
        """Wait until the relays have passed on what they hold."""
        relays = self._relays.values()
        await wait_until(lambda: not any(relay.process.mailbox for relay in relays), POLL_INTERVAL_S, FINISH_S)

    # --- what other nodes call ----------------------------------------------------------------------------------------

    async def _publish(self, topic: Any, message: Any) -> Atom:
        await self._publish_here(self._allowed("publish", topic), message)
        return OK

    def _subscribe(self, topic: Any, subscriber: Any) -> tuple[Atom, Pid]:
        key, pid = self._allowed("subscribe", topic), _pid(subscriber)
        relay = self._relays.get(pid)
        if relay is None or key not in relay.topics:
            if self._subscriptions[pid.node] >= MAX_SUBSCRIPTIONS:
                raise Refused(f"{pid.node} has {MAX_SUBSCRIPTIONS} subscriptions here: let its processes share some")
            relay = relay or self._start_relay(pid)
            relay.topics.add(key)
            self._subscriptions[pid.node] += 1
            self._subscribers.subscribe(key, relay.process)
        return (OK, relay.process.pid)

    def _unsubscribe(self, topic: Any, subscriber: Any) -> Atom:
        key, pid = _key(topic), _pid(subscriber)
        relay = self._relays.get(pid)
        if relay is not None and key in relay.topics:
            self._leave(pid, relay, key)
            if not relay.topics:
                self._end_relay(pid, relay)
        return OK

    def _allowed(self, use: str, topic: Any) -> bytes:
        key = _key(topic)
        for pattern in self._patterns[use]:
            if key.startswith(pattern[:-1]) if pattern.endswith(b"*") else key == pattern:
                return key
        name = shown(key.decode(errors="replace"), 100)
        advice = f"call node.pubsub.export({name}, {use}=True) there"
        raise Refused(f"{self._context.name} doesn't let other nodes {use} to {name}: {advice}")

    # --- relays -------------------------------------------------------------------------------------------------------

    def _start_relay(self, pid: Pid) -> _Relay:
        runtime = self._runtime
        process = runtime.spawn(_pass_on, (pid,), max_mailbox=MAX_WAITING)
        relay = self._relays[pid] = _Relay(process, [])

        def ended(_: Any) -> None:
            self._context.call_soon(self._end_relay, pid, relay)  # a monitor of a dead process fires at once

        relay.monitors += [runtime.watch(one, ended) for one in (pid, process.pid)]
        return relay

    def _end_relay(self, pid: Pid, relay: _Relay) -> None:
        if self._relays.get(pid) is relay:
            del self._relays[pid]
            for key in list(relay.topics):
                self._leave(pid, relay, key)
            for monitor in relay.monitors:
                self._runtime.end_monitor(monitor)
            self._runtime.send_here(None, relay.process.pid, _END)

    def _leave(self, pid: Pid, relay: _Relay, key: bytes) -> None:
        relay.topics.remove(key)
        self._subscribers.unsubscribe(key, relay.process)
        add_count(self._subscriptions, pid.node, -1)


async def _pass_on(subscriber: Pid) -> None:
    while (message := await receive()) is not _END:
        try:
            send(subscriber, message)
        except EncodeError as error:  # its node takes less than ours
            log.error("a published message can't be sent to %s: %s", subscriber, error, extra={"peer": subscriber.node})


def _key(topic: Any) -> bytes:
    key = topic.encode() if isinstance(topic, str) else topic
    if not isinstance(key, bytes) or len(key) > MAX_TOPIC:
        raise Refused(f"a topic is a binary of at most {MAX_TOPIC} bytes, not {shown(topic, 100)}")
    return key


def _pid(subscriber: Any) -> Pid:
    if not isinstance(subscriber, Pid):
        raise Refused(f"a subscriber is a pid, not {shown(subscriber, 100)}")
    return subscriber
