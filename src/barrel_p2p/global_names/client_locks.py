"""Sets the locks of a client on the members that arrive while it holds them.

A process that wants a lock asks all members, but no client. So a client's lock counts only while some member knows of
it. Without this module, a rolling update would replace all these members, and a second process would get the lock.

A member frees the lock when it loses its connection to the client. Once no member holds the lock, it is lost, because
another process may have it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Hashable
from contextvars import Context

from msgspec import Struct, field

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.global_names.wire import LockId
from barrel_p2p.membership.peer import PeerChanged, State
from barrel_p2p.membership.service import Membership
from barrel_p2p.process.current import current
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.shown import Shown
from barrel_p2p.support.tables import remove_inner
from barrel_p2p.support.tasks import start_task
from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.global")


class _Held(Struct, frozen=True):
    lock: LockId
    nodes: set[Atom]  # that may have the lock, and must hear of its end
    as_holder: Context  # The nodes take the process that asks for the holder.
    holders: set[Atom]  # the members that have granted it, until each loses its connection
    on_loss: list[Callable[[], None]] = field(default_factory=list)
    setting: dict[Atom, asyncio.Task[None]] = field(default_factory=dict)  # until the member grants it, or is lost


class ClientLocks:
    """The locks that a client holds in the whole cluster.

    Args:
        ask: Sets a lock on a node for the current process. Returns False for a refusal, and None without an answer.
        retry: The pauses between attempts.
    """

    def __init__(
        self,
        context: ServiceContext,
        membership: Membership,
        ask: Callable[[LockId, Atom], Awaitable[bool | None]],
        retry: Backoff,
    ) -> None:
        self._context = context
        self._table = membership.table
        self._ask = ask
        self._retry = retry
        self._held: dict[Pid, dict[Hashable, _Held]] = {}  # until the lock is freed, or its process ends
        if context.is_client:
            membership.watch(self._peer_changed)

    def add(self, pid: Pid, lock: LockId, nodes: set[Atom]) -> None:
        """Keep a lock of the current process, which is ``pid``. New members are added to ``nodes``."""
        if self._context.is_client:
            as_holder = Context()
            as_holder.run(current.set, current.get())
            holders = {node for node in nodes if self._table[node].is_connected}
            self._held.setdefault(pid, {}).setdefault(term_key(lock), _Held(lock, nodes, as_holder, holders))

    def on_loss(self, pid: Pid, key: Hashable, callback: Callable[[], None]) -> None:
        if (held := self._held.get(pid, {}).get(key)) is not None:
            held.on_loss.append(callback)

    def remove(self, pid: Pid, key: Hashable) -> None:
        held = self._held.get(pid, {}).get(key)
        if held is None:
            return
        remove_inner(self._held, pid, key)
        for task in held.setting.values():
            task.cancel()

    def _peer_changed(self, change: PeerChanged) -> None:
        """A member frees the lock when it loses its connection to this client, so a new connection counts too."""
        before, after = change.before, change.after
        if before.is_connected and not (after.is_connected and before.creation == after.creation):
            self._lose_holder(change.node)
        has_connected = after.is_connected and not (before.is_connected and before.creation == after.creation)
        if after.is_member and (change.has_arrived or has_connected):
            for locks in self._held.values():
                for held in locks.values():
                    self._extend(held, change.node)

    def _lose_holder(self, member: Atom) -> None:
        for pid, locks in list(self._held.items()):
            for key, held in list(locks.items()):
                if held.holders == {member}:
                    self._lose(pid, key, held)
                held.holders.discard(member)

    def _lose(self, pid: Pid, key: Hashable, held: _Held) -> None:
        """A block hears of the loss. A lock of ``set_lock`` has nobody to tell, so it is set again where it can be."""
        if held.on_loss:
            self.remove(pid, key)
        elif not self._context.runtime.has_stopped:
            log.warning("no member holds the lock %s of %s any more, so another node may get it", Shown(held.lock), pid)
        for callback in held.on_loss:
            callback()

    def _extend(self, held: _Held, member: Atom) -> None:
        held.nodes.difference_update([node for node in held.nodes if self._is_forgotten(node)])
        held.nodes.add(member)
        if member in held.setting:  # It may wait for the member's former incarnation.
            held.setting[member].cancel()
        loop = self._context.runtime.loop
        held.setting[member] = start_task(self._set(held, member), loop, context=held.as_holder.copy())

    def _is_forgotten(self, node: Atom) -> bool:
        peer = self._table[node]
        return peer.state is State.UNKNOWN and not peer.is_connected

    async def _set(self, held: _Held, member: Atom) -> None:
        pause = 0.0
        while self._needs_retry(member, is_set := await self._ask(held.lock, member)):
            pause = self._retry.after(pause)
            await self._context.sleep(self._context.rng.uniform(0, pause))
        if is_set:
            held.holders.add(member)
        del held.setting[member]

    def _needs_retry(self, member: Atom, is_set: bool | None) -> bool:
        """A rival may have the lock there for a moment. A lost request may have gone to a former incarnation."""
        if is_set is not None:
            return not is_set
        peer = self._table[member]
        return peer.is_member and peer.dial_failure is None
