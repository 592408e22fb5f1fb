"""Makes sure that a named store is the one that has the states of a kind. Any other store would start keys empty.

A host has three kinds of evidence: the states on its own disk, what the other hosts have registered, and its *mark*.
That file has the identity of the store that it used last.

Its stage goes from ``UNMOVED`` to ``CHECKING`` when the store has all keys of its disk, and to ``SETTLED`` when no
other host objects. A host whose mark has an identity is settled at once. A settled host compares itself only with other
settled hosts. So a newcomer with a wrong URL doesn't stop the cluster.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import Any, Final, TypeVar

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.entities.keys import LAYOUT_ROW, describe, probe_row
from barrel_p2p.errors import StateUnavailable, StoreError
from barrel_p2p.storage import listing
from barrel_p2p.storage.contract import ONE_PLACE, Claim, IdentifiedStore, Identity, Store, unavailable
from barrel_p2p.storage.embedded.driver import file_name
from barrel_p2p.storage.service import Mark, is_marked, keys_on_disk, mark_name, read_mark
from barrel_p2p.support.clock import Timers
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.entities")

RETRY_S: Final = 1.0  # The pause after the store has given up on a request.
CHECK_TIMEOUT_S: Final = 15.0  # How long a request waits for the check. PostgreSQL requests have the same timeout.
PEERS_S: Final = 3.0  # How long a new host waits for hosts that have not reached their own stores yet.
LOG_AFTER_S: Final = 2.0  # The delay before an error is logged. Brief mismatches come from stale information.
AT_ONCE: Final = 32  # The number of states read concurrently, as in a restore.

# The stages that hosts register.
UNMOVED: Final = "unmoved"  # The store may lack states that are on the disk of the host.
CHECKING: Final = "checking"
SETTLED: Final = "settled"
ELSEWHERE: Final = "elsewhere"  # It stands for the identity of a store that only a mark of 0.2.0 remembers.

Result = TypeVar("Result")


class StoreCheck:
    """Holds requests back until the store is known to be the right one.

    Args:
        changed: Called when ``settings`` has changed.
        origin: It ends each reason, and may say where the program names the store.

    Attributes:
        identity: That of the store in which this host expects the states, or None.
        mark: What the mark must say once the store has passed.
        is_remembered: The mark says that already.
        for_entities: The store, with all checks.
        for_operators: The store, even while it lacks states. A restore goes there.

    Raises:
        ConfigError: A later release made the mark.
    """

    def __init__(
        self, context: ServiceContext, kind: str, store: Store, changed: Callable[[], None], origin: str
    ) -> None:
        self._context = context
        self._kind = kind
        self._store = store
        self._changed = changed
        self._origin = origin
        self._was_marked = is_marked(context.listing, kind)
        self._stage = UNMOVED if not self._was_marked and context.listing.exists(file_name(kind)) else CHECKING
        self._is_identified = False
        self._is_open = False
        self._may_be_foreign = False  # Only another host can tell that the states in the store are this cluster's.
        self._refusal: str | None = None  # from this host's own evidence
        self._conflict: str | None = None  # Other hosts have another store.
        self._unmoved: str | None = None  # Other hosts have states on their disks.
        self._peers: dict[Atom, Mapping[Any, Any]] = {}  # until the next ``set_hosts``
        self._knows_peers = False
        self._noticed: str | None = None
        self._change = asyncio.Event()
        self._timers = Timers(context)
        self.identity: str | None = None
        self.mark = Mark()
        self.is_remembered = False
        self.for_entities: Store = _Gated(store, self._admit_entity, self._may_start)
        self.for_operators: Store = _Gated(store, self._admit_operator, self._may_start)

    def settings(self) -> dict[str, str]:
        """What the other hosts compare."""
        return {"store": self.identity or "", "stage": self._stage}

    def reason(self) -> str | None:
        """Say why this host doesn't use the store, unless it only waits for an answer."""
        reason = self._refusal or self._conflict or self._unmoved
        return None if reason is None else reason + self._origin

    def set_hosts(self, hosts: Collection[Atom], settings: Mapping[Atom, Mapping[Any, Any]], *, agree: bool) -> None:
        """``agree`` says that all hosts are known, and that none of them saves to its disk."""
        self._peers = {host: settings.get(host, {}) for host in sorted(hosts) if host != self._context.name}
        self._knows_peers = agree
        self._compare()

    async def run(self) -> None:
        """Return when the store has passed. A store that contradicts the mark never does."""
        old_mark = await read_mark(self._context.disk, self._kind) if self._was_marked else Mark()
        if old_mark.has_left_old_place and isinstance(self._store, IdentifiedStore):
            self._store.leave_old_place()
        remembered = old_mark.identity
        if remembered is not None:
            self._announce(remembered, SETTLED)
        found = await self._retry(self._identify)
        identity = None if found is None else found.id
        self.mark = Mark(identity, has_left_old_place=found is not None and found.has_left_old_place)
        self.is_remembered = self._was_marked and self.mark == old_mark
        # A host of 0.2.0 has left the row of its probe in the store before it wrote its mark.
        is_other = identity != remembered if remembered else self._was_marked and found is not None and found.is_unused
        if is_other:
            self._refusal = self._other_store_text()
            self._announce(remembered or ELSEWHERE, self._stage)
            await asyncio.Event().wait()
        self._is_identified = True
        self._may_be_foreign = found is not None and found.is_foreign and not (found.is_unused or self._was_marked)
        self._announce(identity, self._stage)
        if self._stage == UNMOVED:
            await self._retry(self._wait_for_restore)
            self._refusal = None
            self._announce(identity, CHECKING)
        await self._wait_for_peers()
        self._is_open = True
        self._announce(identity, SETTLED)

    def stop(self) -> None:
        self._timers.close()

    # --- this host's own evidence -------------------------------------------------------------------------------------

    async def _identify(self) -> Identity | None:
        return await self._store.identify(self._kind) if isinstance(self._store, IdentifiedStore) else None

    async def _wait_for_restore(self) -> None:
        """Only the keys are compared, because one replica may have an outdated state."""
        read = partial(self._store.read, self._kind)
        try:
            async with aclosing(keys_on_disk(self._context, self._kind, AT_ONCE)) as pages:
                async for rows in pages:
                    for row, state in zip(rows, await asyncio.gather(*map(read, rows)), strict=True):
                        while state is None and row != LAYOUT_ROW and await read(row) is None:
                            self._refuse(self._unmoved_text(row))
                            await self._context.sleep(RETRY_S)
        except StoreError as error:
            self._refuse(f"{self._context.name} can't tell whether its disk has states of {self._kind!r}: {error}")
            raise unavailable(str(error)) from None

    async def _retry(self, step: Callable[[], Awaitable[Result]]) -> Result:
        while True:
            try:
                return await step()
            except (StateUnavailable, TimeoutError):
                pass
            except Exception:  # a store of the program may raise anything
                log.exception("the store of %r has failed", self._kind)
            await self._context.sleep(RETRY_S)

    def _other_store_text(self) -> str:
        return (
            f"{self._context.name} has kept the states of {self._kind!r} in another database than the one that it is "
            "given now, or that database was emptied. Correct the URL. To move the states, back them up from the old "
            f"database, stop all hosts, delete {mark_name(self._kind)} in each data directory, and restore the backup"
        )

    def _unmoved_text(self, row: bytes) -> str:
        kind, name = self._kind, self._context.name
        return (
            f"{name} has states on its disk that its new store lacks, such as that of {describe(kind, row)}. To move "
            f"them, start the hosts without the store, and run: barrel entities backup {name} {kind} FILE. Then start "
            f"them with the store, and run: barrel entities restore {name} {kind} FILE --overwrite. If these states "
            f"are outdated, stop this host and move {file_name(kind)} out of its data directory"
        )

    # --- the other hosts ----------------------------------------------------------------------------------------------

    async def _wait_for_peers(self) -> None:
        """Two new hosts with different URLs must not both settle, so each waits for the other's identity."""
        deadline = self._context.now() + PEERS_S
        while True:
            if not self._knows_peers:
                deadline = self._context.now() + PEERS_S
            elif not self.reason() and (self._is_confirmed() or self._has_heard() or self._context.now() >= deadline):
                return
            self._change.clear()
            with suppress(TimeoutError):
                async with self._context.timeout(RETRY_S):
                    await self._change.wait()

    def _has_heard(self) -> bool:
        return all(
            theirs and (self.identity is None or theirs.get("store") != "" or theirs.get("stage") == SETTLED)
            for theirs in self._peers.values()
        )

    def _is_confirmed(self) -> bool:
        return self._stage == SETTLED or any(
            theirs.get("stage") == SETTLED and theirs.get("store") == self.identity for theirs in self._peers.values()
        )

    def _compare(self) -> None:
        is_confirmed, kind, name = self._is_confirmed(), self._kind, self._context.name
        others = [
            host
            for host, theirs in self._peers.items()
            if self.identity is not None
            and theirs.get("store") not in (None, "", self.identity)
            and (theirs.get("stage") == SETTLED or not is_confirmed)
        ]
        unmoved = [host for host, theirs in self._peers.items() if theirs.get("stage") == UNMOVED]
        self._conflict = self._unmoved = None
        if others:
            self._conflict = (
                f"{name} has another database for {kind!r} than {', '.join(others)}, so it starts no key. Give all "
                "hosts the same database. To move the states, back them up, stop all hosts, and restore the backup"
            )
        elif self._may_be_foreign and not is_confirmed:
            self._conflict = (
                f"{name} has found states of {kind!r} in another database or schema than psql would choose for its "
                f"URL. They may belong to another cluster, so it starts no key. {ONE_PLACE}"
            )
        if unmoved and not self._was_marked:  # otherwise the move is long over, and these hosts have missed it
            self._unmoved = (
                f"{', '.join(unmoved)} may have states of {kind!r} on disk that the store lacks, so {name} starts no "
                "key. The logs of these hosts say how to back the states up, and restore them"
            )
        self._wake()

    def _announce(self, identity: str | None, stage: str) -> None:
        self.identity, self._stage = identity, stage
        self._compare()
        self._changed()

    def _refuse(self, text: str) -> None:
        self._refusal = text
        self._wake()

    def _wake(self) -> None:
        self._change.set()
        if (reason := self.reason()) != self._noticed:
            self._noticed = reason
            self._timers.cancel("log")
            if reason is not None:
                self._timers.start("log", LOG_AFTER_S, log.error, "%s", reason)

    # --- requests -----------------------------------------------------------------------------------------------------

    def _may_start(self) -> bool:
        return self._is_open and self.reason() is None

    async def _admit_entity(self) -> None:
        await self._until(self._may_start)

    async def _admit_operator(self) -> None:
        await self._until(lambda: self._is_identified and self._conflict is None)

    async def _until(self, is_admitted: Callable[[], bool]) -> None:
        if not (is_admitted() or await wait_until(is_admitted, self._change, CHECK_TIMEOUT_S)):
            raise unavailable(f"{self.reason() or self._store.obstacle(self._kind, probe_row(0)) + self._origin}.")


