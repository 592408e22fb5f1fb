"""Submits jobs of five pages and a broken one, shows their progress, and lists those that have failed."""

import asyncio
import sys
from contextlib import suppress

from jobs import Invoice, Job

import barrel_p2p

HOSTS = ["one@127.0.0.1", "two@127.0.0.1", "three@127.0.0.1"]
PAGES = 5

converted: dict[str, int] = {}


async def run(document: str, delay: float) -> None:
    await asyncio.sleep(delay)
    job = Job.ref(document, timeout=120)
    await job.submit(PAGES)
    while True:
        with suppress(barrel_p2p.CallError):  # Its host may die, and a failed step restarts its process.
            status = await job.progress()
            converted[document] = status.converted
            if status.outcome is not None:
                return
        await asyncio.sleep(1)


async def main(count: int) -> None:
    documents = ["broken.pdf", *(f"report-{number}.pdf" for number in range(count))]
    async with barrel_p2p.client(contact_nodes=HOSTS) as node:
        runs = asyncio.gather(*(run(document, number / 20) for number, document in enumerate(documents)))
        while not runs.done():
            await asyncio.wait([runs], timeout=2)
            print(f"{sum(converted.values())} pages are converted", flush=True)
        await runs
        outcomes = {key: status.outcome async for key, status in node.entities.states(Job)}
        failed = [key for key, outcome in outcomes.items() if outcome == "failed"]
        billed = await Invoice.ref("all").add(0)
        print(f"{list(outcomes.values()).count('done')} jobs are done, {billed} pages are billed, failed: {failed}")


asyncio.run(main(int(sys.argv[1]) if sys.argv[1:] else 300))
