"""Lets a client set and cancel reminders through a member, because a client's own disk is temporary.

The member stamps the write as its own, so clients stay out of the version vectors. A request that arrives late could
therefore undo a later write of its client. So each request has a deadline, and the client doesn't ask the next member
before that has passed. A retry has the same token, by which ``begun`` recognises it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any, Final

from barrel_p2p.cluster.placement.rendezvous import partition
from barrel_p2p.cluster.reminders.kinds import is_value
from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError, StoreError
from barrel_p2p.membership.service import Membership
from barrel_p2p.term.types import Atom

MODULE: Final = "barrel_p2p_reminders"
DEADLINE_MS: Final = 3000  # for the way to the member, and the difference of the clocks
ANSWER_S: Final = 5.0  # includes the member's flush
MAX_MEMBERS: Final = 3  # that are asked for one write
MAX_PENDING: Final = 100  # requests of one client; a longer queue at the member would miss the deadlines


class Relay:
    """Sends a client's writes to a member, and on a member, performs such writes.

    ``store`` writes a value here, or removes the key for None. Its result goes to the client.
    """

    def __init__(
        self, context: ServiceContext, membership: Membership, store: Callable[[Any, Any], Awaitable[bool]]
    ) -> None:
        self._context = context
        self._table = membership.table
        self._paths = membership.paths
        self._store = store
        self._pending = asyncio.Semaphore(MAX_PENDING)
        self._member: Atom | None = None  # It gets all writes while it answers, which keeps them in order.
        context.exports.serve(self._write_for_client, MODULE, "write")

    async def write(self, key: Any, value: Any) -> bool | None:
        """Return the result of a member's ``store``, or None if no member has confirmed the write.

        Raises:
            StoreError: No member has confirmed it, and the disk of one has refused it.
        """
        refusal = None
        async with self._pending:
            asked: list[Atom] = []
            while len(asked) < MAX_MEMBERS and (member := self._choose(asked)) is not None:
                asked.append(member)
                match await self._ask(member, key, value):
                    case bool() as result:
                        return result
                    case ("invalid", str() as why):
                        raise ValueError(why)
                    case ("disk", str() as why):
                        refusal = StoreError(f"the disk of {member} has refused the change of the reminder: {why}")
        if refusal is not None:
            raise refusal
        return None

    def _choose(self, asked: list[Atom]) -> Atom | None:
        members = [self._table[member] for member in self._table.members() if member not in asked]
        responsive = [member for member in members if member.is_responsive]
        if all(member.name != self._member for member in responsive):
            connected = [member for member in responsive if member.is_connected]
            candidates = connected or responsive or members
            self._member = self._context.rng.choice(candidates).name if candidates else None
        return self._member

    async def _ask(self, member: Atom, key: Any, value: Any) -> Any:
        context = self._context
        if context.channel(member) is None:
            await context.ping(member, ANSWER_S)  # dials
        channel = context.channel(member)
        if channel is None or not channel.is_python:
            return None
        end = context.now() + ANSWER_S
        with contextlib.suppress(BarrelError), self._paths.waiting_for(member):
            return await context.rpc(member, MODULE, "write", [key, value, context.wall_ms() + DEADLINE_MS], ANSWER_S)
        await context.sleep(max(end - context.now(), 0))  # the request may still be under way
        return None

    async def _write_for_client(self, key: Any, value: Any, deadline_ms: Any) -> Any:
        if type(deadline_ms) is not int or self._context.wall_ms() > deadline_ms:
            return Atom("late")
        try:
            partition(key)
            if value is not None and not is_value(value):
                raise ValueError("a reminder is {AtMs, Payload, Version}")
            return await self._store(key, value)
        except ValueError as error:
            return Atom("invalid"), str(error)
        except StoreError as error:
            return Atom("disk"), str(error)
        except BarrelError:  # This node stops.
            return Atom("failed")
