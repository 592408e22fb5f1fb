"""Functions of reminders and schedules, on nodes that stop, fail and come back.

``TEST_SEEDS=50`` runs more random stories, and ``TEST_FIRST_SEED=1000`` others.
"""

import asyncio
import logging
import os
from collections import Counter
from datetime import timedelta
from itertools import pairwise

import pytest

from barrel_p2p import Atom, ConfigError, Entity, NotConnected, exit, method, receive, self_pid, spawn
from barrel_p2p.cluster.reminders.kinds import SCHEDULE, parked
from barrel_p2p.cluster.reminders.runner import FINISH_S, Runner
from barrel_p2p.cluster.reminders.runs import MAX_RUNNING
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.testing.world import World
from harness.internals import service_behind, service_of
from harness.logs import logged
from harness.replication.contents import keys_of
from harness.stories import story

FIRST = int(os.environ.get("TEST_FIRST_SEED", "0"))
SEEDS = range(FIRST, FIRST + int(os.environ.get("TEST_SEEDS", "3")))
HOUR = 3600


def stored(host):
    return [key for key in keys_of(service_behind(host.node.reminders).copy._state.map) if not key[0].startswith("$")]


def remind(host, keys, seconds, payload=None):
    return host.run(lambda: asyncio.gather(*(host.node.reminders.remind_after(key, seconds, payload) for key in keys)))


def subscriber(heard):
    def app(node):
        async def listen():
            node.reminders.subscribe()
            while True:
                heard.append((await receive())[1])

        spawn(listen)

    return app


class Ticks(list):
    """The planned times of the finished runs of a schedule. ``app`` is the program of a node."""

    def __init__(self, takes=0.3, **when):
        super().__init__()
        self.takes, self.when, self.node = takes, when or {"seconds": 1}, None

    def app(self, node):
        async def tick(time):
            self.node = node.name
            await asyncio.sleep(self.takes)
            self.append(round(time.timestamp()))

        node.reminders.every("tick", tick, **self.when)

    async def go_on(self, world, runs=3):
        """Wait until the present second and some more have run."""
        now = max(host.node.reminders._context.wall_ms() for host in world.hosts.values() if host.running) // 1000
        await world.until(lambda: self and self[-1] >= now + runs)

    def missed(self):
        return sorted(set(range(min(self), max(self))) - set(self))


# --- schedules --------------------------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("seed", SEEDS)
def test_a_job_of_every_second_misses_no_run_through_kills_and_a_rolling_restart(seed):
    async def play(world):
        ticks = Ticks()
        hosts = await world.cluster(3, ticks.app)
        await ticks.go_on(world)
        for host in world.rng.sample(hosts, 3):
            await asyncio.sleep(world.rng.random())
            await host.restart()
            await ticks.go_on(world, 1)
        assert ticks == list(range(ticks[0], ticks[-1] + 1))  # each one once, and in order

        for fault in world.rng.sample(["kill", "power_off", "wipe"], 3):
            await asyncio.sleep(world.rng.random())
            host = world.hosts[ticks.node]
            host.power_off() if fault == "power_off" else host.kill()
            if fault == "wipe":
                host.disk.wipe()
            await asyncio.sleep(world.rng.choice([0.1, 3, 25]))
            await host.start()
            await ticks.go_on(world)
        for host in hosts:
            host.kill()
        await asyncio.sleep(10)
        for host in hosts:
            await host.start()
        await ticks.go_on(world)
        assert not ticks.missed()

    World(seed).play(play)


@pytest.mark.slow
@story
async def test_a_power_failure_of_all_nodes_loses_no_run_of_a_new_schedule(world):
    ticks = Ticks()
    hosts = await world.cluster(3, ticks.app)
    await ticks.go_on(world)
    for host in hosts:
        host.power_off()
    await asyncio.sleep(30)
    for host in hosts:
        await host.start()
    await ticks.go_on(world)
    assert not ticks.missed()


