"""Requests to the replicas of a key, each until a majority has answered. This machine batches, repeats and counts.

A *round* is one such request. The *roster* names the *group* of replicas of each partition, and changes in numbered
*steps*. During a change a partition may have two groups, and a round needs a majority of each. All requests of a round
are made under one step. When the step changes, the round begins again.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Final, Literal

from msgspec import Struct, field

from barrel_p2p.storage.embedded.roster.roster import Group, Roster, are_majorities
from barrel_p2p.storage.embedded.wire import (
    DAMAGED_COPY,
    MAX_BATCH,
    Check,
    Promise,
    Reply,
    Request,
    Requests,
    Write,
)
from barrel_p2p.support.futures import set_result

WINDOW: Final = 4 << 20  # The most bytes in flight to one replica. A slow replica misses further writes.
SMALL: Final = 4 << 10  # The bytes that a write or a check counts against the window, besides its own length.
READ: Final = 64 << 10  # The bytes that any other request counts, because its reply may be large.
BATCH_BYTES: Final = 256 << 10  # A message is full at this size.

Result = Literal["granted", "refused", "failed", "no_quorum", "replaced"]


class Round(Struct, eq=False):
    """One request.

    Attributes:
        ended: It is done as soon as there is a ``result``.
        part: The partition whose replicas are asked. None: a majority for every partition has to answer.
        only: Ask this voter alone, and end as soon as it can't answer.
        copies: The number of grants to wait for, while replicas remain that may give one.
        outlasts_refusals: A promise is refused only when no majority can grant it, as any other request is.
        result: ``failed``: the only replica can't do it. ``no_quorum``: no majority could answer for too long.
            ``replaced``: the roster has another id.
        is_repeated: A replica may have got the request twice.
    """

    request: Request
    ended: asyncio.Future[None]
    part: int | None = None
    only: int | None = None
    copies: int = 1
    outlasts_refusals: bool = False
    result: Result | None = None
    number: int = 0
    groups: Collection[Group] = ()
    grants: dict[int, Reply] = field(default_factory=dict)
    refusals: dict[int, Reply] = field(default_factory=dict)
    failures: dict[int, str] = field(default_factory=dict)
    is_sent: bool = False
    is_repeated: bool = False

    def damaged_replicas(self) -> list[int]:
        return [voter_id for voter_id, text in self.failures.items() if text == DAMAGED_COPY.failure]


class _Window(Struct):
    """The requests for one replica, by their numbers."""

    waiting: dict[int, Round] = field(default_factory=dict)
    in_flight: dict[int, int] = field(default_factory=dict)  # what each request counts against the window
    bytes: int = 0
    is_late: bool = False  # nothing has come since the last tick

    def take_batch(self) -> list[tuple[int, Request]]:
        """Count the requests of the next message as sent."""
        items: list[tuple[int, Request]] = []
        size = 0
        for number, round in self.waiting.items():
            request = round.request
            length = len(request.data) if isinstance(request, Write) else 0
            cost = SMALL + length if isinstance(request, (Write, Check)) else READ
            self.in_flight[number] = cost
            self.bytes += cost
            size += length + len(getattr(request, "key", b""))
            items.append((number, request))
            if size >= BATCH_BYTES or self.bytes >= WINDOW or len(items) == MAX_BATCH:
                break
        for number, _ in items:
            del self.waiting[number]
        return items


class Rounds:
    """The rounds of one host. The caller sends ``batches`` after each call.

    Args:
        timeout_s: How long a round waits while no majority is reachable.
        creation: That of the node. Numbers of rounds depend on it, since a late reply may arrive after a restart.
    """

    def __init__(self, timeout_s: float, creation: int) -> None:
        self._timeout_s = timeout_s
        self._roster: Roster | None = None
        self._groups: list[tuple[Group, ...]] = []
        self._windows: dict[int, _Window] = {}  # These voters can be asked.
        self._silent: Collection[int] = ()
        self._rounds: dict[int, Round] = {}
        self._unchecked: dict[int, Round] = {}  # The next tick looks at these rounds. Others wait for free.
        self._failing: dict[int, Round] = {}  # A replica has failed these rounds, and is asked again.
        self._no_quorum_since: OrderedDict[int, float] = OrderedDict()  # the oldest first
        self._number = creation << 29  # a creation has 32 bits, and a number 62
        self._own = 0

    def __len__(self) -> int:
        return len(self._rounds)

    def set_voters(self, roster: Roster | None, own: int, reachable: Collection[int]) -> None:
        """``reachable``: the hosts that are connected, alive, and at the same step. ``own`` is this host."""
        self._own = own
        if roster != self._roster:
            is_replaced = roster is None or self._roster is None or roster.id != self._roster.id
            self._roster = roster
            self._groups = [] if roster is None else roster.groups()
            self._windows = {voter_id: _Window() for voter_id in reachable}
            for round in list(self._rounds.values()):
                if is_replaced or round.only is not None:
                    self._end(round, "replaced")
                else:
                    self._begin_again(round)
            self._no_quorum_since = OrderedDict(sorted(self._no_quorum_since.items(), key=lambda item: item[1]))
        elif self._windows.keys() != set(reachable):
            self._windows = {voter_id: self._windows.get(voter_id) or _Window() for voter_id in reachable}
            self._unchecked = self._rounds.copy()
            for round in list(self._rounds.values()):
                self._ask(round)
                self._check_result(round)

    def _begin_again(self, round: Round) -> None:
        """The round gets a new number, but keeps the time that it has waited for a quorum."""
        since = self._no_quorum_since.get(round.number)
        self.cancel(round)
        self.begin(round)
        if since is not None and round.result is None:
            self._no_quorum_since[round.number] = since

    def begin(self, round: Round) -> None:
        self._number += 1
        round.number = self._number
        self._rounds[round.number] = round
        self._unchecked[round.number] = round
        if round.is_sent:
            round.grants = {}
            round.refusals = {}
            round.failures = {}
        if self._roster is None:
            self._end(round, "replaced")
        elif round.only is not None:
            round.groups = (frozenset((round.only,)),)
            self._ask(round)
            self._check_result(round)
        elif round.part is None:
            round.groups = set(chain.from_iterable(self._groups))
            self._ask(round)
        else:
            round.groups = self._groups[round.part]
            self._ask(round)

    def abandon(self) -> None:
        """End all rounds, because this host has stopped."""
        for round in list(self._rounds.values()):
            self._end(round, "no_quorum")

    def cancel(self, round: Round) -> None:
        if self._rounds.pop(round.number, None) is not None:
            self._unchecked.pop(round.number, None)
            self._failing.pop(round.number, None)
            self._no_quorum_since.pop(round.number, None)
            for window in self._windows.values():
                window.waiting.pop(round.number, None)

    def _ask(self, round: Round) -> None:
        windows = self._windows
        number = round.number
        reachable = windows.keys() | round.grants if round.grants else windows
        if not are_majorities(reachable, round.groups):
            return  # a promise that only a minority gives would end the process on the other side for nothing
        round.is_repeated = round.is_sent
        round.is_sent = True
        for group in round.groups:
            for voter_id in group:
                window = windows.get(voter_id)
                has_answered = voter_id in round.grants or voter_id in round.refusals
                if window is not None and number not in window.in_flight and not has_answered:
                    window.waiting[number] = round

    def batches(self) -> Iterator[Requests]:
        """Yield the messages that the windows have room for."""
        for voter_id, window in self._windows.items():
            while window.waiting and window.bytes < WINDOW:
                assert self._roster is not None
                yield Requests(self._roster.step, voter_id, window.take_batch())

    def replied(self, voter_id: int, items: list[tuple[int, Reply]]) -> None:
        window = self._windows.get(voter_id)
        if window is None:
            return
        window.is_late = False
        for number, reply in items:
            cost = window.in_flight.pop(number, None)
            if cost is None:
                continue
            window.bytes -= cost
            round = self._rounds.get(number)
            if round is None:
                continue
            if reply.failure is not None:
                round.failures[voter_id] = reply.failure
                self._failing[number] = round
            else:
                answers = round.grants if reply.grants else round.refusals
                answers[voter_id] = reply
                earlier_failure = round.failures.pop(voter_id, None)
                if earlier_failure is not None and not round.failures:
                    del self._failing[number]
            self._unchecked[number] = round
            self._check_result(round)

    def tick(self, now: float, silent: Collection[int]) -> list[int]:
        """Repeat what has failed, and end what has no quorum. Return the voters that are late."""
        unchecked = self._unchecked if set(silent) == set(self._silent) else self._rounds
        self._silent = silent
        self._unchecked = {}
        for round in list(unchecked.values()):
            self._check_result(round)
            if round.result is None and not self._may_reach_quorum(round):
                self._no_quorum_since.setdefault(round.number, now)
            else:
                self._no_quorum_since.pop(round.number, None)
        while self._no_quorum_since:
            number, since = next(iter(self._no_quorum_since.items()))
            if now - since < self._timeout_s:
                break
            self._end(self._rounds[number], "no_quorum")
        for round in self._failing.values():
            self._ask(round)
        late = [voter_id for voter_id, window in self._windows.items() if window.in_flight and window.is_late]
        for window in self._windows.values():
            window.is_late = bool(window.in_flight)
        return late

    def groups(self, part: int) -> tuple[Group, ...]:
        return self._groups[part]

    def failures(self, part: int) -> dict[int, str]:
        """What replicas of a partition have last given as their reasons."""
        for round in self._failing.values():
            if round.part == part:
                return round.failures
        return {}

    def damaged(self, key: bytes) -> list[int]:
        """The replicas whose damaged copies of a key keep a round from its majority."""
        for round in self._failing.values():
            if getattr(round.request, "key", None) == key and not self._may_reach_quorum(round):
                return round.damaged_replicas()
        return []

    def misses_replica(self, round: Round) -> bool:
        """Whether a replica has not granted a round, and can't be expected to."""
        able = self._expected(round) | round.grants.keys()
        return not all(group <= able for group in round.groups)

    def _expected(self, round: Round) -> set[int]:
        """The replicas that may still grant."""
        answered = round.grants.keys() | round.refusals.keys() | round.failures.keys()
        able = self._windows.keys() - answered - set(self._silent)
        return {voter_id for group in round.groups for voter_id in group if voter_id in able}

    def _may_reach_quorum(self, round: Round) -> bool:
        return are_majorities(self._expected(round) | round.grants.keys(), round.groups)

    def _check_result(self, round: Round) -> None:
        if are_majorities(round.grants, round.groups):
            if len(round.grants) >= round.copies or not self._expected(round):
                self._end(round, "granted")
        elif round.refusals:
            # One replica may have given its promise to a take that failed. Only a take can simply try a greater epoch.
            gives_way = isinstance(round.request, Promise) and not round.outlasts_refusals
            if gives_way or not self._may_reach_quorum(round):
                self._end(round, "refused")
        elif round.only is not None:
            if not self._may_reach_quorum(round):
                self._end(round, "failed")
        elif round.failures and isinstance(round.request, Write) and round.groups == (frozenset((self._own,)),):
            self._end(round, "failed")

    def _end(self, round: Round, result: Result) -> None:
        round.result = result
        self.cancel(round)
        set_result(round.ended, None)
