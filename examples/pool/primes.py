"""Counts primes in a pool of nodes, which may come and go."""

import asyncio
import os

import barrel_p2p
from barrel_p2p import GenServer, NodeDown, NoProc, method, via

COUNTERS = via("pool", "counters")
CONTACTS = ["one@127.0.0.1", "two@127.0.0.1"]


def count(start):
    return sum(n > 1 and all(n % d for d in range(2, int(n**0.5) + 1)) for n in range(start, start + 5_000))


class Counter(GenServer):
    @method(max_concurrency=os.cpu_count() or 1)
    async def primes_from(self, start: int) -> int:
        return await barrel_p2p.offload(count, start)


async def work(node):
    await Counter.start_link(name=COUNTERS)
    await asyncio.Event().wait()  # until the node is stopped


async def job(start):
    while True:
        try:
            return await Counter.at(COUNTERS, timeout=60).primes_from(start)
        except (NodeDown, NoProc):  # its node has died, or no node is ready yet
            await asyncio.sleep(0.5)


async def main():
    async with barrel_p2p.client(contact_nodes=CONTACTS):
        jobs = [job(start) for start in range(0, 500_000, 5_000)]
        primes = 0
        for done, result in enumerate(asyncio.as_completed(jobs), 1):
            primes += await result
            print(f"\r{done} of {len(jobs)} jobs done, {primes} primes", end="", flush=True)
    print()


if __name__ == "__main__":
    asyncio.run(main())
