"""What entities, their calls, casts and timers go through when a host joins or stops."""

import asyncio
from collections import Counter

import pytest

from barrel_p2p import (
    NOREPLY,
    CallError,
    ConfigError,
    GenServer,
    NodeDown,
    call,
    cancel_timer,
    cast,
    entity,
    receive,
    self_pid,
    send,
    send_after,
)
from barrel_p2p.errors import StaleEpoch
from harness.logs import logged
from harness.stories import story

KEYS = range(40)  # so many that each host owns some, whatever its name is


class Worker(GenServer):
    """Keeps its notes by ``handoff`` alone."""

    async def init(self, key, state=None):
        self.notes, self.waiting, self.tasks = state or [], [], []

    async def handle_call(self, request, from_):
        match request:
            case ("work", seconds):
                await asyncio.sleep(seconds)
                self.notes.append(seconds)
            case ("later", seconds):
                self.tasks.append(asyncio.create_task(self.answer(from_, seconds)))
                return NOREPLY
            case "until told":
                self.waiting.append(from_)
                return NOREPLY
            case "receive":
                return await receive()
            case "save":
                await self.save(self.notes)
            case ("timer", seconds, message):
                self.timer = send_after(seconds, self_pid(), message)
            case "cancel":
                cancel_timer(self.timer)
        return self.notes

    async def answer(self, from_, seconds):
        await asyncio.sleep(seconds)
        self.reply(from_, "answer")

    async def handle_info(self, message):
        self.notes.append(message)
        while self.waiting:
            self.reply(self.waiting.pop(), message)

    async def handoff(self):
        return self.notes


def app(server=Worker, **options):
    return lambda node: node.entities.register("worker", server, **options)


async def cluster(world, size=3, server=Worker, **options):
    hosts = await world.cluster(size, app(server, **options))
    await world.until(lambda: all(host.node.ready for host in hosts))
    await asyncio.sleep(3)
    return hosts


async def join(world, seed, server=Worker, **options):
    return await world.start("late@10.0.9.9", app(server, **options), contact_nodes=[seed.name])


def keys_of(host):
    return [key for key in KEYS if host.node.entities.owner("worker", key) == host.name]


def ask(host, key, request="notes", timeout=300):
    return host.run(call, entity("worker", key), request, timeout)


def ask_all(host, request="notes", keys=KEYS):
    return asyncio.gather(*(ask(host, key, request) for key in keys))


async def seconds_of(world, work):
    began = world.now
    await work
    return world.now - began


@pytest.mark.slow
@story
async def test_the_steps_of_a_stop_share_one_deadline(world):
    class Slow(Worker):
        async def init(self, key, state=None):
            await asyncio.sleep(1000 if key == "never starts" else 0)
            await super().init(key, state)

        async def handoff(self):
            await asyncio.sleep(1000)

    (host,) = await cluster(world, 1, Slow)
    worker = await join(world, host, Slow)
    await world.until(lambda: worker.node.ready)
    await asyncio.sleep(3)

    async def keep_busy():
        host.node.reminders.every("report", lambda: asyncio.sleep(1000), seconds=1)
        await asyncio.sleep(10)
        while True:  # Each of these messages waits a minute for its entity.
            cast(entity("worker", "never starts"), "hello")
            await asyncio.sleep(1)

    busy = [ask(worker, keys_of(host)[0], ("work", 1000)), host.run(keep_busy)]
    await asyncio.sleep(12)
    assert 90 < await seconds_of(world, host.stop()) <= 115
    assert logged(world, "gives up the hand-over of its entities")
    await asyncio.gather(*busy, return_exceptions=True)


# --- calls ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_stop_waits_for_busy_entities_and_they_hold_up_no_others(world):
    host, other, _ = await cluster(world)
    slow, deferring, *idle = keys_of(host)
    await ask_all(other, ("work", 0))
    answers = asyncio.gather(ask(other, slow, ("work", 40)), ask(other, deferring, ("later", 50)))
    await asyncio.sleep(1)
    stopping = asyncio.create_task(host.stop())
    await asyncio.sleep(1)
    assert sorted(host.node.entities.running("worker")) == [slow, deferring]
    assert idle and await ask_all(other, keys=idle) == [[0]] * len(idle)
    assert await ask(other, deferring, timeout=1) == [0]
    assert await answers == [[0, 40], "answer"]
    assert await seconds_of(world, stopping) < 5
    assert await ask(other, slow) == [0, 40]