@story
async def test_a_function_can_call_an_entity_while_the_last_node_stops(world):
    steps = []

    class Report(Entity):
        kind = "report"

        async def init(self, key, state=None):
            steps.append("entity")

        @method
        async def write(self):
            await self.save("written")

    async def job():
        steps.append("begun")
        await asyncio.sleep(3)
        await Report.ref("today", timeout=60).write()
        steps.append("done")

    def app(node):
        node.entities.register(Report)
        node.reminders.every("report", job, seconds=10)

    (host,) = await world.cluster(1, app)
    await world.until(lambda: steps)
    await host.stop()
    assert steps == ["begun", "entity", "done"]


@pytest.mark.slow
@story
async def test_a_node_that_begins_a_schedule_anew_hides_no_missed_runs_of_its_cluster(world):
    ticks = Ticks()
    old = await world.start("old", ticks.app)
    await ticks.go_on(world)
    await old.stop()
    await asyncio.sleep(20)
    new = await world.start("new", ticks.app, contact_nodes=[])
    await ticks.go_on(world)
    assert ticks.missed()
    await old.start()
    await old.run(old.node.join, new.name)
    entries = service_behind(new.node.reminders).copy.entries
    await world.until(lambda: sum(each.key[0].startswith(SCHEDULE) for each in entries()) == 1 and not ticks.missed())
    await ticks.go_on(world)
    assert len(ticks) == len(set(ticks)) and not ticks.missed()


@pytest.mark.slow
@story
async def test_a_schedule_goes_on_when_a_clock_that_was_far_ahead_is_corrected(world):
    ticks = Ticks(seconds=600)
    host = await world.start("alone", ticks.app)
    await asyncio.sleep(10)
    host.jump_clock(30 * HOUR)
    await asyncio.sleep(70)
    host.jump_clock(-30 * HOUR)
    await host.restart()
    ticks.clear()
    await world.until(lambda: ticks, within=700)


@story
async def test_a_long_run_is_not_repeated_by_nodes_that_join(world):
    ticks = Ticks(takes=40, seconds=HOUR)
    first = await world.start("first")
    await asyncio.sleep(10)
    await first.run(ticks.app, first.node)
    await asyncio.sleep(10)
    first.jump_clock(HOUR - first.node.reminders._context.wall_ms() / 1000 % HOUR - 1)
    await world.until(lambda: ticks.node)
    offset = first.node.reminders._context.wall_ms() / 1000
    for number in range(20):
        host = await world.start(f"later{number}", contact_nodes=[first.name])
        host.jump_clock(offset - host.node.reminders._context.wall_ms() / 1000)
        await host.run(ticks.app, host.node)
        await asyncio.sleep(1)
        if service_behind(first.node.reminders).runner.schedules()[0].node != first.name:
            break
    assert not ticks and number < 19
    await asyncio.sleep(2)
    services = service_of(first.node, RegistryService)
    assert [name for name in services.names() if "claim" in name]
    assert first.node.registry.list() == host.node.registry.list() == []
    await asyncio.sleep(90)
    assert len(ticks) == 1 and ticks.node == first.name
    assert not [name for name in services.names() if "claim" in name]


@story
async def test_after_an_outage_a_daily_job_runs_once_and_the_others_are_logged(world):
    ticks = Ticks(cron="0 3 * * *", timezone="Asia/Tokyo")
    host = await world.start("alone", ticks.app)
    await asyncio.sleep(10)
    [before] = service_behind(host.node.reminders).runner.schedules()
    assert (before.name, before.when, before.node) == ("tick", "0 3 * * * (Asia/Tokyo)", host.name)
    assert (before.next_run.hour, before.next_run.minute) == (18, 0)
    wait = before.next_run.timestamp() - host.node.reminders._context.wall_ms() / 1000
    await host.stop()
    host.jump_clock(wait + 50 * HOUR)
    await host.start()
    await asyncio.sleep(60)
    assert ticks == [before.next_run.timestamp() + 48 * HOUR]
    assert len(logged(world, "skips its runs", logging.WARNING)) == 1
    assert service_behind(host.node.reminders).runner.schedules()[0].next_run.timestamp() == ticks[0] + 24 * HOUR


