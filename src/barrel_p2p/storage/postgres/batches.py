"""Group commit: the requests that arrive while a statement runs share the next statement.

An ``Outage`` puts a batch back into its queue. A ``Refusal`` splits the batch until the request at fault is alone.
"""

from __future__ import annotations

import asyncio
import contextvars
import logging
from collections import defaultdict, deque
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.storage.contract import unavailable
from barrel_p2p.storage.postgres.address import Address
from barrel_p2p.storage.postgres.session import Outage, Refusal, Session
from barrel_p2p.storage.postgres.sql import PrimaryKey
from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.tasks import cancel_and_wait, start_task
from barrel_p2p.support.waiting import raise_next_turn

log = logging.getLogger("barrel_p2p.storage")

# These bounds keep a statement far below the time that it may take.
BATCH_REQUESTS: Final = 256
BATCH_BYTES: Final = 4 << 20
RETRY: Final = Backoff(0.05, 1.0)  # The backoff between attempts to connect.

UNKNOWN_FATE: Final = "It is unknown whether the new state was stored."


class Request(Struct, eq=False):
    statement: str
    arguments: tuple[Any, ...]  # the first is the tag, if there are any
    row: PrimaryKey | tuple[()]  # a statement can change a row only once, and locks its rows in this order
    size: int = 0  # bytes to send or to expect
    writes: bool = False
    sent: bool = False  # in the statement that runs now
    in_doubt: bool = False  # an earlier attempt may have been committed
    locked: bool = False  # its row was locked, so it would hold up a batch
    answer: asyncio.Future[list[Any]] = field(default_factory=lambda: asyncio.get_running_loop().create_future())


class Batches:
    """Queues requests, and repeats them until they succeed or their callers stop waiting."""

    def __init__(self, address: Address, session: Session) -> None:
        self._address = address
        self._session = session
        self._queues: defaultdict[str, deque[Request]] = defaultdict(deque)
        self._waiting: set[Request] = set()
        self._worker: asyncio.Task[None] | None = None
        self._outage: str | None = None
        self._closed = False

    async def ask(self, request: Request, deadline: float) -> list[Any]:
        """Return the rows for a request. ``deadline`` is a time of the event loop."""
        if self._closed:
            await raise_next_turn(unavailable(f"The store for {self._address} is closed."))
        timer = asyncio.get_running_loop().call_at(deadline, self._expire, request)
        self._waiting.add(request)
        self._enqueue(request)
        try:
            return await request.answer
        finally:
            timer.cancel()
            self._waiting.discard(request)

    def obstacle(self, row: PrimaryKey | tuple[()]) -> str:
        if self._outage is not None:
            return f"{self._address} can't be used: {self._outage}. Check the database, the network and the store's URL"
        if self._session.resolving is not None:
            return f"{self._address} isn't reached yet, because DNS has not resolved {self._session.resolving}"
        if any(request.locked and request.row == row for request in self._waiting):
            return self._locked()
        return f"{self._address} has not answered yet. Check the load of the database, and the network"

    async def close(self) -> None:
        self._closed = True
        for request in self._waiting:
            self._fail(request, f"The store for {self._address} is closed")
        self._queues.clear()
        self._session.close()
        await cancel_and_wait(self._worker)

    def _enqueue(self, request: Request) -> None:
        if request.answer.done():
            return
        self._queues[request.statement].append(request)
        if self._worker is None or self._worker.done():
            # The worker serves all callers, so it must not belong to the process of the first caller.
            self._worker = start_task(self._work(), name="barrel_p2p.storage", context=contextvars.Context())

    async def _work(self) -> None:
        pause = RETRY.first
        while self._queues:
            outage = await self._session.open()
            if outage is None:
                outage = await self._run(self._next_batch())
            if outage is None:
                pause = RETRY.first
                await asyncio.sleep(0)  # the callers that got an answer may add their next requests
                continue
            if self._outage is None:
                log.warning("%s can't be used: %s. Entities wait for it.", self._address, outage.text)
            self._outage = outage.text
            await asyncio.sleep(pause)
            pause = RETRY.after(pause)
            self._drop_abandoned()

    def _next_batch(self) -> list[Request]:
        """Take the oldest requests for one statement. The statements take turns."""
        statement = next(iter(self._queues))
        queue = self._queues.pop(statement)
        batch: dict[PrimaryKey | tuple[()], Request] = {}
        later: list[Request] = []
        size = 0
        while queue and len(batch) + len(later) < BATCH_REQUESTS and size < BATCH_BYTES:
            request = queue.popleft()
            if request.answer.done():
                continue
            if request.row in batch or (request.locked and batch):
                later.append(request)
                continue
            batch[request.row] = request
            size += request.size
            if request.locked:
                break
        queue.extendleft(reversed(later))
        if queue:
            self._queues[statement] = queue
        return [batch[row] for row in sorted(batch)]

    async def _run(self, batch: list[Request]) -> Outage | None:
        """Answer the requests of a batch, or queue them again."""
        parts = [batch]
        while parts:
            part = [request for request in parts.pop() if not request.answer.done()]
            if not part:
                continue
            result = await self._send(part)
            if isinstance(result, Outage):
                for unanswered in (*parts, part):
                    self._queues[part[0].statement].extendleft(reversed(unanswered))
                return result
            if self._outage is not None:
                log.info("%s can be used again.", self._address)
                self._outage = None
            if not isinstance(result, Refusal):
                _answer(part, result)
            elif len(part) > 1:  # the error doesn't say which request has caused it
                middle = len(part) // 2
                parts.append(part[middle:])
                parts.append(part[:middle])
            elif result.is_retryable:
                part[0].locked = True
                asyncio.get_running_loop().call_later(RETRY.longest, self._enqueue, part[0])
            else:
                self._fail(part[0], f"{self._address} refused the request: {result.text}")
        return None

    async def _send(self, part: list[Request]) -> list[Any] | Outage | Refusal:
        if outage := await self._session.open():
            return outage
        for request in part:
            request.sent = True
        arrays = zip(*(request.arguments for request in part), strict=True)
        result = await self._session.fetch(part[0].statement, arrays)
        for request in part:
            request.sent = False
            request.in_doubt |= isinstance(result, Outage) and result.in_doubt
        return result

    def _drop_abandoned(self) -> None:
        for statement, queue in list(self._queues.items()):
            self._queues[statement] = deque(request for request in queue if not request.answer.done())
            if not self._queues[statement]:
                del self._queues[statement]

    def _expire(self, request: Request) -> None:
        if request.locked and self._outage is None:
            self._fail(request, self._locked())
        else:
            self._fail(request, self.obstacle(()))

    def _locked(self) -> str:
        return f"Another session of {self._address} has locked this state. Find it in pg_locks, and end its transaction"

    def _fail(self, request: Request, text: str) -> None:
        if request.answer.done():
            return
        if not request.writes:
            error = unavailable(f"{text}.")
        elif request.sent or request.in_doubt:
            error = unavailable(f"{text}. {UNKNOWN_FATE}")
        else:
            error = unavailable(f"{text}. Nothing was stored.")
        request.answer.set_exception(error)


def _answer(batch: list[Request], rows: list[Any]) -> None:
    by_tag = defaultdict(list)
    for row in rows:
        by_tag[row[0]].append(row)
    for request in batch:
        if not request.answer.done():
            request.answer.set_result(by_tag[request.arguments[0]] if rows else [])
