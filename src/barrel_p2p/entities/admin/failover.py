"""Continues a read on another host if the one that the library has chosen is lost.

All hosts of a kind read the same store, so the program needn't know which one has answered. A host that the program
has named is never replaced. A change is never repeated, because it could undo a write that came in between.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing
from typing import Final, TypeVar

from msgspec import msgpack

from barrel_p2p.entities.admin.service import StateAdmin
from barrel_p2p.entities.admin.wire import Entry
from barrel_p2p.errors import CallError, NodeDown, Refused, StateUnavailable
from barrel_p2p.term.types import Atom

MOST_HOSTS: Final = 5  # The hosts that one read tries. The read itself may be what kills them.

#: A host that stops, or has restarted between two pages, still answers, but only with one of the last two.
_SIGNS_OF_LOSS: Final = (NodeDown, Refused, StateUnavailable)

Result = TypeVar("Result")


async def read(
    admin: StateAdmin, kind: str, through: str | None, attempt: Callable[[Atom], Awaitable[Result]]
) -> Result:
    """Return the result of ``attempt`` on the first host that outlasts it."""
    choice = _Choice(admin, kind, through)
    await choice.begin()
    while True:
        try:
            return await attempt(choice.host)
        except _SIGNS_OF_LOSS as error:
            if not await choice.replace(error):
                raise


async def listing(
    admin: StateAdmin, kind: str, through: str | None, begin: Callable[[Atom], AsyncGenerator[Iterable[Entry], None]]
) -> AsyncGenerator[list[Entry], None]:
    """Yield the pages of a listing, with each row once.

    A store may list in any order, so the next host begins anew, and the rows that were yielded are left out.
    """
    choice = _Choice(admin, kind, through)
    await choice.begin()
    yielded: list[bytes] = []  # The rows of each page, packed. Most listings never need them.
    while True:
        known = {row for packed in yielded for row in msgpack.decode(packed)}
        try:
            async with aclosing(begin(choice.host)) as pages:
                async for page in pages:
                    entries = [entry for entry in page if entry[0] not in known]
                    if not choice.is_final:
                        yielded.append(msgpack.encode([row for row, _ in entries]))
                    yield entries
            return
        except _SIGNS_OF_LOSS as error:
            if not await choice.replace(error):
                raise


class _Choice:
    """The host of one read."""

    host: Atom

    def __init__(self, admin: StateAdmin, kind: str, through: str | None) -> None:
        self._admin = admin
        self._kind = kind
        self._through = through
        self._tried: list[tuple[Atom, int | None]] = []  # Hosts with their creations. The last one is ``host``.

    @property
    def is_final(self) -> bool:
        """Whether no other host would take over."""
        return self._through is not None or self.host == self._admin.context.name or len(self._tried) == MOST_HOSTS

    async def begin(self) -> None:
        self.host = await self._admin.choose_host(self._kind, self._through, without=self._tried)
        self._tried.append(self._present_run())

    async def replace(self, error: CallError) -> bool:
        """Choose another host if the loss of this one has caused the error. Return whether there is one."""
        is_lost = isinstance(error, NodeDown) or self._present_run() != self._tried[-1]
        if self.is_final or not is_lost:
            return False
        try:
            await self.begin()
        except StateUnavailable:
            return False
        return True

    def _present_run(self) -> tuple[Atom, int | None]:
        return self.host, self._admin.living(self._kind).get(self.host)