@pytest.mark.parametrize(("seconds", "outage_s", "warnings"), [(5, 20, 0), (5, 200, 1), (HOUR, HOUR, 0)])
@story
async def test_many_runs_in_a_row_are_logged_once_for_each_outage(world, seconds, outage_s, warnings):
    ticks = Ticks(seconds=seconds)
    host = await world.start("alone", ticks.app)
    await asyncio.sleep(10)
    for outages in 1, 2:
        before = len(ticks)
        await host.stop()
        host.jump_clock(outage_s)
        await host.start()
        await asyncio.sleep(30)
        assert len(ticks) - before >= outage_s // seconds
        assert len(logged(world, "makes up each run", logging.WARNING)) == outages * warnings


@pytest.mark.parametrize(("outage_s", "extra_calls"), [(40, 4), (200, 1), (30 * HOUR, 1)])
@story
async def test_one_call_without_the_time_stands_for_all_runs_that_are_over_a_minute_late(world, outage_s, extra_calls):
    calls = []
    host = await world.start("alone", lambda node: node.reminders.every("mail", lambda: calls.append(1), seconds=10))
    await asyncio.sleep(20)
    await world.until(lambda: 1000 < host.wall_ms() % 10_000 < 2000)
    await host.stop()
    host.jump_clock(outage_s)
    calls.clear()
    await host.start()
    await asyncio.sleep(7)
    assert len(calls) == extra_calls
    await asyncio.sleep(30)
    assert len(calls) == extra_calls + 3
    assert len(logged(world, "one call stands for", logging.WARNING)) == (outage_s > 60)
    assert not logged(world, "makes up each run") + logged(world, "skips its runs")


@pytest.mark.slow
@pytest.mark.parametrize("is_alone", [True, False])
@story
async def test_a_node_that_restarts_alone_says_for_whom_its_schedule_waits(world, is_alone):
    ticks = Ticks()
    first = await world.start("first", ticks.app)
    second = await world.start("second", ticks.app, contact_nodes=[first.name])
    await ticks.go_on(world)
    await second.stop()
    await first.stop()
    await first.start()
    if not is_alone:
        await second.start()
    await ticks.go_on(world)
    assert len(logged(world, f"wait for {second.name}, which may have run them", logging.WARNING)) == is_alone
    assert not ticks.missed()


@story
async def test_a_failed_run_is_repeated_before_the_later_ones(world):
    tried = []

    async def flaky(time):
        tried.append(round(time.timestamp()))
        if len(tried) in (2, 3):
            raise OSError("the database is away")

    await world.start("alone", lambda node: node.reminders.every("flaky", flaky, seconds=1))
    await world.until(lambda: len(tried) >= 6)
    assert [time - tried[0] for time in tried[:6]] == [0, 1, 1, 1, 2, 3]


@story
async def test_a_run_that_hangs_is_logged_until_it_ends(world):
    ticks = Ticks(takes=25)
    await world.start("alone", ticks.app)
    await world.until(lambda: ticks.node)
    ticks.takes = 0.3
    await asyncio.sleep(45)
    warnings = logged(world, "of the schedule 'tick' has taken", logging.WARNING)
    assert len(warnings) == 2 and not ticks.missed()


@story
async def test_a_long_run_within_its_period_is_not_logged(world):
    ticks = Ticks(takes=25, seconds=30)
    await world.start("alone", ticks.app)
    await world.until(lambda: ticks)
    assert not logged(world, "has taken", logging.WARNING)


# --- changed schedules ------------------------------------------------------------------------------------------------

DAY = 24 * HOUR


