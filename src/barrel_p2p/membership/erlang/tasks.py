"""Runs a task for each connected member that runs the Erlang library."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from contextvars import Context
from typing import Any

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.membership.peer import Peer, PeerChanged
from barrel_p2p.membership.service import Membership
from barrel_p2p.support.tasks import Tasks, cancel_and_wait
from barrel_p2p.term.types import Atom


class ErlangTasks:
    """Starts ``work(node)`` when a connected Erlang node meets ``condition``. By default, it must have a lease.

    The task is cancelled when the channel or the condition ends. So a task never spans two incarnations of its node.
    """

    def __init__(
        self,
        context: ServiceContext,
        membership: Membership,
        work: Callable[[Atom], Coroutine[Any, Any, None]],
        condition: Callable[[Peer], bool] = lambda peer: peer.runs_erlang,
    ) -> None:
        self._context = context
        self._membership = membership
        self._work = work
        self._condition = condition
        self._tasks = Tasks(context.runtime.loop)
        self._started: dict[Atom, asyncio.Task[None]] = {}  # until the channel closes, or the condition ends
        membership.watch(self._peer_changed)

    async def stop(self) -> None:
        self._membership.unwatch(self._peer_changed)
        await cancel_and_wait(*self._tasks)

    def _peer_changed(self, change: PeerChanged) -> None:
        node = change.node
        if change.after.is_connected and self._condition(change.after):
            self._start(node)
        elif node in self._started:
            self._started.pop(node).cancel()

    def _start(self, node: Atom) -> None:
        """A Python node counts as an Erlang node for as long as only Erlang nodes have told of it."""
        channel = self._context.channel(node)
        if node not in self._started and channel is not None and not channel.is_python:
            self._started[node] = self._tasks.start(self._work(node), Context())
