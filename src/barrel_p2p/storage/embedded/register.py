"""The state of each key as a register on its replicas: the two phases of Paxos, with the epoch as the ballot.

``take`` gets a promise and the newest state from a majority. It writes that state back, so that nobody finds another
one later: an older one, or a failed write of an epoch in between. That is needless if a majority has the state and
there is no such epoch. Each write then needs a majority that has promised no later epoch.

A replica that is away may have an unfinished write of the last epoch, which would spread when it returns. So ``take``
also writes back while a replica is away. ``read`` completes an unfinished write before it returns that state, as in
Attiya, Bar-Noy and Dolev's register.

A host that is cut off takes itself for the owner of all keys, and its takes wait for a majority. When the cut heals, it
gives most of them up, but their promises would just have left, and would end the claims of the real owners. So without
a living majority, ``take`` first waits for a read, like Raft's pre-vote. The host learns of the owners meanwhile.

A take begins with the host's own copy, which usually knows the epoch. While all keys are new, it skips that read, and
asks as a host without a copy would. The majority still decides whether the key has a state.

A replica without a row refuses the epochs below the floor (see ``collection``), also if nobody has taken the key. The
claim then gets a new epoch, provided that the key is still as the claim has left it (``tests/model/renewal.pml``). It
asks for the epoch just above the floor, which a majority grants only if no take has got there first. It reads again and
tries a greater epoch if the floor has risen, or if a repeated request may have met its own promise.

A promise doesn't say whose it is, so one that may be the claim's own never counts as a grant. If it may be that of an
earlier renewal that failed, the claim doesn't go above it either: a rival has had the whole outage to take that epoch.

Two rosters give the same epochs, so after their merge no promise tells a claim that its history has lost. A merge takes
a step of the roster. So a claim compares its version with the stored one once after each step.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain
from operator import attrgetter
from typing import Final

from msgspec import Struct

from barrel_p2p.errors import StaleEpoch, StoreError
from barrel_p2p.storage.contract import PARTS, Claim, PagedStore, unavailable
from barrel_p2p.storage.embedded import versions
from barrel_p2p.storage.embedded.driver import TICK_S, RosterDriver
from barrel_p2p.storage.embedded.roster.roster import Roster, are_majorities
from barrel_p2p.storage.embedded.rounds import Round
from barrel_p2p.storage.embedded.versions import NO_VERSION
from barrel_p2p.storage.embedded.wire import DAMAGED_COPY, PAGE, Check, Copy, Get, List, Promise, Request, Row, Write
from barrel_p2p.support.backoff import Backoff

LAST_VERSION: Final = b"\xff" * versions.SIZE
CONTENTION: Final = Backoff(0.01, TICK_S)  # The longest pause between two attempts to take a key.
NEW_IN_A_ROW: Final = 8  # After so many new keys, a take expects another one. If it is wrong, it needs a further round.

_version_of: Final = attrgetter("version")


class _History(Struct, gc=False):
    """What a claim has done.

    Attributes:
        epoch: It differs from that of the claim once it was renewed.
        version: The last one, with its ``ancestry``.
        found: The version that the take or the renewal has found.
        is_empty: The key has no state, as far as the claim knows for certain.
        step: At this step of the roster, no other history had replaced that of the claim.
        asked: The epochs that renewals have asked for. Replicas may have promised them. A successful renewal clears it.
        renewal: It ends when the present attempt to renew the claim does.
    """

    epoch: int
    version: bytes
    ancestry: bytes
    found: bytes
    is_empty: bool
    step: tuple[int, int]
    writes: int = 0
    asked: tuple[int, ...] = ()
    renewal: asyncio.Event | None = None

    def knows(self, rows: list[Row]) -> bool:
        """Whether the rows of a majority show no write of another claim."""
        newest = max((row.version for row in rows), default=LAST_VERSION)
        if newest == NO_VERSION:
            return self.is_empty
        return newest == self.found or (versions.epoch_of(newest) == self.epoch and not self.loses_to(rows))

    def loses_to(self, rows: list[Row]) -> bool:
        """A state with a lower version has won if the claim's own row was collected before the merge."""
        newest = max(rows, key=lambda row: row.version, default=Row(b""))
        has_won = newest.version > self.version or (self.is_empty and newest.size > 0)
        return has_won and not versions.descends(self.version, self.ancestry, newest.version)