async def stopped_at_midnight(world):
    """Return a host that has stopped, and the time of its clock in seconds."""
    host = await world.start("alone")
    await host.stop()
    midnight = (host.wall_ms() // 1000 // DAY + 1) * DAY
    host.jump_clock(midnight - host.wall_ms() / 1000)
    return host, midnight


async def run_at(host, time, ticks):
    """Start a host at a time of its clock, and stop it ten seconds later."""
    host.jump_clock(time - host.wall_ms() / 1000)
    await host.start(ticks.app)
    await asyncio.sleep(10)
    await host.stop()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("old", "new", "changed", "expected"),
    [
        ({"seconds": DAY}, {"seconds": 60}, 12 * HOUR + 30, []),
        ({"seconds": DAY}, {"seconds": 3}, 12 * HOUR + 0.5, [12 * HOUR + 3, 12 * HOUR + 6, 12 * HOUR + 9]),
        ({"cron": "0 0 * * *"}, {"cron": "0 4 * * *"}, 12 * HOUR, []),
        ({"cron": "@daily"}, {"cron": "@daily", "timezone": "Asia/Tokyo"}, 20 * HOUR, []),
        ({"seconds": 70}, {"seconds": 110}, HOUR + 0.5, []),
        ({"seconds": DAY}, {"seconds": 60}, DAY + 1830, [DAY]),  # both have the run that the outage has missed
        ({"seconds": 60}, {"cron": "* * * * *"}, 200, [60, 120, 180]),  # the same times are no change
    ],
)
def test_a_changed_schedule_counts_from_the_change(old, new, changed, expected):
    async def play(world):
        host, midnight = await stopped_at_midnight(world)
        ticks = Ticks(takes=0, **new)
        await run_at(host, midnight + 1, Ticks(**old))
        await run_at(host, midnight + changed, ticks)
        assert [time - midnight for time in ticks] == expected

    World(FIRST).play(play)


@pytest.mark.slow
@story
async def test_the_first_run_after_a_change_is_made_up(world):
    host, midnight = await stopped_at_midnight(world)
    ticks = Ticks(seconds=HOUR)
    await run_at(host, midnight + 1, Ticks(seconds=DAY))
    await run_at(host, midnight + 5.5 * HOUR, ticks)
    await run_at(host, midnight + 6.5 * HOUR, ticks)
    assert ticks == [midnight + 6 * HOUR]


@pytest.mark.parametrize(
    ("next_run", "written", "expected"),
    [(60, 1, [60, 120, 180]), (60, 130.5, [60, 120, 180]), (DAY, 1, [])],
    ids=["unchanged", "unchanged and late", "changed"],
)
def test_a_schedule_that_0_2_0_has_stored_goes_on(next_run, written, expected):
    async def play(world):
        host, midnight = await stopped_at_midnight(world)
        host.jump_clock(written)
        await host.start()
        at_ms = parked((midnight + next_run) * 1000, host.wall_ms())
        await host.run(service_behind(host.node.reminders).copy.put, (SCHEDULE + "tick", 1000), at_ms, midnight * 1000)
        await host.stop()
        ticks = Ticks(seconds=60)
        await run_at(host, midnight + 200, ticks)
        assert [time - midnight for time in ticks] == expected

    World(FIRST).play(play)


@pytest.mark.slow
@story
async def test_nodes_that_disagree_on_a_schedule_take_turns_without_a_burst(world):
    daily, often = Ticks(seconds=DAY), Ticks(takes=0, seconds=2)
    hosts = await world.cluster(2, daily.app)
    await asyncio.sleep(7)
    runner = service_behind(hosts[0].node.reminders).runner
    owner = world.hosts[runner.schedules()[0].node]
    [other] = [host for host in hosts if host is not owner]
    await other.stop()
    await other.start(often.app)
    for _ in range(2):
        await asyncio.sleep(20)
        often.clear()
        left = owner.wall_ms() / 1000
        await owner.stop()
        await world.until(lambda: len(often) >= 5)
        assert left - 2 <= often[0] <= left + 2 and often == list(range(often[0], often[-1] + 1, 2))
        await owner.start()
    await asyncio.sleep(10)
    writes = [entry.stamp for entry in service_behind(other.node.reminders).copy.entries()]
    await asyncio.sleep(10)
    assert writes == [entry.stamp for entry in service_behind(other.node.reminders).copy.entries()]
    assert not daily


