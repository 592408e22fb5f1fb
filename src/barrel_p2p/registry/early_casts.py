"""Keeps the casts to a service whose instances this node can't know yet. A call would wait for them."""

from __future__ import annotations

import logging
from collections.abc import Hashable, Sequence
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import DecodeError, EncodeError, NoProc
from barrel_p2p.overlay.backlog import Backlog
from barrel_p2p.process.call import is_cast
from barrel_p2p.process.labels import Items, Meta, items_of
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.process import Process
from barrel_p2p.support.shown import Shown
from barrel_p2p.support.tables import add_count
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.registry")


class EarlyCasts:
    """The casts leave as soon as this node hears of an instance in any way. So no later cast or call passes them.

    A cast with ``where`` waits for an instance that has its items. Other instances don't prolong that wait.
    """

    def __init__(self, context: ServiceContext, backlog: Backlog) -> None:
        self._runtime = context.runtime
        self._codec = context.codec
        self._backlog = backlog
        self._kept: dict[Hashable, dict[Items, int]] = {}  # The numbers of the casts, by name and by ``where``.

    def __bool__(self) -> bool:
        return bool(self._backlog)

    def __contains__(self, name: Any) -> bool:
        return term_key(name) in self._kept

    def keep(self, to: ServerName, sender: Process | None, message: Any, *, is_starting_here: bool = False) -> bool:
        """Return whether a message that has found no instance is kept. Raises EncodeError if it can't be sent."""
        may_appear = is_starting_here or self._backlog.is_joining()
        if not may_appear or self._runtime.has_stopped or not is_cast(message):
            return False
        packed = self._codec.encode(message)
        context = copy_context()  # with the sender's trace
        key = term_key(to.name)
        self._count(key, to._where, 1)

        def send(pid: Pid | None) -> None:
            self._count(key, to._where, -1)
            context.run(self._send, to, packed, pid)

        self._backlog.keep((key, to._where), send, len(packed), on_drop=partial(self._count, key, to._where, -1))
        if sender is not None and self._backlog.gate.closed:
            sender.suspend(self._backlog.gate)
        return True

    def release(self, name: Any, metas: Sequence[Meta], pid: Pid | None = None) -> None:
        """Send the casts to a name that has instances now.

        Args:
            metas: Their metadata, as far as it is known.
            pid: An instance that only a search has found.
        """
        key = term_key(name)
        for where in list(self._kept.get(key, ())):
            if not where or any(where <= items_of(meta) for meta in metas):
                self._backlog.release((key, where), pid)

    def _count(self, key: Hashable, where: Items, by: int) -> None:
        add_count(self._kept.setdefault(key, {}), where, by)
        if not self._kept[key]:
            del self._kept[key]

    def _send(self, to: ServerName, packed: bytes, pid: Pid | None) -> None:
        try:
            with suppress(NoProc):
                self._runtime.send_here(None, pid or to, self._codec.decode(packed))
        except (DecodeError, EncodeError) as error:
            log.error("a cast to %s, which has waited for the node to join, is lost: %s", Shown(to), error)
