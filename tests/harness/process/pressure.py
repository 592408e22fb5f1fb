"""Random programs under backpressure, with an oracle for each promise.

A program is a few jobs on three simulated nodes, with slow links, a pause or a stop. A fourth node only watches.
``pressure_cli.py`` shrinks failing programs, and compares two versions of the library.
"""

import asyncio
from collections import Counter, defaultdict
from contextlib import suppress
from contextvars import Context
from itertools import permutations

from barrel_p2p import (
    BarrelError,
    CallTimeout,
    GenServer,
    NodeDown,
    batched,
    cast_method,
    entity,
    method,
    receive,
    self_pid,
    send,
    send_after,
    spawn,
    spawn_monitor,
    via,
)
from barrel_p2p.testing.world import World
from harness.process.pressure_programs import AMPLE_S, MB, ONE_WAY

#: No program may break these.
PROMISES = {
    "intact": "Each value arrives equal, and each message arrives once.",
    "order": "Signals between two processes keep their order.",
    "ends": "A program without a cyclic wait ends, and a call with ample time gets its reply.",
    "connection": "No connection is cut if the program awaits where it can.",
    "stall": "A call to a peer that reads nothing ends within twice its timeout.",
    "stop": "An orderly stop loses no reply that a method has returned.",
    "memory": "A queue stays below send_hard_limit, and replies add at most twice as much.",
}
#: These have exceptions, which docs/concepts/backpressure.md names.
AIMS = {
    "timeout": "A call ends within its timeout.",
    "bystander": "A slow node delays no call between two other nodes.",
    "neighbour": "A short call doesn't wait for large calls or replies of other servers.",
}
SLACK_S = 0.5
WATCHER = 3
BUFFERED = 2 * 5.3 * MB  # The simulator's window and send_high_water, in both directions.


def store_class(run):
    """The server of all jobs. It reports what it sees to ``run``."""

    class Store(GenServer):
        async def init(self, key=None):
            if run.program.ticks:
                send_after(0.25, self_pid(), "tick")

        async def handle_info(self, message):
            if message == "tick":
                await self.init()
            else:
                await run.put(*message)

        @method
        async def ping(self): ...

        @method
        async def put(self, job, number, data):
            await run.put(job, number, data)

        @method
        async def get(self, job, number):
            return await run.get(job, number)

        @method(concurrent=True)
        async def get_later(self, job, number):
            run.begun[job].append(number)
            await asyncio.sleep(0.01)
            return run.returning(job, number)

        @method(max_concurrency=8)
        async def get_batched(self, job, number):
            run.begun[job].append(number)
            return await self._values((job, number))

        @batched(8, wait=0.01)
        async def _values(self, items):
            return [run.returning(*item) for item in items]

        @method(concurrent=True)
        async def stream(self, job, numbers):
            for number in numbers:
                yield run.value(job, number)

        @method(concurrent=True)
        async def forward(self, job, number, to):
            """A gateway. It uploads to a server that calls nobody, so there is no cycle."""
            with suppress(BarrelError):
                await Store.at(to, timeout=AMPLE_S).put(job, number, run.value(job, number))

        @method
        async def push(self, job, number, to):
            send(to, (job, number, run.value(job, number)))

    return Store


