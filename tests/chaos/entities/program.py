"""The program in each host: ``python program.py NUMBER OPTIONS``. It hosts lists and appends to them.

It must also run on a release, so it uses only the public API. It reports one event a line on its output, which neither
SIGKILL nor a full disk can take away. It reads commands: ``fill`` appends to every key, ``load RATE`` starts the
appends, ``block SECONDS`` blocks the event loop, and ``read`` reports all lists. The end of its input stops the node.

The keys of the crowd get ``RATE`` appends a second for each unit of speed, which ``core.py`` measures.
``rate RATE`` changes that. ``saturate SECONDS`` appends to them as fast as the answers come, and ``read crowd`` reports
their lists. The journals get atomic appends, if the release has them.
"""

from __future__ import annotations

import asyncio
import contextlib
import ctypes
import itertools
import json
import logging
import random
import signal
import sys
import time
from pathlib import Path
from typing import Any

from barrel_p2p import BarrelError, GenServer, Node, call, entity
from chaos.entities.checks import summary
from chaos.entities.core import read_speed
from chaos.entities.load import BUSY, BUSY_PAUSE, CROWD, JOURNALS, KEYS, LARGE, LARGE_BYTES, LARGE_PAUSE

PORT = 9100
RETRY = 0.1  # seconds after a call that has failed
READ = 90.0  # seconds for the final list of a key
CALLERS = 20  # that saturate the hosts, or read
TICK = 0.01  # seconds between two rounds of appends to the crowd

log = logging.getLogger("program")
number = int(sys.argv[1])
items = itertools.count(number * 1_000_000)
processes = itertools.count()


def report(what: str, **facts: Any) -> None:
    print(json.dumps({"what": what, "at": time.monotonic(), **facts}), flush=True)


class List(GenServer):
    async def init(self, key: str, state: tuple[list[int], bytes] | None = None) -> None:
        self.key = key
        self.process_name = f"process {number}.{next(processes)}"
        self.padding = random.Random(key).randbytes(LARGE_BYTES) if key.startswith("large") else b""
        self.items, padding = state or ([], self.padding)
        if padding != self.padding:
            raise ValueError(f"the state of {key} has changed in the store")

    async def handle_call(self, item: int | None, from_: Any) -> list[int]:
        if item is None:
            # A save that a kill has interrupted may take effect until a later save returns, also between two reads.
            await self.save((self.items, self.padding))
            return self.items
        self.items.append(item)
        began = time.monotonic()
        await self.save((self.items, self.padding))
        report("saved", key=self.key, process=self.process_name, began=began)
        return summary(self.items)


HAS_JOURNALS = hasattr(GenServer, "cancel_reminder")
if HAS_JOURNALS:
    from barrel_p2p import Entity, method

    class Journal(Entity):
        """Each append sets a reminder, and every other one cancels the reminder before it."""

        kind = "journal"

        async def init(self, key: str, state: tuple[list[int], set[int], set[int]] | None = None) -> None:
            self.items, self.waiting, self.cancelled = state or ([], set(), set())

        @method(atomic=True)
        async def append(self, item: int) -> list[int]:
            if len(self.items) % 2:
                await self.cancel_reminder(str(self.items[-1]))
                self.waiting.discard(self.items[-1])
                self.cancelled.add(self.items[-1])
            await self.remind_after(str(item), random.random() * 2, payload=item)
            self.items.append(item)
            self.waiting.add(item)
            await self.save((self.items, self.waiting, self.cancelled))
            return summary(self.items)

        @method
        async def read(self) -> tuple[list[int], set[int]]:
            await self.save((self.items, self.waiting, self.cancelled))  # as for a list
            return self.items, self.waiting

        async def handle_reminder(self, name: str, item: int) -> None:
            if item in self.cancelled or item not in self.items:
                report("broken", text=f"fired: the reminder of {item} in {self.key} was cancelled, or never set")
            self.waiting.discard(item)
            await self.save((self.items, self.waiting, self.cancelled))


async def keep_journal(node: Node, key: str) -> None:
    while True:
        item = next(items)
        report("began", key=key, item=item)
        try:
            answer = await Journal.ref(key, node, timeout=600).append(item)
        except BarrelError as error:
            report("ended", item=item, fate="unknown")
            report("broken", text=f"failed: the atomic append of {item} to {key} has raised {error!r}")
        else:
            report("ended", item=item, fate="acknowledged", answer=answer)
        await asyncio.sleep(2 * BUSY_PAUSE)