@pytest.mark.slow
@story
async def test_a_join_waits_for_calls_and_new_senders_reach_the_old_process(world):
    (host,) = await cluster(world, 1)
    answers = ask_all(host, "until told")
    late = await join(world, host)
    await asyncio.sleep(30)
    assert keys_of(late) and not late.node.entities.running("worker")
    assert await ask_all(late) == [[]] * len(KEYS)
    client = await world.client(contact_nodes=[late.name])
    for key in KEYS:
        await client.run(send, entity("worker", key), "go on")
    assert await answers == ["go on"] * len(KEYS)
    await world.until(lambda: sorted(late.node.entities.running("worker")) == keys_of(late), within=5)
    assert await ask_all(client) == [["go on"]] * len(KEYS)


@pytest.mark.slow
@story
async def test_calls_that_overlap_for_ever_let_an_entity_move_and_none_fails(world):
    host, other, _ = await cluster(world)
    key, answers = keys_of(host)[0], []
    for second in range(40):
        answers.append(ask(other, key, ("later", 8)))
        await asyncio.sleep(1)
        if second == 10:
            stopping = asyncio.create_task(host.stop())
    assert stopping.done()
    assert await asyncio.gather(*answers) == ["answer"] * 40


@pytest.mark.slow
@story
async def test_a_handler_that_receives_gets_only_its_own_messages(world):
    host, other, _ = await cluster(world)
    key = keys_of(host)[0]
    answer = ask(other, key, "receive")
    await asyncio.sleep(1)
    stopping = asyncio.create_task(host.stop())
    await asyncio.sleep(10)
    await other.run(send, entity("worker", key), "mine")
    assert await answer == "mine"
    await stopping


@pytest.mark.slow
@story
async def test_after_the_drain_timeout_calls_are_cut_and_the_state_moves(world):
    host, other, _ = await cluster(world, drain_timeout=20)
    keys = slow, deferring = keys_of(host)[:2]
    await ask_all(other, ("work", 0))
    cut = [ask(other, slow, ("work", 200)), ask(other, deferring, "until told")]
    await asyncio.sleep(1)
    queued = ask(other, slow, ("work", 1))
    assert 20 <= await seconds_of(world, host.stop()) < 25
    assert [type(error) for error in await asyncio.gather(*cut, return_exceptions=True)] == [CallError] * 2
    assert len(logged(world, "after its drain_timeout of 20 s, and is interrupted. Calls that fail: 1")) == 2
    await queued
    assert await ask_all(other, keys=keys) == [[0, 1], [0]]


@pytest.mark.slow
@story
async def test_a_handoff_that_hangs_does_not_keep_its_key_for_ever(world):
    class Stuck(Worker):
        async def handoff(self):
            await asyncio.Event().wait()

    (host,) = await cluster(world, 1, Stuck, drain_timeout=5)
    await ask_all(host)
    late = await join(world, host)
    await asyncio.sleep(5)
    assert await ask_all(late) == [[]] * len(KEYS)
    assert len(logged(world, "is killed")) == len(keys_of(late)) > 0


@pytest.mark.slow
@story
async def test_a_host_without_a_majority_stops_long_before_the_drain_timeout(world):
    host, *_ = await cluster(world, drain_timeout=600)
    await ask_all(host, "save")
    host.unplug()
    saving = ask(host, keys_of(host)[0], "save")
    await asyncio.sleep(0.1)
    assert await seconds_of(world, host.stop()) < 45
    assert isinstance(saving.exception(), Exception)
    assert logged(world, "nothing has made progress")


@story
async def test_an_entity_is_not_idle_while_a_call_is_open(world):
    (host,) = await cluster(world, 1, idle_timeout=2, drain_timeout=1)
    assert await ask(host, 0, ("later", 30)) == "answer"
    with pytest.raises(CallError):
        await ask(host, 1, "until told", timeout=10)
    await world.until(lambda: not host.node.entities.running("worker"), within=5)
    assert not logged(world, "drain_timeout")


