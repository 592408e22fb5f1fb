"""The recent events of the cluster, for observers: nodes and services that came and went."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, Sequence
from typing import Any, Final

from barrel_p2p.distribution.context import NodeService
from barrel_p2p.membership.peer import PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.reasons import is_word
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.registry.state import NODEDOWN, ServiceChange, ServiceDown, ServiceRegistered
from barrel_p2p.support.reason_text import reason_text
from barrel_p2p.support.shown import name_text
from barrel_p2p.term.types import Atom

MAX_EVENTS: Final = 50  # that are kept: more than a page shows
MAX_TEXT: Final = 80  # characters of a name or a reason

NODE_UP, NODE_DOWN = Atom("node_up"), Atom("node_down")
SERVICE_UP, SERVICE_GONE, SERVICE_DOWN = Atom("service_up"), Atom("service_gone"), Atom("service_down")

#: The wall clock in seconds, the kind, the node, and the service with the reason of its end. The texts may be empty.
Event = tuple[float, Atom, Atom, str, str]


class RecentEvents(NodeService):
    """The last events of the cluster that this node has heard of, newest first.

    Attributes:
        since: When the node started, by the monotonic clock.
    """

    def __init__(self, membership: Membership, registry: RegistryService) -> None:
        self.since = time.monotonic()
        self._events: deque[tuple[float, Atom, Atom, Any, str]] = deque(maxlen=MAX_EVENTS)
        membership.watch(self._life_changed)
        registry.watch_program(self._services_changed)

    def __iter__(self) -> Iterator[Event]:
        """Names become texts only here, because nobody looks at most events."""
        for at, kind, node, name, reason in reversed(self._events):
            yield at, kind, node, name_text(name, MAX_TEXT), reason

    def _life_changed(self, change: PeerChanged) -> None:
        if change.before.is_member != change.after.is_member:
            self._events.append((time.time(), NODE_UP if change.after.is_member else NODE_DOWN, change.node, "", ""))

    def _services_changed(self, changes: Sequence[ServiceChange]) -> None:
        now, add = time.time(), self._events.append
        for change in changes:
            if type(change) is ServiceRegistered:
                add((now, SERVICE_UP, change.node, change.name, ""))
            elif type(change) is not ServiceDown:
                add((now, SERVICE_GONE, change.node, change.name, ""))
            elif not is_word(change.reason, NODEDOWN):  # The death of a node is an event already.
                add((now, SERVICE_DOWN, change.node, change.name, reason_text(change.reason, MAX_TEXT)))
