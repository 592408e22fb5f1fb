"""Tells entities which stored replies they may forget, as the acknowledgements of RIFL do (Lee and others, SOSP 2015).

A *ticket* names one caller's use of a reply. A reply is *pinned* for a caller's retries, or *held* for a reminder that
may run again. Holds are released and renewed by messages that the host must confirm.

The next call to a key carries its waiting tickets. The remaining tickets go to the key's host, in one message for many
keys. The host changes the record itself. So an acknowledgement starts no entity, and waits in no mailbox.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Hashable
from contextlib import suppress
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.atomic import wire
from barrel_p2p.entities.atomic.wire import ACK_DELAY_S, Ack
from barrel_p2p.entities.keys import Key, id_of
from barrel_p2p.entities.wire import ACKS, ENTITIES, MAX_BYTES, MAX_KEYS
from barrel_p2p.process.names import ServerName
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.slices import batched
from barrel_p2p.support.tables import PendingRequests, remove_inner
from barrel_p2p.term.size import weigh
from barrel_p2p.term.types import Atom, Pid

TIMEOUT_S: Final = 15.0  # How long a host may take to confirm. It may have to wait for its store.
MAX_TICKETS: Final = 256  # The most tickets in one ``Ack``. That is a quarter of the replies that a key pins.
MAX_REPLY_BYTES: Final = 128 << 10  # Tickets are sent at once if their replies take a quarter of the key's budget.
MAX_WAITING_KEYS: Final = 1024  # The tickets of this many keys are sent at once, which bounds the work of a turn.
TICKET_BYTES: Final = 32  # An upper bound for a ticket in a message.


class _Waiting(Struct):
    """The tickets that one key has not got yet. A call that carries some may wait in a queue, so they stay here."""

    to: ServerName
    sizes: dict[bytes, int] = {}  # of the replies, by ticket
    total: int = 0
    uncarried: list[bytes] = []


class _Message(Struct):
    """The acknowledgements for one host. ``applied`` gets the ids of the keys that the host has confirmed."""

    kind: str
    host: Atom
    applied: asyncio.Future[set[Hashable]]
    terms: dict[Hashable, Any] = {}
    acks: dict[Hashable, Ack] = {}
    size: int = 0


class Acks:
    """The acknowledgements of one node.

    Args:
        known_pid: Returns the process of a name, if this node knows it.
        owner: Returns the owner of a partition of a kind.
    """

    def __init__(
        self,
        context: ServiceContext,
        known_pid: Callable[[Any], Pid | None],
        owner: Callable[[str, int, None], Atom | None],
        send: Callable[[str, Atom, Any], None],
    ) -> None:
        self._context = context
        self._known_pid = known_pid
        self._owner = owner
        self._send = send
        self._waiting: dict[Hashable, _Waiting] = {}
        self._unsent: dict[tuple[str, Atom], _Message] = {}  # by kind and host, until the message is sent
        # The numbers differ from those of earlier incarnations.
        self._unconfirmed = PendingRequests[Atom, _Message](context.creation << 32)
        self._timers = Timers(context)

    async def finish(self) -> None:
        """Send the waiting tickets, because the node stops."""
        self._flush_all()
        self._send_all()
        under_way = [message.applied for messages in self._unconfirmed.values() for message in messages.values()]
        if under_way:
            with suppress(TimeoutError):
                async with self._context.timeout(ACK_DELAY_S):
                    await asyncio.wait(under_way)

    def close(self) -> None:
        self._timers.close()

    # --- pinned replies, which soon expire if their ticket is lost ----------------------------------------------------

    def add(self, to: ServerName, address: Hashable, ticket: bytes, reply_bytes: int) -> None:
        """The caller of a ticket won't retry. ``address`` is the ``id_of`` its callee."""
        waiting = self._waiting.get(address)
        if waiting is None:
            waiting = self._waiting[address] = _Waiting(to)
        waiting.total += reply_bytes - waiting.sizes.get(ticket, 0)
        waiting.sizes[ticket] = reply_bytes
        waiting.uncarried.append(ticket)
        if len(waiting.sizes) >= MAX_TICKETS or waiting.total >= MAX_REPLY_BYTES:
            self._flush(address)
        elif len(self._waiting) >= MAX_WAITING_KEYS:
            self._flush_all()
        else:
            self._timers.ensure("flush", ACK_DELAY_S, self._flush_all)

    def to_carry(self, address: Hashable, own: bytes) -> list[bytes]:
        """Return the tickets for the next call to a key. Its ``own`` ticket may be in use again."""
        waiting = self._waiting.get(address)
        if waiting is None:
            return []
        waiting.total -= waiting.sizes.pop(own, 0)
        tickets = [ticket for ticket in waiting.uncarried if ticket in waiting.sizes]
        waiting.uncarried.clear()
        return tickets

    def remove(self, address: Hashable, tickets: list[bytes]) -> None:
        waiting = self._waiting.get(address)
        if waiting is not None:
            for ticket in tickets:
                waiting.total -= waiting.sizes.pop(ticket, 0)

    def _flush_all(self) -> None:
        for address in list(self._waiting):
            self._flush(address)

    def _flush(self, address: Hashable) -> None:
        waiting = self._waiting.pop(address)
        pid = self._known_pid(waiting.to.name)
        if pid is None or not waiting.sizes:
            return
        kind, term = waiting.to.name
        if self._is_connected(pid.node):
            self._post(kind, pid.node, term, Ack(tickets=list(waiting.sizes)))

    # --- held replies -------------------------------------------------------------------------------------------------

    async def release(self, kind: str, key: Key, guards: dict[bytes, int]) -> bool:
        """Try once to end holds, and return whether that is stored. ``Ack`` explains the ``guards``."""
        host = self._connected_host(kind, key)
        if host is None:
            return False
        for some in map(dict, batched(guards.items(), MAX_TICKETS)):
            if not await self._deliver(kind, host, key, Ack(released=some)):
                return False
        return True

    async def renew(self, kind: str, key: Key, tickets: list[bytes]) -> bool:
        """Try once to renew holds, and return whether that is stored."""
        host = self._connected_host(kind, key)
        if host is None:
            return False
        for some in batched(tickets, MAX_TICKETS):
            if not await self._deliver(kind, host, key, Ack(renewed=list(some))):
                return False
        return True

    def _connected_host(self, kind: str, key: Key) -> Atom | None:
        """The host of a key. If it isn't connected, it is dialled for the next attempt."""
        pid = self._known_pid((kind, key.term))
        host = self._owner(kind, key.part, None) if pid is None else pid.node
        if host is None or self._is_connected(host):
            return host
        self._context.dial(host, ENTITIES)
        return None

    async def _deliver(self, kind: str, host: Atom, key: Key, ack: Ack) -> bool:
        message = self._post(kind, host, key.term, ack)
        applied = await asyncio.shield(message.applied)
        return key.id in applied

    # --- messages -----------------------------------------------------------------------------------------------------

    def _is_connected(self, host: Atom) -> bool:
        return host == self._context.name or self._context.channel(host) is not None

    def _post(self, kind: str, host: Atom, term: Any, ack: Ack) -> _Message:
        """Add to the next message for a host. All that it has for one key shares a write."""
        message = self._unsent.get((kind, host))
        if message is None:
            message = _Message(kind, host, self._context.runtime.loop.create_future())
            self._unsent[kind, host] = message
            self._timers.ensure("send", 0, self._send_all)
        _, key_id = id_of((kind, term))
        message.size += len(ack) * TICKET_BYTES
        if key_id in message.acks:
            message.acks[key_id].extend(ack)
        else:
            message.terms[key_id] = term
            message.acks[key_id] = ack
            message.size += weigh(term)
        if len(message.acks) >= MAX_KEYS or message.size >= MAX_BYTES:
            self._send_now(message)
        return message

    def _send_all(self) -> None:
        for message in list(self._unsent.values()):
            self._send_now(message)

    def _send_now(self, message: _Message) -> None:
        del self._unsent[message.kind, message.host]
        number = self._unconfirmed.add(message.host, message)
        self._timers.start(number, TIMEOUT_S, self.confirmed, message.host, number, b"")
        acks = wire.encode_acks(list(message.acks.values()))
        self._send(message.kind, message.host, (ACKS, number, list(message.terms.values()), acks))

    def confirmed(self, host: Atom, number: int, results: bytes) -> None:
        """A host has answered. ``results`` has a 1 for each key whose acknowledgement it has applied."""
        message = self._unconfirmed.to(host).get(number)
        if message is None:
            return
        remove_inner(self._unconfirmed, host, number)
        self._timers.cancel(number)
        message.applied.set_result({key for key, result in zip(message.acks, results, strict=False) if result})
