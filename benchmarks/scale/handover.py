"""One of three hosts stops gracefully with many live entities, while a client makes a few calls.

    python -m benchmarks handover [--entities 40000]

No call may fail, and no turn of a host's event loop may take more than 50 ms of CPU time. The garbage collector is off,
because its pauses are another matter. All entities begin on the host that stops, and restart on the two others.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import itertools
import random
import sys
import tempfile
import time
from typing import Any, Final

import barrel_p2p
from barrel_p2p import CallError, Entity, Node, method
from benchmarks.support.child import python

HOSTS: Final = [f"{name}@127.0.0.1" for name in "abc"]
CALLS_PER_S: Final = 50
LONGEST_TURN_MS: Final = 50


class Cart(Entity):
    kind = "cart"

    async def init(self, key: int, state: int | None = None) -> None:
        self.count = state or 0

    @method
    async def show(self) -> int:
        return self.count

    @method
    async def add(self) -> None:
        self.count += 1
        await self.save(self.count)


def options(top: str) -> dict[str, Any]:
    return {"cookie": "a secret for this benchmark", "discovery_dir": f"{top}/discovery", "contact_nodes": HOSTS}


async def host(name: str, top: str) -> None:
    """Answer each line of the parent with the number of live entities and the longest turn since the last line."""
    gc.disable()
    longest = 0.0

    def watch(began: float) -> None:
        """A timer runs between two turns. Turns that are shorter than its millisecond count as one."""
        nonlocal longest
        now = time.thread_time()
        longest = max(longest, now - began)
        asyncio.get_running_loop().call_later(0.001, watch, now)

    node = Node(name, data_dir=f"{top}/{name}", **options(top))
    await node.start()
    node.entities.register(Cart, idle_timeout=None)
    watch(time.thread_time())
    while order := (await asyncio.to_thread(sys.stdin.readline)).strip():
        if order == "stop":
            await node.stop()
        print(0 if order == "stop" else len(node.entities.running(Cart.kind)), longest * 1000, flush=True)
        longest = 0.0


async def ask(child: asyncio.subprocess.Process, order: str) -> tuple[int, float]:
    assert child.stdin is not None and child.stdout is not None
    child.stdin.write(f"{order}\n".encode())
    count, longest_ms = (await child.stdout.readline()).split()
    return int(count), float(longest_ms)


async def measure(node: Node, children: list[asyncio.subprocess.Process], entities: int) -> bool:
    async with asyncio.timeout(120):
        while len({node.entities.owner(Cart.kind, key) for key in range(100)} - {None}) < len(HOSTS):  # noqa: ASYNC110
            await asyncio.sleep(0.5)
    await Cart.ref(-1, node, timeout=60).add()
    keys = list(
        itertools.islice(
            (key for key in itertools.count() if node.entities.owner(Cart.kind, key) == HOSTS[0]), entities
        )
    )
    for first in range(0, entities, 500):
        await asyncio.gather(*(Cart.ref(key, node, timeout=60).show() for key in keys[first : first + 500]))
    live = [(await ask(child, "count"))[0] for child in children]
    print(f"{live[0]} entities live on the host that stops", flush=True)

    async def call() -> float | CallError:
        began = time.monotonic()
        try:
            await Cart.ref(random.choice(keys), node).add()
        except CallError as error:
            return error
        return time.monotonic() - began

    async def load() -> None:
        while True:
            calls.append(asyncio.create_task(call()))
            await asyncio.sleep(1 / CALLS_PER_S)

    calls: list[asyncio.Task[float | CallError]] = []
    loading, began = asyncio.create_task(load()), time.monotonic()
    turns = [(await ask(children[0], "stop"))[1], 0.0, 0.0]
    stop_s, moved = time.monotonic() - began, 0
    while moved < sum(live) and time.monotonic() < began + 300:
        await asyncio.sleep(1)
        counts, latest = zip(*[await ask(child, "count") for child in children[1:]], strict=True)
        moved, turns[1:] = sum(counts), map(max, turns[1:], latest)
    loading.cancel()
    outcomes = await asyncio.gather(*calls)
    errors = [each for each in outcomes if isinstance(each, CallError)]
    slowest = max((each for each in outcomes if isinstance(each, float)), default=0.0)
    print(f"the stop took {stop_s:.1f} s")
    print(f"{moved} of {sum(live)} entities ran on the other hosts after {time.monotonic() - began:.1f} s")
    print(
        f"{len(errors)} of {len(outcomes)} calls failed; the slowest answer took {slowest:.2f} s", *errors[:3], sep="\n"
    )
    print(
        f"longest turns in ms of CPU time: {turns[0]:.0f} on that host, {turns[1]:.0f} and {turns[2]:.0f} on the others"
    )
    return not errors and moved >= sum(live) and max(turns) <= LONGEST_TURN_MS


async def main(entities: int, top: str) -> int:
    pipe, children = asyncio.subprocess.PIPE, []
    try:
        for name in HOSTS:
            command = python("scale.handover", "--host", name, top)
            children.append(await asyncio.create_subprocess_exec(*command, stdin=pipe, stdout=pipe))
        for child in children:
            await ask(child, "count")  # A host answers once it has started.
        async with barrel_p2p.client(**options(top)) as node:
            is_met = await measure(node, children, entities)
    finally:
        for child in children:
            child.kill()
            await child.wait()
    print("the targets are met" if is_met else "a target is missed")
    return 0 if is_met else 1


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--entities", type=int, default=40_000)
    parser.add_argument("--host", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.host:
        asyncio.run(host(*given.host))
    else:
        with tempfile.TemporaryDirectory() as directory:
            sys.exit(asyncio.run(main(given.entities, directory)))
