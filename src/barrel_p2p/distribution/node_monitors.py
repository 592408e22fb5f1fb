"""Sends ``nodeup`` and ``nodedown`` to the processes that asked for them (``monitor_nodes``, ``monitor_node``)."""

from __future__ import annotations

from typing import Any, Final, Literal, NamedTuple, get_args

from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.connect.arbiter_events import DownReason
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.errors import ConfigError
from barrel_p2p.process.process import DEAD, Process
from barrel_p2p.process.reasons import NOCONNECTION
from barrel_p2p.process.signals import Monitor
from barrel_p2p.process.subscribers import Subscribers
from barrel_p2p.term.types import Atom, Reference

NodeType = Literal["visible", "hidden", "all"]

_NODEUP: Final = Atom("nodeup")
_NODEDOWN: Final = Atom("nodedown")
_NODE_TYPE: Final = Atom("node_type")
_NODEDOWN_REASON: Final = Atom("nodedown_reason")


class How(NamedTuple):
    """The options of a subscription. Without any option its messages are pairs."""

    node_type: NodeType | None = None
    nodedown_reason: bool = False


class _Watch(NamedTuple):
    """One call of ``monitor_node``. The monitor of the peer's ``net_kernel`` makes the connection and keeps it open."""

    process: Process
    of_kernel: Monitor
    of_process: Monitor

    @property
    def has_fired(self) -> bool:
        return self.of_kernel.ref._etf not in self.process.runtime.watching


class NodeMonitors(PeerListener):
    """A process has one subscription for each set of options, and gets a message for each of them."""

    def __init__(self) -> None:
        self._subscribers: dict[How, Subscribers] = {}
        self._watches: dict[Atom, dict[Reference, _Watch]] = {}  # until the last watch of the node ends

    def watch(self, process: Process, node: Atom) -> None:
        """Tell a process once that a node is lost. Each call has its own message."""
        runtime, ref = process.runtime, process.runtime.reference()

        def kernel_ended(reason: Any) -> None:
            # The signals of the node's processes come first. With another reason it stops, and ``peer_down`` follows.
            if reason == NOCONNECTION:
                runtime.loop.call_soon(self._end_watch, node, ref)

        if node != runtime.name and process.status != DEAD:
            self._watches.setdefault(node, {})[ref] = _Watch(
                process,
                runtime.monitor(runtime.pid, kernel_ended, (Atom("net_kernel"), node), ref),
                runtime.watch(process.pid, lambda _: self._end_watch(node, ref)),
            )

    def _end_watch(self, node: Atom, ref: Reference) -> None:
        """The node or the process has ended."""
        if (watch := self._watches.get(node, {}).pop(ref, None)) is None:
            return
        if not self._watches[node]:
            del self._watches[node]
        watch.process.runtime.end_monitor(watch.of_kernel)
        if watch.process.status != DEAD:
            watch.process.runtime.end_monitor(watch.of_process)
            watch.process.put_signal((_NODEDOWN, node))

    def add(self, process: Process, how: How) -> None:
        """Raises ConfigError if ``node_type`` is invalid."""
        if how.node_type is not None and how.node_type not in get_args(NodeType):
            raise ConfigError(f"node_type is one of {get_args(NodeType)}, not {how.node_type!r}", "node_type")
        self._subscribers.setdefault(how, Subscribers()).add(process)

    def remove(self, process: Process, how: How) -> None:
        if how in self._subscribers:
            self._subscribers[how].remove(process)

    def peer_up(self, channel: Channel) -> None:
        self._tell(_NODEUP, channel, None)

    def peer_down(self, channel: Channel, reason: DownReason, *, lost: bool) -> None:
        self._tell(_NODEDOWN, channel, reason)
        # A watch that began while an idle channel was closing still has its monitor, which makes a new channel.
        for ref in [ref for ref, watch in self._watches.get(channel.name, {}).items() if watch.has_fired]:
            self._end_watch(channel.name, ref)

    def _tell(self, what: Atom, channel: Channel, reason: DownReason | None) -> None:
        node_type = "visible" if channel.is_published else "hidden"
        for how, subscribers in list(self._subscribers.items()):
            if how == How():
                subscribers.tell((what, channel.name))
            elif how.node_type in (None, "all", node_type):
                info: dict[Any, Any] = {}
                if how.node_type is not None:
                    info[_NODE_TYPE] = Atom(node_type)
                if how.nodedown_reason and reason is not None:
                    info[_NODEDOWN_REASON] = Atom(reason)
                subscribers.tell((what, channel.name, info))