class Run:
    """One run of a program.

    Attributes:
        faults: The first breach of each promise or aim.
        errors: How many errors each job has had.
    """

    def __init__(self, program):
        self.program = program
        self.faults = {}
        self.errors = Counter()
        self.begun = defaultdict(list)
        self.returned = set()
        self.pids = {}
        self.store = store_class(self)

    def fail(self, promise, text):
        self.faults.setdefault(promise, text)

    # --- what the servers do ------------------------------------------------------------------------------------------

    def value(self, index, number):
        job = self.program.jobs[index]
        is_short = job.mixed and number % 3 == 2
        return bytes([(index * 61 + number) % 256]) * (10 if is_short else job.size)

    def arrived(self, index, number, data):
        if data != self.value(index, number):
            self.fail("intact", f"job {index} got a wrong value {number}")

    def returning(self, index, number):
        self.returned.add((index, number))
        return self.value(index, number)

    async def put(self, index, number, data):
        self.begun[index].append(number)
        self.arrived(index, number, data)
        self.returned.add((index, number))

    async def get(self, index, number):
        self.begun[index].append(number)
        return self.returning(index, number)

    async def ping(self): ...

    async def serve(self, number):
        node = self.hosts[number].node
        node.entities.register(f"kind{number}", self.store)
        for function in (self.put, self.get, self.ping):
            node.export(function, module="store")
        for role in ("busy", "idle"):
            self.pids[f"{role}{number}"] = await self.store.start(name=f"{role}{number}")
            for way in ("pool", "registry"):
                await self.store.start(name=self.address(number, role, way))

    async def listen(self, number):
        self.hosts[number].node.pubsub.subscribe(f"to{number}")
        while True:
            await self.put(*await receive())

    # --- what the jobs do ---------------------------------------------------------------------------------------------

    def address(self, node, role, way):
        label = f"{role}{node}"
        if way == "name":
            return (label, self.hosts[node].name)
        if way in ("pid", "rpc"):
            return self.pids[label]
        if way == "entity":
            return entity(f"kind{node}", role)
        return via(way, way + label)

    async def request(self, source, target, role, way, name, arguments, timeout):
        node = self.hosts[source].node
        if way == "rpc":
            return await node.rpc(self.hosts[target].name, "store", name, arguments, timeout=timeout)
        store = self.store.at(self.address(target, role, way), node, timeout=timeout)
        return await getattr(store, name)(*arguments)

    async def call(self, index, job, number):
        arguments = [index, number]
        if job.verb == "put":
            arguments.append(self.value(index, number))
        elif job.verb == "forward":
            arguments.append(self.pids[f"idle{3 - job.source - job.target}"])
        start = self.now()
        try:
            reply = await self.request(job.source, job.target, "busy", job.way, job.verb, arguments, job.timeout)
            if job.verb.startswith("get"):
                self.arrived(index, number, reply)
        except BarrelError as error:
            self.judge_error(index, job, number, error)
        self.judge_duration(index, job, start, self.now())

    async def read(self, index, job, numbers):
        node = self.hosts[job.source].node
        store = self.store.at(self.address(job.target, "busy", job.way), node, timeout=job.timeout)
        left = list(numbers)
        try:
            async for item in store.stream(index, left.copy()):
                self.arrived(index, left.pop(0), item)
            if left:
                self.fail("intact", f"job {index}: a stream has ended early")
        except BarrelError as error:
            self.judge_error(index, job, -1, error)

    async def send_one_way(self, index, job):
        address = self.address(job.target, "busy", job.way)
        store = self.store.at(address, timeout=AMPLE_S)
        for number in range(job.count):
            arguments = (index, number, self.value(index, number))
            if job.verb == "cast_and_call" and number % 3 == 2:
                await store.put(*arguments)
            elif job.verb.startswith("cast"):
                cast_method(store.put, *arguments)
            elif job.verb == "send":
                send(address, arguments)
            elif job.verb == "push":
                cast_method(store.push, index, number, self.pids[f"idle{job.source}"])
            else:
                await self.hosts[job.source].node.pubsub.publish(f"to{job.target}", arguments)
            with suppress(TimeoutError):
                await receive(timeout=0.001)  # A block waits only at the awaits of the library.

    async def work(self, index, job):
        def task(work):
            return asyncio.create_task(work, context=Context() if job.caller == "none" else None)

        await asyncio.sleep(job.start)
        tasks = [task(self.probe(index, job))] if job.probe else []
        if job.verb in ONE_WAY:
            await self.send_one_way(index, job)
        elif job.verb == "stream":
            parts = 3 if job.at_once else 1
            tasks += [task(self.read(index, job, range(first, job.count, parts))) for first in range(parts)]
        elif job.at_once:
            tasks += [task(self.call(index, job, number)) for number in range(job.count)]
        else:
            for number in range(job.count):
                calling = self.call(index, job, number)
                await (task(calling) if job.caller == "none" else calling)
        await asyncio.gather(*tasks)

    async def begin(self, index, job):
        if job.caller != "spawned":
            await self.work(index, job)
            return
        spawn_monitor(self.work, index, job)
        *_, reason = await receive()
        assert reason == "normal", reason

    # --- the oracles --------------------------------------------------------------------------------------------------

    def now(self):
        return self.world.now - self.zero

    def paused(self, node, began, ended):
        """For how long a node was paused between two times. Nobody is blamed for that, or for a stop."""
        pause, stop = self.program.pause, self.program.stop
        if stop is not None and stop.node == node and ended >= stop.start:
            return AMPLE_S
        if pause is None or pause.node != node:
            return 0
        return max(0, min(ended, pause.start + pause.seconds) - max(began, pause.start))

    def judge_duration(self, index, job, start, end):
        if end - start <= job.timeout + SLACK_S + self.paused(job.source, start, end):
            return
        text = f"job {index}: a call with a timeout of {job.timeout} s took {end - start:.1f} s"
        self.fail("timeout", text)
        if not self.program.stop and self.paused(job.target, start, end) > 2 * job.timeout + 2 * SLACK_S:
            self.fail("stall", text)

    def judge_error(self, index, job, number, error):
        self.errors[index] += 1
        text = f"job {index}, number {number}: {error!r:.150}"
        if self.program.stop:
            if (index, number) in self.returned and job.timeout == AMPLE_S and job.verb != "forward":
                self.fail("stop", text)
        elif isinstance(error, NodeDown):
            self.fail("connection", text)
        elif isinstance(error, CallTimeout):
            if job.timeout == AMPLE_S:
                self.fail("ends", text)
        elif "unsent replies" not in str(error):
            self.fail("ends", text)

    async def probe(self, index, job):
        """Short calls of the job's own process, to an idle server beside its target and to the watching node."""

        async def short(target, aim, allowed_s):
            start = self.now()
            with suppress(BarrelError):
                await self.request(job.source, target, "idle", job.probe, "ping", [], 5)
            end = self.now()
            was_paused = any(self.paused(node, start - 1, end) for node in (job.source, target))
            if end - start > allowed_s and not was_paused:
                self.fail(aim, f"job {index}: a short call by {job.probe} to node {target} took {end - start:.1f} s")

        await asyncio.sleep(0.3)
        beside = short(job.target, "neighbour", SLACK_S + BUFFERED / self.program.rate)
        await asyncio.gather(beside, short(WATCHER, "bystander", SLACK_S))

    async def watch(self, target, way):
        """The fourth node calls a busy server. One that sends to a slow node may wait as a whole, as in Erlang."""
        if any(job.verb == "push" and job.target == target for job in self.program.jobs):
            return
        for _ in range(6):
            await asyncio.sleep(0.6)
            start = self.now()
            with suppress(BarrelError):
                await self.request(WATCHER, target, "busy", way, "ping", [], 20)
            took = self.now() - start
            if took > SLACK_S and not self.paused(target, start - 1, self.now()):
                self.fail("bystander", f"a call of the watcher to node {target} by {way} took {took:.1f} s")

    async def gauge(self):
        has_replies = any(job.verb.startswith(("get", "stream")) for job in self.program.jobs)
        limit = self.program.hard_limit * (3 if has_replies else 1)
        sent = Counter()
        while True:
            await asyncio.sleep(0.1)
            for host in self.hosts[:WATCHER]:
                peers = host.node.statistics().peers if host.running else {}
                for peer, now in peers.items():
                    if now.queued_bytes > limit:
                        self.fail("memory", f"{now.queued_bytes} bytes wait on {host.name}")
                    if now.sent_bytes < sent[host, peer] and not self.program.stop:
                        self.fail("connection", f"{host.name} has a new connection to {peer}")
                    sent[host, peer] = now.sent_bytes

    async def judge_ends(self, work):
        _, unfinished = await asyncio.wait(work, timeout=20 if self.program.stop else 2 * AMPLE_S)
        for index, each in enumerate(work):
            if each in unfinished or each.exception() is not None:
                self.errors[index] += 1
                if not self.program.stop:  # After a stop, the calls of entities wait for a new host.
                    self.fail("ends", f"job {index}: {'it hangs' if each in unfinished else repr(each.exception())}")

    async def judge_messages(self):
        jobs = dict(enumerate(self.program.jobs))
        sent = {index: job.count for index, job in jobs.items() if job.verb in ONE_WAY and not self.program.stop}
        for _ in range(100):
            if all(len(self.begun[index]) >= count for index, count in sent.items()):
                break
            await asyncio.sleep(1)
        for index, job in jobs.items():
            begun = self.begun[index]
            if len(set(begun)) < len(begun) or len(begun) < sent.get(index, 0):
                self.errors[index] += 1
                self.fail("intact", f"job {index}: {len(begun)} of {job.count} have arrived")
            is_ordered = job.verb == "topic" or (job.way not in ("pool", "rpc") and job.verb != "forward")
            if is_ordered and begun != sorted(begun):
                self.fail("order", f"job {index}: {begun}"[:150])

    # --- the whole run ------------------------------------------------------------------------------------------------

    async def prepare(self, world):
        self.world = world
        self.hosts = await world.cluster(WATCHER + 1, send_hard_limit=self.program.hard_limit)
        for number, host in enumerate(self.hosts):
            await host.run(self.serve, number)
            await host.run(spawn, self.listen, number)
        await asyncio.sleep(10)
        for job in self.program.jobs:  # The first call of an entity starts it.
            for target, role in [(job.target, "busy"), (job.target, "idle"), (WATCHER, "idle")]:
                await self.hosts[job.source].run(self.request, job.source, target, role, "entity", "ping", [], 30)
        for source, target in permutations(self.hosts[:WATCHER], 2):
            world.link(source, target).bandwidth = self.program.rate
        self.zero = world.now

    async def story(self, world):
        await self.prepare(world)
        program, hosts = self.program, self.hosts
        gauge = asyncio.create_task(self.gauge())
        work = [hosts[job.source].run(self.begin, index, job) for index, job in enumerate(program.jobs)]
        watched = sorted({(job.target, job.way) for job in program.jobs})
        work += [hosts[WATCHER].run(self.watch, target, way) for target, way in watched]
        if program.pause:
            await asyncio.sleep(program.pause.start)
            getattr(hosts[program.pause.node], program.pause.kind)(program.pause.seconds)
        if program.stop:
            await asyncio.sleep(program.stop.start)
            await hosts[program.stop.node].stop()
        await self.judge_ends(work)
        await self.judge_messages()
        gauge.cancel()


def run(program):
    result = Run(program)
    try:
        World().play(result.story)
    except BarrelError as error:
        result.fail("ends", f"{error!r:.200}")
    return result