# --- functions of kinds -----------------------------------------------------------------------------------------------


@pytest.mark.slow
@story
async def test_services_get_only_their_own_reminders(world):
    got, heard = Counter(), []
    mail, billing, web = await world.cluster(3, subscriber(heard))

    def handle(host, kind):
        async def function(key, payload):
            got[host.name, key, payload] += 1

        return host.run(host.node.reminders.handle, kind, function)

    keys = {mail: [("mail", n) for n in range(10)], billing: [(Atom("bill"), n) for n in range(10)]}
    await remind(web, [*keys[mail][:5], ("mail", "cancelled")], 20, "payload")  # before anybody knows the kind
    await handle(mail, "mail")
    await handle(billing, "bill")
    await asyncio.sleep(10)
    await web.run(web.node.reminders.cancel, ("mail", "cancelled"))
    await billing.stop()
    await remind(web, [*keys[mail][5:], *keys[billing], ("other", 1)], 0, "payload")
    await asyncio.sleep(20)
    await billing.start()
    await handle(billing, "bill")
    await world.until(lambda: not any(map(stored, (mail, billing, web))))
    assert got == Counter((host.name, key, "payload") for host in keys for key in keys[host])
    assert heard == [("other", 1)]


@pytest.mark.slow
def test_a_node_that_knows_no_functions_swallows_none_of_their_reminders(monkeypatch):
    """Such a node treats all entries alike, as those of the last release and of the Erlang library do."""
    knows = Runner.is_for_function
    monkeypatch.setattr(Runner, "is_for_function", lambda self, key: bool(self._work) and knows(self, key))

    async def play(world):
        got, heard, ticks = [], [], Ticks()
        new, old = await world.cluster(2, subscriber(heard))
        await new.run(new.node.reminders.handle, "mail", lambda key, _: got.append(key))
        await new.run(ticks.app, new.node)
        await asyncio.sleep(10)
        keys = [("mail", n) for n in range(20)]
        await remind(new, keys[:10], 0)
        await remind(old, [*keys[10:], ("mail", "cancelled at once"), ("mail", "cancelled later")], 10)
        await old.run(old.node.reminders.cancel, ("mail", "cancelled at once"))
        await asyncio.sleep(5)
        await old.run(old.node.reminders.cancel, ("mail", "cancelled later"))
        await asyncio.sleep(20)
        assert Counter(got) == Counter(keys) and not heard and not ticks.missed()

    World(FIRST).play(play)


@story
async def test_failures_are_logged_and_retried_with_backoff(world):
    times = []

    async def function(key, payload):
        times.append(world.now)
        assert payload == [1]
        payload.clear()
        match len(times):
            case 1:
                raise ValueError("no such customer")
            case 2:
                raise SystemExit(1)
            case 3:
                exit(self_pid(), "kill")
                await asyncio.sleep(1)
            case 4:
                raise asyncio.CancelledError

    host = await world.start("alone", lambda node: node.reminders.handle("mail", function))
    await remind(host, [("mail", 1)], 0, [1])
    await world.until(lambda: not stored(host))
    assert [round(later - earlier) for earlier, later in pairwise(times)] == [1, 2, 4, 8]
    assert len(logged(world, "the reminder ('mail', 1)", logging.ERROR)) == 4