async def read_journal(node: Node, key: str) -> None:
    deadline = time.monotonic() + READ
    while time.monotonic() < deadline:
        with contextlib.suppress(BarrelError):
            found, waiting = await Journal.ref(key, node).read()
            if not waiting:
                return report("list", key=key, items=found)
        await asyncio.sleep(RETRY)
    report("broken", text=f"lost: {key} still waits for reminders, or can't be read")


async def try_append(node: Node, key: str) -> bool:
    """Append a new item. Return whether it was acknowledged."""
    item = next(items)
    report("began", key=key, item=item)
    try:
        answer = await call(entity("list", key), item, node=node)
    except BarrelError as error:
        log.info("%s of %s has failed: %s: %s", item, key, type(error).__name__, error)
        report("ended", item=item, fate="not sent" if "request was not sent" in str(error) else "unknown")
        return False
    report("ended", item=item, fate="acknowledged", answer=answer)
    return True


async def append(node: Node, key: str) -> None:
    while not await try_append(node, key):  # noqa: ASYNC110 - a retry
        await asyncio.sleep(RETRY)


async def saturate(node: Node, end: float) -> None:
    while time.monotonic() < end:
        await try_append(node, random.choice(CROWD))


class Crowd:
    """Appends without waiting for answers. A host that has paused makes up for a second at most."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.rate = 0.0

    async def run(self) -> None:
        due = 0.0
        before = time.monotonic()
        async with asyncio.TaskGroup() as group:
            while True:
                await asyncio.sleep(TICK)
                now = time.monotonic()
                if self.rate:
                    due += min(now - before, 1) * self.rate * read_speed(Path())
                count, due = divmod(due, 1)
                before = now
                for _ in range(int(count)):
                    group.create_task(try_append(self._node, random.choice(CROWD)))


async def keep_appending(node: Node, key: str, pause: float) -> None:
    await asyncio.sleep(random.random() * pause)
    while True:
        await append(node, key)
        await asyncio.sleep(pause)


async def read(node: Node, key: str) -> None:
    deadline = time.monotonic() + READ
    while time.monotonic() < deadline:
        try:
            return report("list", key=key, items=await call(entity("list", key), None, node=node))
        except BarrelError as error:
            log.info("%s can't be read: %s", key, error)
            await asyncio.sleep(RETRY)


async def register(node: Node) -> None:
    """A host may refuse to start on a file that it can't read. A supervisor would then try again."""
    for kind, server in [("list", List), *([("journal", Journal)] if HAS_JOURNALS else [])]:
        while True:
            try:
                node.entities.register(kind, server)
                break
            except BarrelError as error:
                log.warning("the kind can't be registered: %s", error)
                await asyncio.sleep(1)


def find(node: str) -> list[tuple[str, int]]:
    return [(Path("addresses", node.partition("@")[0]).read_text(), PORT)]


async def main() -> None:
    lines = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    options, journals = json.loads(sys.argv[2]), JOURNALS if HAS_JOURNALS else ()
    async with (
        Node(**options, listen_port=PORT, cookie="chaos", auto_init=True, discovery_dir=None, discover=find) as node,
        asyncio.TaskGroup() as group,
    ):
        crowd = Crowd(node)
        tasks = [group.create_task(register(node)), group.create_task(crowd.run())]
        await asyncio.sleep(0)
        report("done")
        while line := await lines.readline():
            match line.decode().split():
                case ["fill"]:
                    await asyncio.gather(*(append(node, key) for key in KEYS))
                case ["saturate", seconds]:
                    await asyncio.gather(*(saturate(node, time.monotonic() + float(seconds)) for _ in range(CALLERS)))
                case ["rate", rate]:
                    crowd.rate = float(rate)
                case ["load", rate]:
                    crowd.rate = float(rate)
                    tasks += [group.create_task(keep_appending(node, key, BUSY_PAUSE)) for key in BUSY]
                    tasks += [group.create_task(keep_appending(node, key, LARGE_PAUSE)) for key in LARGE]
                    tasks += [group.create_task(keep_journal(node, key)) for key in journals]
                case ["block", seconds]:
                    time.sleep(float(seconds))  # noqa: ASYNC251
                case ["read"]:
                    await asyncio.gather(*(read(node, key) for key in KEYS))
                    await asyncio.gather(*(read_journal(node, key) for key in journals))
                case ["read", "crowd"]:
                    for at in range(0, len(CROWD), CALLERS):
                        await asyncio.gather(*(read(node, key) for key in CROWD[at : at + CALLERS]))
            report("done")
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    ctypes.CDLL(None).prctl(1, signal.SIGKILL)  # PR_SET_PDEATHSIG: a frozen host dies with the run, too
    logging.basicConfig(level="INFO", stream=sys.stderr, format="%(asctime)s %(levelname)s %(name)s %(message)s")
    asyncio.run(main())
