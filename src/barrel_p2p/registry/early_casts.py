"""Keeps the casts to a service of which this node knows no instance. One may be starting, or its news under way."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.joining.early_messages import EarlyMessages
from barrel_p2p.process.call import is_cast
from barrel_p2p.process.labels import Condition, Meta, items_of, meets
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.process import Process
from barrel_p2p.support.tables import add_count
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Pid


class EarlyCasts:
    """The casts that wait for an instance of their service.

    The casts leave as soon as this node hears of an instance in any way. So no later cast or call passes them.

    A cast with ``where`` waits for an instance that has its items. Other instances don't prolong that wait.
    """

    def __init__(self, context: ServiceContext, early: EarlyMessages) -> None:
        self._runtime = context.runtime
        self._early = early
        self._kept: dict[Hashable, dict[Condition, int]] = {}  # The numbers of the casts, by name and by ``where``.

    def __bool__(self) -> bool:
        return bool(self._kept)

    def __contains__(self, name: Any) -> bool:
        return term_key(name) in self._kept

    def keep(
        self, to: ServerName, sender: Process | None, message: Any, on_drop: Callable[[], object] = lambda: None
    ) -> bool:
        """Return whether a message that has found no instance is kept. Raises EncodeError if it can't be sent."""
        self._early.on_demand.use()
        if self._runtime.has_stopped or not is_cast(message):
            return False
        key = term_key(to.name)

        def ended(has_left: bool) -> None:
            self._count(key, to._where, -1)
            if not has_left:
                on_drop()

        self._early.keep_cast((key, to._where), to, sender, message, ended)
        self._count(key, to._where, 1)
        return True

    def release(self, name: Any, metas: Sequence[Meta], pid: Pid | None = None) -> None:
        """Send the casts to a name that has instances now.

        Args:
            metas: Their metadata, as far as it is known.
            pid: An instance that only a search has found.
        """
        key = term_key(name)
        for where in list(self._kept.get(key, ())):
            if not where or any(meets(items_of(meta), where) for meta in metas):
                self._early.release((key, where), pid)

    def _count(self, key: Hashable, where: Condition, by: int) -> None:
        add_count(self._kept.setdefault(key, {}), where, by)
        if not self._kept[key]:
            del self._kept[key]
