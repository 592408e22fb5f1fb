"""Converts documents page by page. An accepted job ends as done or as failed, whichever host dies meanwhile."""

import asyncio
from dataclasses import dataclass

from barrel_p2p import Entity, GenServer, Node, attempt, idempotency_key, method, via

CONVERTERS = via("pool", "converters")
MAX_ATTEMPTS = 5
STEP_S = 1800


class Converter(GenServer):
    @method(max_concurrency=8)
    async def convert(self, document: str, page: int) -> None:
        await asyncio.sleep(0.1)  # Real work goes here. It may be repeated, so it must be idempotent.
        if document.startswith("broken"):
            raise ValueError(f"page {page} is unreadable")


@dataclass
class Status:
    pages: int
    converted: int = 0
    outcome: str | None = None


class Job(Entity):
    kind = "job"
    concurrent_reminders = True  # ``progress`` answers while a step runs.
    max_running_reminders = 32  # The steps that one host runs at a time.

    async def init(self, key: str, state: Status | None = None) -> None:
        self.status = state

    @method(atomic=True)
    async def submit(self, pages: int) -> None:
        if self.status is None or self.status.outcome == "failed":
            self.status = Status(pages)
            await self.save(self.status)
            await self.remind_after("step", 0)

    @method
    async def progress(self) -> Status | None:
        return self.status

    async def handle_reminder(self, name: str) -> None:
        status = self.status
        if status is None or status.outcome is not None:
            return
        if status.converted == status.pages:
            await Invoice.ref("all", request_id=idempotency_key()).add(status.pages)
            status.outcome = "done"
        elif attempt() > MAX_ATTEMPTS:
            status.outcome = "failed"
        else:
            async with asyncio.timeout(STEP_S):
                await Converter.at(CONVERTERS, timeout=None).convert(self.key, status.converted)
            status.converted += 1
        await self.save(status)
        if status.outcome is None:
            await self.remind_after("step", 0)


class Invoice(Entity):
    """Counts the pages of finished jobs. It stands for any effect that must happen once."""

    kind = "invoice"

    async def init(self, key: str, state: int | None = None) -> None:
        self.pages = state or 0

    @method(atomic=True)
    async def add(self, pages: int) -> int:
        self.pages += pages
        await self.save(self.pages)
        return self.pages


async def host(node: Node) -> None:
    await Converter.start_link(name=CONVERTERS)
    node.entities.register(Job)
    node.entities.register(Invoice)
    await asyncio.Event().wait()  # until the node is stopped
