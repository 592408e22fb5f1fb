"""Tells all members that this node stops because its app has failed. Its stop notice looks like any other.

The message is ``{Node, Creation}``, without the error, which may hold secrets. Each node passes it on once to its
neighbours. It takes no broadcast, because that would reach the programs of Erlang nodes.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.distribution.announcement import Feature
from barrel_p2p.distribution.channel import Channel
from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import Exit
from barrel_p2p.membership.service import Membership
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.process import EXITING, Process
from barrel_p2p.process.reasons import is_orderly
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.types import Atom

NAME: Final = Atom(Feature.APP_FAILURES.value)
MAX_FAILED: Final = 4096  # as many as a node has leases


def is_failure(process: Process, error: BaseException | None) -> bool:
    """Whether the process of an app ends by a fault. ``error`` is what leaves its code."""
    if process.status == EXITING:
        return has_given_up(process.ended_by) or not is_orderly(process.exit_reason)
    if isinstance(error, SystemExit):
        return error.code not in (None, 0)
    if isinstance(error, Exit):
        return not is_orderly(error.reason)
    return isinstance(error, Exception)


def has_given_up(linked: object) -> bool:
    """Whether the cause of an exit is a supervisor that has given up. Its reason is ``shutdown``, as in OTP."""
    return isinstance(linked, Process) and isinstance(linked.ended_by, str)


class AppFailures(NodeService):
    """Spreads the news that the app of a member has failed.

    ``notify(node)`` hears once of each incarnation of another member whose app has failed.
    """

    def __init__(
        self, context: ServiceContext, overlay: Overlay, membership: Membership, notify: Callable[[Atom], None]
    ) -> None:
        self._context = context
        self._overlay = overlay
        self._table = membership.table
        self._notify = notify
        self._failed: dict[Atom, int] = {}  # until ``MAX_FAILED`` others have followed
        context.serve(NAME, self._received)

    def stop(self) -> None:
        self._context.serve(NAME, None)

    def report(self) -> None:
        """The app of this node has failed. A client is a script, whose failure is its own business."""
        if not self._context.is_client and self._context.name not in self._failed:
            self._pass_on(self._context.name, self._context.creation)

    def _received(self, channel: Channel, message: Any) -> None:
        match message:
            case (Atom() as node, int(creation)) if self._is_news(node, creation):
                self._pass_on(node, creation)
                self._notify(node)

    def _is_news(self, node: Atom, creation: int) -> bool:
        is_known_run = self._table[node].creation == creation
        return is_known_run and node != self._context.name and self._failed.get(node) != creation

    def _pass_on(self, node: Atom, creation: int) -> None:
        put_newest(self._failed, node, creation, MAX_FAILED)
        for neighbour in self._overlay.active:
            channel = self._context.channel(neighbour)
            if channel is not None:
                channel.send_to_name(self._context.runtime.pid, NAME, (node, creation))
