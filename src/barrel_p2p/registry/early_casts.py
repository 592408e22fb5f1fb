"""Keeps the casts to a service whose instances this node can't know yet. A call would wait for them."""

from __future__ import annotations

import logging
from contextlib import suppress
from contextvars import copy_context
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import DecodeError, EncodeError, NoProc
from barrel_p2p.overlay.backlog import Backlog
from barrel_p2p.process.call import is_cast
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.process import Process
from barrel_p2p.support.shown import Shown
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Pid

log = logging.getLogger("barrel_p2p.registry")


class EarlyCasts:
    """The casts leave as soon as this node hears of an instance in any way. So no later cast or call passes them."""

    def __init__(self, context: ServiceContext, backlog: Backlog) -> None:
        self._runtime = context.runtime
        self._codec = context.codec
        self._backlog = backlog

    def __bool__(self) -> bool:
        return bool(self._backlog)

    def __contains__(self, name: Any) -> bool:
        return term_key(name) in self._backlog

    def keep(self, to: ServerName, sender: Process | None, message: Any, *, is_starting_here: bool = False) -> bool:
        """Return whether a message that has found no instance is kept. Raises EncodeError if it can't be sent."""
        may_appear = is_starting_here or self._backlog.is_joining()
        if not may_appear or self._runtime.has_stopped or not is_cast(message):
            return False
        packed = self._codec.encode(message)
        context = copy_context()  # with the sender's trace
        self._backlog.keep(term_key(to.name), lambda pid: context.run(self._send, to, packed, pid), len(packed))
        if sender is not None and self._backlog.gate.closed:
            sender.suspend(self._backlog.gate)
        return True

    def release(self, name: Any, pid: Pid | None = None) -> None:
        """Send the casts to a name that has an instance now. ``pid`` is one that only a search has found."""
        self._backlog.release(term_key(name), pid)

    def _send(self, to: ServerName, packed: bytes, pid: Pid | None) -> None:
        try:
            with suppress(NoProc):
                self._runtime.send_here(None, pid or to, self._codec.decode(packed))
        except (DecodeError, EncodeError) as error:
            log.error("a cast to %s, which has waited for the node to join, is lost: %s", Shown(to), error)
