"""The part of a history that uses atomic calls and reminders. Each line sets a reminder, and some are cancelled."""

from __future__ import annotations

import asyncio
from collections import Counter

from barrel_p2p import BarrelError, ConfigError, Entity, method
from barrel_p2p.testing.world import Killed

KIND = "order_lines"
KEYS = ("journal-1", "journal-2")
TIMEOUT = 5000.0  # longer than any outage, such as the idle hour of one of two hosts
LATEST = 12.0  # a reminder is due after at most so many seconds


class Lines(Entity):
    kind = KIND

    async def init(self, key, state=None):
        self.lines = state or []

    async def handle_call(self, line, from_):
        if line is not None:
            self.lines.append(line)
            await self.save(self.lines)
        return list(self.lines)

    @method(atomic=True)
    async def append(self, line, seconds):
        self.lines.append(("appended", line))
        await self.save(self.lines)
        await self.remind_after(f"line {line}", seconds, payload=line)
        return len(self.lines)

    @method(atomic=True)
    async def cancel(self, line):
        self.lines.append(("cancelled", line))
        await self.cancel_reminder(f"line {line}")
        await self.save(self.lines)
        return len(self.lines)

    @method
    async def read(self):
        return self.lines

    async def handle_reminder(self, name, line):
        self.lines.append(("fired", line))
        await self.save(self.lines)


class Journals:
    """Every call succeeds, unless its own host dies. Then one with an outside id is made again on another host."""

    def __init__(self, run) -> None:
        self.run, self.rng = run, run.rng
        self.places: dict[str, dict[tuple[str, int], int]] = {key: {} for key in KEYS}
        self.count = 0

    async def keep_calling(self, key: str) -> None:
        while not self.run.is_over:
            self.count = line = self.count + 1
            await self.call(key, "append", line, self.rng.random() * LATEST)
            await asyncio.sleep(self.rng.random() ** 2 * LATEST / 2)
            if self.rng.random() < 0.5:
                await self.call(key, "cancel", line)
            await asyncio.sleep(max(0.0, self.run.quiet_until - self.run.world.now))

    async def call(self, key: str, name: str, line: int, *arguments) -> None:
        request_id = f"{name} {line}" if self.rng.random() < 0.5 else None
        handle = Lines.ref(key, timeout=TIMEOUT, request_id=request_id)
        while True:
            if not self.run.live():
                await asyncio.sleep(0.5)
                continue
            try:
                place = await self.rng.choice(self.run.live()).run(getattr(handle, name), line, *arguments)
            except ConfigError:  # the node is still starting
                await asyncio.sleep(0.1)
            except (Killed, BarrelError) as error:
                if not (isinstance(error, Killed) or getattr(error, "reason", None) == "not_running"):
                    return self.run.problems.append(f"{name}({line}) of {key} has failed: {error!r}")
                if request_id is None:  # The caller's own node has ended, so the outcome is unknown.
                    return
                await asyncio.sleep(0.1)
            else:
                self.places[key]["appended" if name == "append" else "cancelled", line] = place
                return

    async def check(self, key: str) -> None:
        problems, deadline = self.run.problems, self.run.world.now + LATEST + 60
        while True:
            lines = await self.rng.choice(self.run.hosts).run(Lines.ref(key, timeout=30).read)
            ended = {line for what, line in lines if what != "appended"}
            waiting = [line for place, (what, line) in enumerate(lines) if what == "appended" and line not in ended]
            if not waiting or self.run.world.now > deadline:
                break
            await asyncio.sleep(2)
        problems += [f"the reminder of line {line} of {key} is lost" for line in waiting]
        problems += [
            f"{key} has {one} twice" for one, count in Counter(lines).items() if count > 1 and one[0] != "fired"
        ]
        problems += [
            f"{key} answered {one} with the place {place}, and ends with {lines}"
            for one, place in self.places[key].items()
            if lines[place - 1 : place] != [one]
        ]
        is_set: dict[int, bool] = {}
        for what, line in lines:
            if what == "fired" and not is_set.get(line):
                problems.append(f"the reminder of line {line} of {key} has fired although it was not set: {lines}")
            is_set[line] = what != "cancelled"