@dataclass(frozen=True)
class _Claim(Claim):
    history: _History = field(compare=False)


class Registers(PagedStore):
    """The ``Store`` of one kind.

    Args:
        unavailable_reason: Says why a request for a partition has to wait, given the failures of its replicas.
        incomplete_reason: Says why a key without a state may have one elsewhere.
    """

    def __init__(
        self,
        driver: RosterDriver,
        unavailable_reason: Callable[[int | None, Mapping[int, str] | None], str],
        incomplete_reason: Callable[[], str | None],
    ) -> None:
        self._incomplete_reason = incomplete_reason
        self._driver = driver
        self._machine = driver.machine
        self._context = driver.context
        self._unavailable_reason = unavailable_reason
        self._new_in_a_row = 0  # The number of the latest takes that were the first claims on their keys.

    async def take(self, kind: str, key: bytes) -> tuple[Claim, bytes | None]:
        epoch = 0
        attempts = 0
        while True:
            roster = await self._roster(key[0], lambda: self._driver.awaited_hosts() or self._driver.awaited_voters())
            if not are_majorities(self._machine.peers.living(roster), self._driver.rounds.groups(key[0])):
                await self._until_answered(Get(key, LAST_VERSION), key[0])
                roster = await self._roster(key[0])
            known = Row(key, self._machine.record.floor) if self._expects_new(key) else await self._local(key)
            epoch = max(epoch, known.promise) + 1
            round = await self._ask(Promise(key, epoch, known.version), key[0])
            if round.result == "granted":
                newest = self._newest(round, known)
                self._new_in_a_row = self._new_in_a_row + 1 if self._is_first_claim(newest, epoch) else 0
                history = _History(
                    epoch=epoch,
                    version=newest.version,
                    ancestry=newest.ancestry,
                    found=newest.version,
                    is_empty=not newest.size,
                    step=roster.step,
                )
                claim = _Claim(kind, key, epoch, history)
                if not self._needs_write_back(round, newest, epoch):
                    return claim, newest.data or None
                if await self._write(claim, newest.data or b"", renews=False):
                    return claim, newest.data or None
            self._new_in_a_row = 0
            for reply in round.refusals.values():
                for row in reply.rows:
                    epoch = max(epoch, row.promise)
            attempts += 1
            if attempts > 1:  # another host takes the key too
                await self._context.sleep(self._context.rng.random() * CONTENTION.nth(attempts))

    def _expects_new(self, key: bytes) -> bool:
        """An old key would skip the epochs below the floor, and win against the saves of a host that serves alone."""
        driver = self._driver
        return self._new_in_a_row >= NEW_IN_A_ROW and not driver.serves_alone and key not in driver.file.damaged

    def _is_first_claim(self, newest: Row, epoch: int) -> bool:
        return newest.version == NO_VERSION and epoch - 1 == self._machine.record.floor

    def _needs_write_back(self, round: Round, newest: Row, epoch: int) -> bool:
        if newest.version == NO_VERSION:
            if self._is_first_claim(newest, epoch):
                return False
        elif versions.epoch_of(newest.version) != epoch - 1 or not _is_on_majority(round, newest):
            return True
        # An absent host that serves alone makes real saves, and a mere start must not win against them.
        return not self._driver.serves_alone and self._driver.rounds.misses_replica(round)

    async def write(self, claim: Claim, state: bytes) -> None:
        assert isinstance(claim, _Claim)
        history = claim.history
        number = claim.history.writes + 1
        last_sent = history.version
        try:
            is_stored = await self._write(claim, state, renews=True)
        finally:
            if history.version != last_sent:  # A write that was sent may be stored, even if it has failed.
                history.is_empty = False
        if not is_stored:
            raise StaleEpoch("another process has taken over the key")
        history.is_empty = not state and history.writes == number

    async def delete(self, claim: Claim) -> None:
        await self.write(claim, b"")

    async def _write(self, claim: _Claim, state: bytes, *, renews: bool) -> bool:
        history = claim.history
        history.writes += 1
        number = history.writes
        # The row may be gone. A failed write would leave open whether the key is empty, and no renewal could follow.
        may_be_collected = history.is_empty and history.epoch < self._machine.record.floor
        if renews and may_be_collected and not await self._check_or_renew(claim):
            return False
        while True:
            roster = self._machine.roster or await self._roster(claim.key[0])
            if history.step[0] != roster.id:  # Replicas would take this write for one of their own roster's history.
                if await self._is_discarded(claim):
                    return False
                continue
            if versions.lineage(history.version) != roster.id:
                history.ancestry = versions.extended(history.ancestry, history.version)
            epoch = history.epoch
            version = versions.version(epoch, number, roster.id)
            history.version = versions.version(epoch, history.writes, roster.id)
            round = await self._ask(Write(claim.key, version, history.ancestry, state), claim.key[0])
            if round.result == "failed":
                raise StoreError("; ".join(round.failures.values()))
            if round.result == "granted":
                return True
            if round.result == "refused" and not (renews and await self._renew(claim, epoch)):
                return False

    async def holds(self, claim: Claim) -> bool:
        assert isinstance(claim, _Claim)
        if not await self._check_or_renew(claim):
            return False
        return not await self._is_discarded(claim)

    async def _check_or_renew(self, claim: _Claim) -> bool:
        """Return whether a majority accepts the epoch of the claim, or has given it a new one."""
        epoch = claim.history.epoch
        round = await self._until_answered(Check(claim.key, epoch), claim.key[0])
        return round.result == "granted" or await self._renew(claim, epoch)

    async def _is_discarded(self, claim: _Claim) -> bool:
        """Whether the store has kept another history of the key."""
        while True:
            roster = await self._roster(claim.key[0])
            if roster.step == claim.history.step:
                return False
            round = await self._ask(Get(claim.key, LAST_VERSION), claim.key[0])
            if round.result == "granted":
                if claim.history.loses_to(_rows(round)):
                    return True
                claim.history.step = roster.step

    async def _renew(self, claim: _Claim, refused: int) -> bool:
        """Return whether the claim has a later epoch than the refused one. Concurrent writes share one attempt."""
        history = claim.history
        while history.renewal is not None:
            await history.renewal.wait()
        if history.epoch == refused and refused < self._machine.record.floor:
            history.renewal = asyncio.Event()
            try:
                await self._take_again(claim.key, history)
            finally:
                history.renewal.set()
                history.renewal = None
        return history.epoch != refused

    async def _take_again(self, key: bytes, history: _History) -> None:
        """Read before each promise, because it would end the claim of a process that has replaced this one."""
        failed_epochs = history.asked
        epoch = 0
        while True:
            if not await self._is_untouched(key, history):
                return
            epoch = max(epoch, self._machine.record.floor) + 1
            if epoch not in history.asked:
                history.asked += (epoch,)
            round = await self._until_answered(Promise(key, epoch, LAST_VERSION), key[0], outlasts_refusals=True)
            if round.result == "granted":
                break
            may_be_own = round.is_repeated and epoch not in failed_epochs
            if self._shows_rival(round, history, own_promise=epoch if may_be_own else None):
                return
        rows = _rows(round)
        if history.knows(rows):
            history.epoch = epoch
            history.found = max(row.version for row in rows)
            history.asked = ()

    async def _is_untouched(self, key: bytes, history: _History) -> bool:
        """Whether a majority shows no promise and no write that must be another claim's."""
        round = await self._until_answered(Get(key, LAST_VERSION), key[0])
        rows = _rows(round)
        for row in rows:
            expected = self._machine.record.floor if row.version == NO_VERSION else history.epoch
            if row.promise > expected and row.promise not in history.asked:
                return False
        return history.knows(rows)

    def _shows_rival(self, refused: Round, history: _History, *, own_promise: int | None) -> bool:
        """Whether a refusal shows a later write, or a promise that is neither the floor nor ``own_promise``."""
        for reply in refused.refusals.values():
            if not reply.rows:
                return True
            row = reply.rows[0]
            if versions.epoch_of(row.version) > history.epoch:
                return True
            is_floor = row.version == NO_VERSION and row.promise <= self._machine.record.floor
            if row.promise != own_promise and not is_floor:
                return True
        return False

    async def read(self, kind: str, key: bytes) -> bytes | None:
        if key in self._driver.file.damaged:
            await self._local(key)
        refused = NO_VERSION
        while True:
            round = await self._until_answered(Get(key), key[0])
            newest = self._newest(round, Row(key))
            # If a later claim has written nothing, only a take could decide. That would end its process.
            if newest.version == refused or _is_on_majority(round, newest):
                return newest.data or None
            round = await self._ask(Write(key, newest.version, newest.ancestry, newest.data or b""), key[0])
            if round.result == "granted":
                return newest.data or None
            refused = newest.version

    async def read_first(self, kind: str, keys: Sequence[bytes]) -> list[bytes | None]:
        """One round reads all keys on which the replicas agree. Any other key needs the rules of ``read``."""
        if len(keys) == 1:  # This needs a majority only for one partition.
            return [await self.read(kind, keys[0])]
        round = await self._until_answered(Copy(list(keys[:PAGE])), None)
        pages = [reply.rows for reply in round.grants.values()]
        count = max(1, min(map(len, pages)))
        states: list[bytes | None] = [None] * count
        disputed = []
        for place, key in enumerate(keys[:count]):
            rows = [page[place] for page in pages if place < len(page)]
            if len(rows) < len(pages) or not self._are_same(key, rows, round):
                disputed.append(place)
                continue
            newest = max(rows, key=_version_of)
            if newest.version == NO_VERSION:
                self._require_all_states()
            states[place] = newest.data or None
        settled = await asyncio.gather(*(self.read(kind, keys[place]) for place in disputed))
        for place, state in zip(disputed, settled, strict=True):
            states[place] = state
        return states

    def _are_same(self, key: bytes, rows: list[Row], round: Round) -> bool:
        """Whether a majority has the newest version whole. ``rows`` has one row of each voter that has granted."""
        if any(row.is_damaged or row.key != key or len(row.data or b"") != row.size for row in rows):
            return False
        newest = max(map(_version_of, rows))
        holders = [voter_id for voter_id, row in zip(round.grants, rows, strict=True) if row.version == newest]
        if len(holders) == len(rows):
            return True
        # Among more than five voters, most have no replica of the key. The roster may have changed since the round.
        groups = () if self._machine.roster is None else self._driver.rounds.groups(key[0])
        return bool(groups) and all(group in round.groups for group in groups) and are_majorities(holders, groups)

    async def keys(self, kind: str) -> AsyncIterator[bytes]:
        async for keys, _ in self._pages():
            for key in keys:
                yield key

    async def scan(
        self, kind: str, is_wanted: Callable[[bytes], bool]
    ) -> AsyncIterator[list[tuple[bytes, bytes | None]]]:
        """If all replicas that have answered list the same version, a majority has it. Then our own copy suffices."""
        async for keys, pages in self._pages():
            first, *others = ({(row.key, row.version) for row in page if not row.is_damaged} for page in pages)
            agreed = first.intersection(*others)
            wanted = list(filter(is_wanted, keys))
            most = PAGE
            while wanted:
                asked = wanted[: min(most, PAGE)]
                reply = await self._driver.file.read_unless_late(Copy(asked))
                rows = reply.rows or [Row(key) for key in asked]  # Our disk has failed.
                yield [(row.key, row.data if (row.key, row.version) in agreed else None) for row in rows]
                wanted = wanted[len(rows) :]
                most = 2 * len(rows)

    async def _pages(self) -> AsyncIterator[tuple[list[bytes], list[tuple[Row, ...]]]]:
        """Yield the next keys that have a state, with the page that each replica has listed."""
        self._require_all_states()
        after = b""
        while True:
            round = await self._until_answered(List(after, bytes(range(PARTS))), None)
            pages = [reply.rows for reply in round.grants.values()]
            full_pages = [page for page in pages if len(page) == PAGE]
            last = min((page[-1].key for page in full_pages), default=None)
            rows = sorted(chain.from_iterable(pages), key=attrgetter("key", "version"))
            newest = {row.key: row for row in rows if last is None or row.key <= last}
            yield [key for key, row in newest.items() if row.size or row.is_damaged], pages
            if last is None or last <= after:
                return
            after = last

    async def may_have_state(self, kind: str, key: bytes) -> bool:
        """Ask the replicas, since the first save may be a moment ago. Without a majority, go by what was last known."""
        machine = self._machine
        driver = self._driver
        while not machine.record.has_saved:
            roster = await self._roster(key[0], driver.awaited_hosts)
            if machine.is_sure and not are_majorities(machine.peers.living(roster), driver.rounds.groups(key[0])):
                break
            try:
                async with self._context.timeout(TICK_S if machine.is_sure else None):
                    round = await self._ask(Get(key, LAST_VERSION), key[0])
                    if round.result == "granted":
                        break
            except TimeoutError:
                if not machine.is_sure:
                    raise
        return machine.record.has_saved

    def obstacle(self, kind: str, key: bytes) -> str:
        if damaged := self._driver.rounds.damaged(key):
            return self._damage(key, damaged)
        return self._unavailable_reason(key[0], None)

    def _damage(self, key: bytes, voter_ids: list[int]) -> str:
        names = ", ".join(sorted(self._machine.peers.names.get(voter_id, "?") for voter_id in voter_ids))
        return (
            f"the saved state is damaged on {names}, in {self._driver.file.name}. Bring the other hosts back, or "
            "accept the loss, stop that node, and run this in the file with sqlite3: "
            f"DELETE FROM states WHERE id = x'{key.hex()}'"
        )

    # --- steps --------------------------------------------------------------------------------------------------------

    async def _roster(self, part: int | None, awaited: Callable[[], list[str]] = list) -> Roster:
        """Wait for a roster, and until ``awaited`` names no host."""
        deadline = self._context.now() + self._driver.timeout_s
        while (roster := self._machine.roster) is None or awaited():
            if self._context.now() >= deadline:
                raise unavailable(self._unavailable_reason(part, None))
            await self._driver.next_change(TICK_S)
        return roster

    async def _local(self, key: bytes) -> Row:
        """Our own copy, which saves sending the state and usually knows the epoch."""
        reply = await self._driver.file.read_unless_late(Get(key))
        if reply is DAMAGED_COPY:
            self._require_other_replicas(key)
        return reply.rows[0] if reply.rows else Row(key)

    def _require_other_replicas(self, key: bytes) -> None:
        """Our copy is damaged. Waiting is of no use if there is no other copy."""
        driver = self._driver
        own = self._machine.record.voter_id
        if self._machine.roster is not None and driver.rounds.groups(key[0]) == (frozenset((own,)),):
            raise unavailable(self._damage(key, [own]))

    async def _ask(self, request: Request, part: int | None, *, outlasts_refusals: bool = False) -> Round:
        copies = self._driver.copies if type(request) is Write else 1
        round = await self._driver.ask(request, part=part, copies=copies, outlasts_refusals=outlasts_refusals)
        if round.result == "no_quorum":
            damaged = round.damaged_replicas()
            if damaged and isinstance(request, (Get, Promise, Write, Check)):
                raise unavailable(self._damage(request.key, damaged))
            raise unavailable(self._unavailable_reason(part, round.failures))
        return round

    async def _until_answered(self, request: Request, part: int | None, *, outlasts_refusals: bool = False) -> Round:
        while True:
            if isinstance(request, Check):
                await self._roster(part)
            else:
                await self._roster(part, self._driver.awaited_hosts)
            round = await self._ask(request, part, outlasts_refusals=outlasts_refusals)
            if round.result != "replaced":
                return round

    def _require_all_states(self) -> None:
        if (reason := self._incomplete_reason()) is not None:
            raise unavailable(reason)

    def _newest(self, round: Round, known: Row) -> Row:
        rows = _rows(round)
        is_below_floor = versions.epoch_of(known.version) < self._machine.record.floor
        if is_below_floor and all(row.version == NO_VERSION for row in rows):
            known = Row(known.key)  # The key may have been deleted and collected since our copy was read.
        newest = max([known, *rows], key=lambda row: (row.version, row.data is not None))
        if newest.version == NO_VERSION:
            self._require_all_states()
        if len(newest.data or b"") != newest.size or len(rows) < len(round.grants):
            raise unavailable("a replica has answered without the state. Check that all hosts run this library")
        return newest


def _is_on_majority(round: Round, newest: Row) -> bool:
    holders = []
    for voter_id, reply in round.grants.items():
        if reply.rows and reply.rows[0].version == newest.version:
            holders.append(voter_id)
    return are_majorities(holders, round.groups)


def _rows(round: Round) -> list[Row]:
    return [reply.rows[0] for reply in round.grants.values() if reply.rows]