@story
async def test_a_wrong_drain_timeout_is_refused(world):
    (host,) = await world.cluster(1)
    for wrong in (0, -1, None, "60", float("inf"), float("nan")):
        with pytest.raises(ConfigError, match="drain_timeout must be seconds above 0"):
            await host.run(app(drain_timeout=wrong), host.node)


@pytest.mark.slow
@story
async def test_calls_to_a_silent_host_end_with_its_lease(world):
    host, other, _ = await cluster(world)
    key = keys_of(host)[0]
    answer = ask(other, key, ("later", 5))
    await asyncio.sleep(1)
    host.power_off()
    assert await seconds_of(world, asyncio.wait([answer])) < 16
    assert isinstance(answer.exception(), NodeDown)


@pytest.mark.slow
@story
async def test_calls_to_a_blocked_host_wait_for_it(world):
    host, other, _ = await cluster(world)
    key = keys_of(host)[0]
    await ask(other, key, "save")
    host.block(30)
    assert await ask(other, key, ("work", 0)) == [0]


# --- timers -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_timers_follow_a_join_a_stop_and_idleness_and_fire_once_in_time(world):
    fired = []

    class Auction(Worker):
        async def handle_info(self, message):
            fired.append((message, round(world.now - began)))

    host, other = await cluster(world, 2, Auction, idle_timeout=30)
    began = world.now
    for seconds in (10, 25, 100, 200):
        await ask_all(host, ("timer", seconds, seconds))
    await ask_all(host, ("timer", 10, "cancelled"))
    await ask_all(host, "cancel")
    await join(world, host, Auction, idle_timeout=30)
    await asyncio.sleep(15)
    await other.stop()
    await asyncio.sleep(140)
    assert not host.node.entities.running("worker")
    await host.stop()
    await asyncio.sleep(100)
    assert Counter(fired) == {(seconds, seconds): len(KEYS) for seconds in (10, 25, 100, 200)}


@pytest.mark.slow
@story
async def test_a_periodic_timer_of_init_does_not_multiply(world):
    class Ticker(Worker):
        async def init(self, key, state=None):
            await super().init(key, state)
            send_after(10, self_pid(), "tick")

        async def handle_info(self, message):
            self.notes.append(message)
            send_after(10, self_pid(), "tick")

    first, second, third = await cluster(world, 3, Ticker)
    await ask_all(third)
    await asyncio.sleep(27)
    busy = ask_all(third, ("work", 5), keys_of(first))  # their ticks wait in the mailbox when they move
    await asyncio.sleep(1)
    await first.stop()
    await busy
    await asyncio.sleep(20)
    await second.stop()
    await asyncio.sleep(53)
    assert [notes.count("tick") for notes in await ask_all(third)] == [10] * len(KEYS)


@pytest.mark.slow
@pytest.mark.parametrize("moves", [False, True])
@story
async def test_successors_of_timers_of_init_end_with_an_idle_entity_and_others_wake_it(world, moves):
    starts = []

    class Cache(Worker):
        async def init(self, key, state=None):
            await super().init(key, state)
            starts.append(key)
            send_after(2, self_pid(), "warm up")

        async def handle_info(self, message):
            self.notes.append(message)
            if message == "warm up":
                send_after(60, self_pid(), "refresh")

    first, second = await cluster(world, 2, Cache, idle_timeout=8)
    await ask_all(second)
    if moves:
        await first.stop()
    await asyncio.sleep(30)
    starts.clear()
    await asyncio.sleep(200)
    assert starts == []
    await ask_all(second, ("timer", 100, "close"))
    await asyncio.sleep(300)
    assert Counter(starts) == dict.fromkeys(KEYS, 2)
    for notes in await ask_all(second):
        assert (notes.count("close"), notes.count("refresh")) == (1, 0)


@pytest.mark.slow
@story
async def test_timers_that_nobody_can_take_are_logged(world):
    class Local(Worker):
        async def handle_cast(self, request):
            send_after(100, self_pid(), object())

    host, other = await cluster(world, 2, Local)
    await other.run(cast, entity("worker", keys_of(host)[0]), "set a timer that is no term")
    await ask_all(other, ("timer", 100, "close"))
    await host.stop()
    assert len(logged(world, "is lost, because it can't move")) == 1
    await other.stop()
    assert logged(world, f"no other host has taken over {len(KEYS)} timers of worker")


