"""What one idle node costs among 100 and among 1,000 whole nodes, with default options, in the simulator.

All nodes join one contact at once. They settle for twelve seconds, and the next ten are counted. The traffic is that of
encoded messages, without QUIC's headers and acknowledgements. The CPU time includes the simulated network, but no
cryptography, system calls or garbage collection. The large cluster needs some 9 GB of memory.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import statistics
import time
from functools import partial
from pathlib import Path
from typing import Final

from barrel_p2p import __version__
from barrel_p2p.membership.heartbeats import PACKED
from barrel_p2p.support.waiting import wait_until
from barrel_p2p.testing.world import World
from benchmarks.support.publishing import Record, has_defaults

POLL_S: Final = 0.5
SETTLE_S: Final = 12.0
COUNT_S: Final = 10.0


async def measure(world: World, size: int) -> dict[str, float]:
    contact = await world.start("n1")
    hosts = [contact]
    for number in range(2, size + 1):
        hosts.append(await world.start(f"n{number}", contact_nodes=(contact.name,)))
    await wait_until(lambda: all(host.node.ready and len(host.node.members()) == size for host in hosts), POLL_S)
    await asyncio.sleep(SETTLE_S)
    print(f"{size} nodes have settled", flush=True)
    lengths: list[int] = []
    heartbeats: list[int] = []

    def count(sender: str, receiver: str, data: bytes) -> None:
        lengths.append(len(data))
        if PACKED.encode() in data:
            heartbeats.append(len(data))

    world.links.tap = count
    gc.disable()  # A collection would visit the objects of all nodes.
    began = time.process_time()
    await asyncio.sleep(COUNT_S)
    cpu_s = time.process_time() - began
    gc.enable()
    return {
        "nodes": size,
        "connections": statistics.median(len(host.node.nodes()) for host in hosts),
        "messages_s": round(len(lengths) / size / COUNT_S, 1),
        "kb_s": round(sum(lengths) / size / COUNT_S / 1000, 1),
        "heartbeats_kb_s": round(sum(heartbeats) / size / COUNT_S / 1000, 1),
        "cpu_percent": round(100 * cpu_s / size / COUNT_S, 2),
    }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, nargs="+", default=[100, 1000])
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("idle", given.json, full_size=has_defaults(parser, given))
    gc.set_threshold(100_000)  # The nodes keep millions of objects, which each full collection would visit.
    rows = []
    for nodes in given.nodes:
        rows.append(World(seed=1).play(partial(measure, size=nodes)))
        print(rows[-1], flush=True)
    record.write({"versions": {"barrel_p2p": __version__}, "rows": rows})
