"""Simulated hosts with default options that suffer random faults, while callers append to lists."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import dataclass

from barrel_p2p import BarrelError, call, entity
from barrel_p2p.storage.embedded.repair import INTERVAL_S
from barrel_p2p.storage.embedded.roster.plan import GONE_S
from barrel_p2p.storage.embedded.service import EmbeddedStore
from barrel_p2p.testing.scenario import Clocks, Network
from barrel_p2p.testing.world import World
from barrel_p2p.testing.world.host import EPOCH_MS
from harness.storage import journals
from harness.storage.bits import copy_of, flip_value, query
from harness.storage.journals import KIND, Journals, Lines

FILE = f"entities/{KIND}.db"
KEYS = [f"customer-{number}" for number in range(5)]
COLD = {bytes((part, 1)): b"cold" if part % 2 else None for part in range(0, 256, 43)}  # None: saved, and then deleted
DELETED_LATE, DELETED_IN_IDLE = b"\x11\x02", b"\x12\x02"  # while a replica may be away, and keep its copy
OUTAGE = 600.0
HOUR = 3600.0  # rows without a state are collected within this time
IDLE_EVERY = 50  # seeds; an idle hour costs as much as several other runs
LEASE = 10.0
RECOVERY = LEASE + 3  # after a fault that leaves a majority


def app(node):
    node.entities.register(KIND, Lines, idle_timeout=6)


def store_of(host):
    return host.node._service(EmbeddedStore).kinds[KIND].registers


def file_of(host):
    return host.disk.open[FILE]


def stored_keys(host) -> list[bytes]:
    return sorted(key for (key,) in query(file_of(host), "SELECT CAST(id AS BLOB) FROM states NOT INDEXED"))


def has_flushed(host, state: bytes) -> bool:
    return any(state in content for content in host.disk.flushed.values())


def roster_of(host, kind=KIND):
    return host.node._service(EmbeddedStore).kinds[kind].machine.roster


def voter_id_of(host, kind=KIND) -> int:
    return host.node._service(EmbeddedStore).kinds[kind].machine.record.voter_id


def is_settled(hosts, kind=KIND):
    """Whether these hosts are the voters, and all of them know it."""
    rosters = [roster_of(host, kind) for host in hosts]
    if any(roster is None or roster.next is not None or roster != rosters[0] for roster in rosters):
        return False
    return rosters[0].present.voter_ids() == {voter_id_of(host, kind) for host in hosts}


def machine_of(host) -> str:
    """The hosts share three machines."""
    return f"machine-{int(host.name.rpartition('.')[2]) % 3}"


@dataclass
class Answer:
    line: int | None
    lines: list[int]


class Histories:
    """One run. Faults that keep a majority also check how soon calls succeed. Then several faults come at once."""

    def __init__(self, world: World) -> None:
        self.world, self.rng = world, world.rng
        self.hosts = [world.host(f"orders-{number}") for number in range(self.rng.choice((2, 3, 3, 3, 3, 4, 5, 7)))]
        self.has_seed = self.rng.random() < 0.5
        self.answers: dict[str, list[Answer]] = {key: [] for key in KEYS}
        self.problems: list[str] = []
        self.faults: list[str] = []
        self.cold = COLD | dict.fromkeys((DELETED_LATE, DELETED_IN_IDLE), b"cold")
        self.flipped: set[bytes] = set()
        self.count = 0
        self.quiet_until = 0.0
        self.is_over = self.is_overlapping = False

    async def play(self) -> list[str]:
        for host in self.hosts:
            await self.start(host)
        await self.settle()
        await asyncio.gather(*map(self.leave_cold, self.cold))
        atomic = Journals(self)
        callers = asyncio.gather(
            *map(self.keep_calling, KEYS), *map(atomic.keep_calling, journals.KEYS), self.delete(DELETED_LATE)
        )
        await self.rng.choice(self.SINGLE)(self, self.rng.choice(self.hosts))
        await self.settle()
        if self.world.seed % IDLE_EVERY == 0:
            await self.idle()
        faults = self.rng.choices(self.OVERLAPPING, k=self.rng.randint(2, 5))
        flips_late = self.may_shrink_to_one(faults)
        await asyncio.gather(*map(self.overlapping, faults), *([] if flips_late else [self.flip_bits(4)]))
        for host in self.hosts:
            await self.start(host)
        await self.settle()
        if flips_late:
            await self.flip_bits(0.5)
        self.is_over = True
        await callers
        await self.recovers(self.hosts)
        await asyncio.gather(*map(self.check_cold, self.cold))
        for key, answers in self.answers.items():
            self.check(key, answers, await self.rng.choice(self.hosts).run(call, entity(KIND, key), None, 30))
        await asyncio.gather(*map(atomic.check, journals.KEYS))
        await self.check_copies()
        await self.rivals()
        return [f"{problem} (after {', '.join(self.faults)})" for problem in self.problems]

    def live(self):
        return [host for host in self.hosts if host.running]

    async def start(self, host) -> None:
        if not host.running:
            contacts = self.hosts[:1] if self.has_seed else self.hosts
            try:
                await host.start(app, contact_nodes=[other.name for other in contacts], zone=machine_of(host))
            except BarrelError:
                if not (host.disk.unreadable or host.disk.full or self.is_overlapping):
                    raise

    def set_clocks(self) -> None:
        """After a long wait, the clocks have drifted so far apart that handshakes would fail."""
        for host in self.hosts:
            host.jump_clock((EPOCH_MS - host.wall_ms()) / 1000 + self.world.now)

    async def settle(self) -> None:
        """Beside two hosts, a third one that has stopped for good keeps its vote for a while."""
        within = 200 + (GONE_S if len(self.hosts) == 2 else 0)
        await self.world.until(lambda: all(host.node.ready for host in self.hosts) and is_settled(self.hosts), within)

    # --- callers ------------------------------------------------------------------------------------------------------

    async def append(self, host, key: str, timeout: float) -> bool:
        self.count += 1
        line = self.count if self.rng.random() < 0.8 else None
        try:
            lines = await host.run(call, entity(KIND, key), line, timeout)
        except BarrelError:
            return False
        self.answers[key].append(Answer(line, lines))
        return True

    async def keep_calling(self, key: str) -> None:
        while not self.is_over:
            if self.live():
                await self.append(self.rng.choice(self.live()), key, self.rng.choice((1, 5, 20)))
            await asyncio.sleep(max(self.rng.random() ** 3 * 8, self.quiet_until - self.world.now))

    async def leave_cold(self, key: bytes) -> None:
        """Nobody touches this key during the faults, so only the roster's changes carry it along."""
        host = self.rng.choice(self.hosts)
        claim, _ = await host.run(store_of(host).take, KIND, key)
        await host.run(store_of(host).write, claim, b"cold")
        if self.cold[key] is None:
            await host.run(store_of(host).delete, claim)

    async def delete(self, key: bytes) -> None:
        while self.cold[key] is not None:
            await asyncio.sleep(0.1 + self.rng.random() * 2)
            if self.live():
                host = self.rng.choice(self.live())
                with suppress(BarrelError):
                    claim, _ = await host.run(store_of(host).take, KIND, key)
                    await host.run(store_of(host).delete, claim)
                    self.cold[key] = None

    async def check_cold(self, key: bytes) -> None:
        host = self.rng.choice(self.hosts)
        if (state := await host.run(store_of(host).read, KIND, key)) != self.cold[key]:
            self.problems.append(f"the cold key {key.hex()} has {state} instead of {self.cold[key]}")

    async def check_copies(self) -> None:
        """A replica that has missed a write may have to wait for its next comparison in the background."""
        if self.world.seed % IDLE_EVERY == 0:  # The first scrub has passed, and the next one is hours away.
            for key in sorted(self.flipped):
                await self.hosts[0].run(store_of(self.hosts[0]).read, KIND, key)
        await asyncio.sleep(0.3)
        deadline, began = self.world.now + 1.3 * INTERVAL_S, self.world.now
        while (keys := self.incomplete_keys()) and self.world.now < deadline:  # noqa: ASYNC110
            await asyncio.sleep(1 + (self.world.now - began) / 5)
        self.problems += [f"the key {key.hex()} lacks a whole copy, or has one though it is deleted" for key in keys]

    def incomplete_keys(self) -> list[bytes]:
        hosts = {voter_id_of(host): host for host in self.hosts}
        groups, incomplete = roster_of(self.hosts[0]).present.groups(), []
        for key in sorted({key for host in self.hosts for key in stored_keys(host)}):
            copies = {copy_of(file_of(hosts[voter_id]), key) for voter_id in groups[key[0]]}
            has_state = any(copy and copy[0] for copy in copies)
            if has_state and (len(copies) > 1 or self.cold.get(key, b"") is None):
                incomplete.append(key)
        return incomplete

    def check(self, key: str, answers: list[Answer], final: list[int]) -> None:
        """Each answer is a beginning of the final list. So an acknowledged line is there, in its place."""
        if len(set(final)) != len(final):
            self.problems.append(f"{key} has a line twice: {final}")
        for answer in answers:
            if answer.lines != final[: len(answer.lines)]:
                self.problems.append(f"{key} answered {answer.lines[-3:]} to {answer.line}, and ends with {final}")

    async def recovers(self, callers, seconds: float = RECOVERY) -> None:
        """Within so many seconds, a call to each key succeeds."""

        async def until_answered(key: str) -> None:
            while not await self.append(self.rng.choice(callers), key, 0.5):  # noqa: ASYNC110
                await asyncio.sleep(0.1)

        try:
            async with asyncio.timeout(seconds + 0.6):
                await asyncio.gather(*map(until_answered, KEYS))
        except TimeoutError:
            self.problems.append(f"calls still fail at {self.world.now:.1f} s, {seconds} s after the fault")

    # --- rivals -------------------------------------------------------------------------------------------------------

    async def rivals(self) -> None:
        """Hosts take one key from each other, past the routing, which hardly ever lets two processes compete."""
        self.set_clocks()
        key = self.rng.randbytes(8)
        first, second, *rest = self.rng.sample(self.hosts, len(self.hosts))

        async def take(host):
            return await host.run(store_of(host).take, KIND, key)

        async def write(host, claim, state, seconds=None) -> bool:
            async def attempt() -> bool:
                with suppress(BarrelError, TimeoutError):
                    async with host.node._kernel.timeout(seconds):
                        await store_of(host).write(claim, state)
                    return True
                return False

            return await host.run(attempt)

        (stale, _), (claim, _) = await take(second), await take(first)
        if await write(second, stale, b"stale"):
            self.problems.append("a write has returned after a later take")
        state = key.hex().encode()
        await first.run(store_of(first).write, claim, state)
        if sum(has_flushed(host, state) for host in self.hosts) < 2:
            self.problems.append("a write has returned before its flush")
        if len(self.hosts) <= 3:  # the keys of the callers are written too often to need a catch-up
            self.hosts.append(new := self.world.host("last"))
            await self.start(new)
            await self.settle()
            if not has_flushed(new, state):
                self.problems.append("a host has become a voter without the states")
        if rest:  # a write reaches one disk, is found there, and then that disk is out of reach
            for host in self.hosts:
                host.disk.full = host is not first
            await write(first, claim, b"torn", 0.1)
            await asyncio.sleep(0.2)
            for host in self.hosts:
                host.disk.full = False
            _, found = await take(first)
            first.disk.full = True
            if (await take(second))[1] != found:
                self.problems.append("a state that one take has found is gone at the next")

    # --- one fault at a time ------------------------------------------------------------------------------------------

    def others(self, host, fault: str):
        self.faults.append(f"{fault} {host.name} at {self.world.now:.1f}")
        return [other for other in self.hosts if other is not host]

    async def outlast(self, others) -> None:
        await (self.recovers(others) if len(others) > 1 else asyncio.sleep(RECOVERY))

    async def kill(self, host) -> None:
        others = self.others(host, "kill")
        host.kill()
        await self.recovers(others)
        if self.rng.random() < 0.5:
            host.disk.wipe()
        await self.start(host)

    async def power_off(self, host) -> None:
        others = self.others(host, "power_off")
        host.power_off()
        await self.outlast(others)
        await self.start(host)

    async def restart(self, host) -> None:
        others = self.others(host, "restart")
        await host.stop()
        await self.recovers(others, 3)
        await self.start(host)

    async def replace_all(self, _) -> None:
        """A rolling update to empty disks. Each old host stops as soon as its successor is ready."""
        for old in self.hosts[self.has_seed : 3]:
            self.others(old, "replace")
            self.hosts.append(new := self.world.host(f"new-{len(self.world.hosts)}"))
            await self.start(new)
            await self.world.until(lambda: new.node.ready)
            await old.stop()
            self.hosts.remove(old)
            await self.recovers(self.hosts, 3)

    async def replace_contact(self, _) -> None:
        """The seed, or one of the contacts, returns with an empty disk. A new host joins through it at once."""
        contact, is_graceful = self.hosts[0], self.rng.random() < 0.5
        others = self.others(contact, "replace_contact")
        await (contact.stop() if is_graceful else asyncio.sleep(0, contact.kill()))
        await self.recovers(others)
        contact.disk.wipe()
        await asyncio.sleep(self.rng.random() * 4 * LEASE)
        await self.start(contact)
        self.hosts.append(new := self.world.host(f"new-{len(self.world.hosts)}"))
        await new.start(app, contact_nodes=[contact.name])
        await self.recovers([new])

    async def cut_off(self, host) -> None:
        others = self.others(host, "cut_off")
        self.world.partition([host], others)
        await self.outlast(others)
        self.world.heal()

    async def block(self, host) -> None:
        others = self.others(host, "block")
        host.block(RECOVERY + 2)
        await self.outlast(others)
        await asyncio.sleep(2)

    async def cut_link(self, host) -> None:
        other, *rest = self.others(host, "cut_link")
        self.world.cut(host, other)
        await asyncio.sleep(1)
        await asyncio.gather(*(self.recovers([one], RECOVERY - 1) for one in self.hosts if rest))
        await asyncio.sleep(self.rng.random() * RECOVERY)
        self.world.heal()

    async def fail_flushes(self, host) -> None:
        """Later saves must be on the disks, although their flushes would succeed on a file that has lost pages."""
        self.others(host, "fail_flushes, then power off all, of")
        failing = [host, *self.rng.sample(self.hosts, self.rng.randrange(len(self.hosts)))]
        for one in failing:
            one.disk.flush_fails = True
        await asyncio.sleep(self.rng.random() * 3)
        for one in failing:
            one.disk.flush_fails = False
        await self.settle()
        await asyncio.gather(*(self.bounce(one, False, 1) for one in self.hosts))

    async def fill_disk(self, host) -> None:
        others = self.others(host, "fill_disk")
        host.disk.full = True
        await (self.recovers(self.hosts, 3) if len(others) > 1 else asyncio.sleep(RECOVERY))
        host.disk.full = False

    async def hang_disk(self, host) -> None:
        others = self.others(host, "hang_disk")
        host.hang_disk(RECOVERY + 2)
        await (self.recovers(self.hosts, 3) if len(others) > 1 else asyncio.sleep(0))
        await asyncio.sleep(RECOVERY + 2)
        if host.disk.hang.blocked_by:
            self.problems.append(f"the event loop of {host.name} has waited for {host.disk.hang.blocked_by}")

    async def fail_machine(self, host, seconds: float = 0.0) -> None:
        self.others(host, f"fail_machine for {seconds:.0f} s of")
        failed = self.neighbours(host)
        for one in failed:
            one.power_off()
        await (self.recovers(self.live()) if 2 * len(failed) < len(self.hosts) else asyncio.sleep(RECOVERY))
        self.quiet_until = self.world.now + seconds - LEASE  # calls would only cost time
        await asyncio.sleep(seconds)
        for one in failed:
            await self.start(one)

    async def outage(self, host) -> None:
        await self.fail_machine(host, OUTAGE)

    def neighbours(self, host):
        return [one for one in self.hosts if machine_of(one) == machine_of(host)]

    SINGLE = (
        *(kill, power_off, restart, replace_all, replace_contact, cut_off, block, cut_link, fill_disk, fail_machine)
        * 2,
        *(hang_disk,) * 2,
        outage,
        fail_flushes,
    )

    # --- several at once ----------------------------------------------------------------------------------------------

    async def idle(self) -> None:
        """One host sleeps through the hour in which the others forget the deleted keys."""
        host = self.rng.choice(self.hosts)
        self.others(host, "an idle hour without")
        host.power_off()
        self.quiet_until = self.world.now + HOUR
        if len(self.hosts) > 2:
            await self.delete(DELETED_IN_IDLE)
        await asyncio.sleep(HOUR)
        self.set_clocks()
        await self.start(host)
        await self.settle()

    def may_shrink_to_one(self, faults: list[str]) -> bool:
        """Whether one voter may be left. A damaged copy would then be the majority."""
        return "stop_all" in faults or len(self.hosts) - 2 * faults.count("stop") < 3

    async def flip_bits(self, pause_s: float) -> None:
        """Damage rows on two disks, but at most one copy of each key. No disk is wiped after this."""
        for host in self.rng.sample(self.hosts, 2):
            await asyncio.sleep(self.rng.random() ** 2 * pause_s)
            if FILE in host.disk.open and not file_of(host).native.in_transaction():
                self.others(host, "flip_bits of")
                for key in stored_keys(host):
                    if key not in self.flipped and self.rng.random() < 0.5:
                        self.flipped.add(key)
                        flip_value(file_of(host), key, self.rng)

    async def overlapping(self, fault: str) -> None:
        self.is_overlapping = True
        rng, world = self.rng, self.world
        await asyncio.sleep(rng.random() ** 2 * 8)
        host, seconds = rng.choice(self.hosts), rng.random() ** 2 * 2.5 * LEASE
        others = self.others(host, f"{fault} for {seconds:.1f} s of")
        match fault:
            case "kill" | "power_off" | "stop":
                await (host.stop() if fault == "stop" else asyncio.sleep(0, getattr(host, fault)()))
                await asyncio.sleep(seconds)
                await self.start(host)
            case "stop_all" | "power_off_all":
                await asyncio.gather(*(self.bounce(one, fault == "stop_all", seconds) for one in self.hosts))
            case "power_off_machine":
                await asyncio.gather(*(self.bounce(one, False, seconds) for one in self.neighbours(host)))
            case "partition" | "one_way":
                some = rng.sample(self.hosts, rng.randint(1, len(self.hosts) - 1))
                world.partition(some, [one for one in self.hosts if one not in some], one_way=fault == "one_way")
                await asyncio.sleep(seconds)
                world.heal()
            case "cut_link":
                world.cut(host, rng.choice(others))
                await asyncio.sleep(seconds)
                world.heal()
            case "block" | "freeze" | "hang_disk":
                getattr(host, fault)(seconds)
                await asyncio.sleep(seconds)
            case "full" | "unreadable" | "flush_fails" | "delay":
                setattr(host.disk, fault, rng.random() if fault == "delay" else True)
                await asyncio.sleep(seconds)
                setattr(host.disk, fault, 0.0 if fault == "delay" else False)
            case "jump_clock":
                host.jump_clock(rng.uniform(-25, 25))
            case "join":
                self.hosts.append(new := world.host(f"new-{len(world.hosts)}"))
                await self.start(new)

    OVERLAPPING = (
        *(
            "kill",
            "kill",
            "power_off",
            "stop",
            "stop",
            "stop_all",
            "power_off_all",
            "power_off_machine",
            "join",
            "join",
            "flush_fails",
            "flush_fails",
        ),
        *("partition", "one_way", "cut_link", "block", "freeze", "full", "unreadable", "delay", "jump_clock"),
        "hang_disk",
    )

    async def bounce(self, host, is_graceful: bool, seconds: float) -> None:
        if is_graceful:
            await asyncio.sleep(self.rng.random() * 0.3)
            await host.stop()
        else:
            host.power_off()
        await asyncio.sleep(self.rng.random() * seconds)
        await self.start(host)


def problems(seed: int) -> list[str]:
    world = World(seed, network=Network(latency_ms=(1, 20), jitter_ms=2, loss=0.005), clocks=Clocks(drift_ppm=10_000))
    return world.play(lambda world: Histories(world).play(), limit=3 * HOUR)