# --- casts ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_client_stops_when_its_casts_have_reached_a_slow_starter(world):
    class Slow(Worker):
        async def init(self, key, state=None):
            await asyncio.sleep(20)
            await super().init(key, state)

        handle_cast = Worker.handle_info

    host, *_ = await cluster(world, 2, Slow)
    client = await world.client(contact_nodes=[host.name])
    await client.run(lambda: [cast(entity("worker", key), number) for key in KEYS for number in range(3)])
    await client.stop()
    assert await ask_all(host) == [[0, 1, 2]] * len(KEYS)


@story
async def test_casts_that_no_host_can_take_are_logged_and_delay_no_stop(world):
    (host,) = await world.cluster(1)
    await host.run(lambda: [cast(entity("worker", key), "reading") for key in KEYS])
    assert await seconds_of(world, host.stop()) < 5
    assert len(logged(world, "is lost, because this node stops")) == 10
    assert logged(world, f"{len(KEYS) - 10} more messages")


# --- states and errors ------------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_a_plain_handoff_and_a_state_by_keyword_keep_the_state(world):
    class Plain(Worker):
        async def init(self, key, *, state=None):
            await super().init(key, state)

        def handoff(self):
            return self.notes

    host, other = await cluster(world, 2, Plain)
    await ask_all(other, ("work", 0))
    await host.stop()
    assert await ask_all(other) == [[0]] * len(KEYS)


@story
async def test_a_handoff_keeps_the_state_with_noreply_and_clears_it_with_none(world):
    class Session(Worker):
        async def handoff(self):
            return None if "logged out" in self.notes else NOREPLY

    (host,) = await cluster(world, 1, Session, idle_timeout=1)
    await ask_all(host, ("work", 0))
    await ask_all(host, "save")
    await asyncio.sleep(5)
    assert await ask_all(host) == [[0]] * len(KEYS)
    await ask_all(host, ("timer", 0, "logged out"))
    await asyncio.sleep(5)
    assert await ask_all(host) == [[]] * len(KEYS)


@story
async def test_a_task_of_an_ended_process_cannot_save(world):
    servers = []

    def make():
        servers.append(Worker())
        return servers[-1]

    (host,) = await cluster(world, 1, make, idle_timeout=2)
    for seconds in (0, 1):
        await ask(host, 0, ("work", seconds))
        await world.until(lambda: not host.node.entities.running("worker"))
    with pytest.raises(StaleEpoch, match="its process has ended"):
        await host.run(servers[0].save, ["old"])
    assert await ask(host, 0) == [0, 1]


@pytest.mark.slow
@story
async def test_errors_name_their_cause(world):
    class Broken(Worker):
        async def init(self, key):
            raise ValueError("the database is down")

    (host,) = await cluster(world, 1, Broken)
    with pytest.raises(CallError, match=r"not sent: ValueError: the database is down \(.*test_drain.py:\d+ in init\)"):
        await ask(host, 0)
    stranger = await world.start("stranger@10.0.9.8", contact_nodes=[])
    with pytest.raises(CallError, match="has joined no cluster: give it contact_nodes"):
        await ask(stranger, 0, timeout=1)


@pytest.mark.slow
@pytest.mark.parametrize("are_equal", [False, True])
@story
async def test_each_timer_of_init_wakes_an_idle_entity_once(world, are_equal):
    starts, fired = [], []

    class Poller(Worker):
        async def init(self, key, state=None):
            await super().init(key, state)
            starts.append(key)
            for seconds in (40, 70):
                send_after(seconds, self_pid(), (seconds, 0 if are_equal else len(starts)))

        async def handle_info(self, message):
            fired.append(message[0])
            send_after(message[0], self_pid(), message)

    _, second = await cluster(world, 2, Poller, idle_timeout=8)
    await ask_all(second)
    await asyncio.sleep(200)
    assert Counter(fired) == {40: len(KEYS), 70: len(KEYS)}
    assert Counter(starts) == dict.fromkeys(KEYS, 3)