@pytest.mark.parametrize(("end", "takes", "begun"), [("kill", 10, 2), ("stop", 10, 1), ("stop", FINISH_S + 10, 2)])
def test_a_reminder_stays_until_its_function_has_returned(end, takes, begun):
    async def play(world):
        began, done = [], []

        def app(node):
            async def function(key, payload):
                began.append(node.name)
                await asyncio.sleep(takes)
                done.append(node.name)

            node.reminders.handle("mail", function)

        hosts = await world.cluster(2, app)
        await remind(hosts[0], [("mail", 1)], 0)
        await world.until(lambda: began)
        busy = world.hosts[began[0]]
        busy.kill() if end == "kill" else await busy.stop()
        await world.until(lambda: not any(stored(host) for host in hosts if host.running))
        assert len(began) == begun and done == began[-1:]

    World(FIRST).play(play)


@pytest.mark.slow
@story
async def test_a_function_can_set_its_own_key_again_and_slow_ones_are_bounded(world):
    got, slow = [], []

    def app(node):
        async def count(key, number):
            if number < 3:
                await node.reminders.remind_after(key, 0, number + 1)
            await asyncio.sleep(0.5)
            got.append(number)

        async def hang(key, payload):
            slow.append(key)
            await asyncio.sleep(15)

        node.reminders.handle("count", count)
        node.reminders.handle("slow", hang)

    host = await world.start("alone", app)
    await remind(host, [("slow", n) for n in range(MAX_RUNNING + 5)], 0)
    await remind(host, [("count",)], 0, 0)
    await world.until(lambda: len(got) == 4)
    assert got == [0, 1, 2, 3] and len(slow) == MAX_RUNNING
    await world.until(lambda: not stored(host))
    assert len(slow) == MAX_RUNNING + 5


@story
async def test_mistakes_are_refused_at_once(world):
    reminders = (await world.start("alone")).node.reminders
    reminders.every("twice", lambda: None, seconds=5)
    reminders.handle("twice", print)
    for mistake, text in [
        (lambda: reminders.every("twice", lambda: None, seconds=5), "already"),
        (lambda: reminders.handle("twice", print), "already"),
        (lambda: reminders.handle(("mail",), print), "is a text"),
        (lambda: reminders.handle("mail", lambda key: None), "a key and a payload"),
        (lambda: reminders.every("", print, seconds=1), "is a text"),
        (lambda: reminders.every("job", None, seconds=1), "no function"),
        (lambda: reminders.every("job", lambda: (yield), seconds=1), "generator"),
        (lambda: reminders.every("job", lambda a, b: None, seconds=1), "time of the run"),
    ]:
        with pytest.raises(ConfigError, match=text):
            mistake()


@story
async def test_a_parameter_with_a_default_does_not_get_the_time(world):
    runs = []
    await world.cluster(1, lambda node: node.reminders.every("sweep", lambda dry=False: runs.append(dry), seconds=1))
    await world.until(lambda: runs)
    assert runs[0] is False


@pytest.mark.slow
@story
async def test_a_node_that_has_stopped_takes_no_reminder(world):
    host, _ = await world.cluster(2)
    reminders = host.node.reminders
    await host.stop()
    with pytest.raises(ConfigError, match="has stopped"):
        await reminders.remind_after(("invoice", 1), 60)


@story
async def test_a_key_that_misses_its_function_is_logged(world):
    handler, other = await world.cluster(2)
    handler.node.reminders.handle("invoice", lambda key, payload: None)
    await asyncio.sleep(1)
    await remind(other, [("invoice", 1), "for a subscriber that starts later"], 60)
    assert not logged(world, "no function", logging.WARNING)
    await remind(other, ["invoice", ["invoice", 1]], 60)
    await remind(handler, [("invoise", 1)], 60)
    assert len(logged(world, "no function", logging.WARNING)) == 3


@story
async def test_a_client_in_no_cluster_runs_no_schedule(world):
    client = await world.client()
    with pytest.raises(NotConnected, match="contact_nodes"):
        client.node.reminders.every("tick", lambda: None, seconds=1)
    with pytest.raises(ConfigError, match="total_seconds"):
        client.node.reminders.every("tick", lambda: None, seconds=timedelta(hours=1))