class _Gated(Store):
    """A store whose requests first await ``admit``. A claim is the proof of an earlier admission."""

    def __init__(self, store: Store, admit: Callable[[], Awaitable[None]], is_open: Callable[[], bool]) -> None:
        self._store = store
        self._admit = admit
        self._is_open = is_open

    async def take(self, kind: str, key: bytes) -> tuple[Claim, bytes | None]:
        await self._admit()
        return await self._store.take(kind, key)

    async def write(self, claim: Claim, state: bytes) -> None:
        await self._store.write(claim, state)

    async def delete(self, claim: Claim) -> None:
        await self._store.delete(claim)

    async def holds(self, claim: Claim) -> bool:
        return await self._store.holds(claim)

    async def read(self, kind: str, key: bytes) -> bytes | None:
        await self._admit()
        return await self._store.read(kind, key)

    async def keys(self, kind: str) -> AsyncIterator[bytes]:
        await self._admit()
        async with aclosing(listing.keys(self._store, kind)) as keys:
            async for key in keys:
                yield key

    async def may_have_state(self, kind: str, key: bytes) -> bool:
        """Only the right store may say no. ``take`` comes next, and waits for the check."""
        return not self._is_open() or await self._store.may_have_state(kind, key)

    def obstacle(self, kind: str, key: bytes) -> str:
        return self._store.obstacle(kind, key)
