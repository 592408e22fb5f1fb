"""A node with a server that counts the visits of pages."""

import asyncio
from collections import Counter

import barrel_p2p
from barrel_p2p import GenServer


class Visits(GenServer):
    async def init(self):
        self.pages = Counter()

    async def handle_call(self, page, from_):
        self.pages[page] += 1
        return self.pages[page]


async def main(node):
    await Visits.start_link(name="visits")
    print(f"{node.name} counts", flush=True)
    await asyncio.Event().wait()


if __name__ == "__main__":
    barrel_p2p.run(main, "counter@127.0.0.1")
