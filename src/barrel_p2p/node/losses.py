"""The members and services that the cluster has lost, for observers. A stop on purpose isn't a loss."""

from __future__ import annotations

import logging
from collections.abc import Hashable, Sequence
from typing import Final, Literal

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.peer import PeerChanged, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.metrics.instruments import MEMBERS_LOST
from barrel_p2p.process.reasons import is_orderly, is_word
from barrel_p2p.registry.service import RegistryService, name_key
from barrel_p2p.registry.state import NODEDOWN, ServiceChange, ServiceDown, ServiceRegistered
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.reason_text import reason_text
from barrel_p2p.support.shown import name_text
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.membership")

MAX_LOSSES: Final = 40  # of members, and of services: as many problems as a snapshot has
MAX_TEXT: Final = 80  # characters of a name or a reason
KEEP_S: Final = 3600.0  # A replacement often has another name, so a loss must also end by itself.


class Loss(Struct, frozen=True):
    what: Literal["dead", "failed", "vanished"]
    subject: str
    detail: str
    since: float


class Losses:
    def __init__(self, context: ServiceContext, membership: Membership, registry: RegistryService) -> None:
        self._context = context
        self._table = membership.table
        self._registry = registry
        self._members: dict[Atom, Loss] = {}  # until the member is back, or ``MAX_LOSSES`` others have followed
        self._services: dict[Hashable, Loss] = {}
        for reason in ("dead", "failed"):  # Prometheus sees no increase in a series that begins with 1.
            context.telemetry.count(MEMBERS_LOST, reason, by=0)
        membership.watch(self._member_changed)
        registry.watch_program(self._services_changed)

    def recent(self) -> list[Loss]:
        losses = [*self._members.values(), *self._services.values()]
        return [loss for loss in losses if self._context.now() - loss.since <= KEEP_S]

    def app_failed(self, node: Atom) -> None:
        text = "%s stops, because its program has failed. The error is in that program's own output"
        log.warning(text, node, extra={"peer": node})
        self._lose(node, "failed", "its app has failed, so it has stopped. Its log has the reason")

    def _member_changed(self, change: PeerChanged) -> None:
        if change.has_arrived:
            self._members.pop(change.node, None)
        elif change.before.is_member and change.after.state is State.DEAD:
            self._lose(change.node, "dead", "it has crashed, hangs, or is cut off")

    def _lose(self, node: Atom, what: Literal["dead", "failed"], detail: str) -> None:
        self._context.telemetry.count(MEMBERS_LOST, what)
        put_newest(self._members, node, Loss(what, str(node), detail, self._context.now()), MAX_LOSSES)

    def _services_changed(self, changes: Sequence[ServiceChange]) -> None:
        for change in changes:
            if self._services and type(change) is ServiceRegistered:
                self._services.pop(name_key(change.name), None)
            elif type(change) is ServiceDown and self._has_vanished(change):
                detail = (
                    f"no instance is left. The last one was on {change.node}: {reason_text(change.reason, MAX_TEXT)}"
                )
                loss = Loss("vanished", str(name_text(change.name, MAX_TEXT)), detail, self._context.now())
                put_newest(self._services, name_key(change.name), loss, MAX_LOSSES)

    def _has_vanished(self, down: ServiceDown) -> bool:
        if is_orderly(down.reason) or self._registry.state.entries.has(down.name):
            return False
        return not (is_word(down.reason, NODEDOWN) and self._table[down.node].state is State.ENDED)
