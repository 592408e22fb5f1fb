"""Waiting for an entity costs nothing, and a host with too much work stays at its capacity."""

import asyncio
import gc
from itertools import count

import pytest

from barrel_p2p import Atom, CallError, CallTimeout, Entity, Overloaded, StateUnavailable, cast, entity, method
from barrel_p2p.entities import wire
from barrel_p2p.entities.hosting import events, idle
from barrel_p2p.entities.hosting.health import Health
from barrel_p2p.entities.hosting.machine import Host
from barrel_p2p.entities.hosting.process import EntityLoop
from barrel_p2p.entities.hosts.table import HostTable
from barrel_p2p.entities.hosts.views import Views
from barrel_p2p.entities.keys import Key
from barrel_p2p.storage.contract import Claim, Store
from barrel_p2p.testing.growth import tables
from harness.internals import kernel_of, service_behind
from harness.stories import story

both = pytest.mark.parametrize("place", ["same node", "other node"])


class Database(Store):
    """It serves one request at a time, and works off cancelled requests too. Partitions in ``down`` wait."""

    def __init__(self, world):
        self.world = world  # Each host has a clock of its own.
        self.down, self.free_at, self.under_way, self.most_under_way = (), 0.0, 0, 0
        self.request_s = 0.01

    async def request(self, key):
        self.under_way += 1
        self.most_under_way = max(self.most_under_way, self.under_way)
        try:
            while key[0] in self.down:  # noqa: ASYNC110
                await asyncio.sleep(0.5)
            now = self.world.now
            self.free_at = max(self.free_at, now) + self.request_s
            await asyncio.sleep(self.free_at - now)
        finally:
            self.under_way -= 1

    async def take(self, kind, key):
        await self.request(key)
        return Claim(kind, key, 1), None

    async def write(self, claim, state):
        await self.request(claim.key)

    async def delete(self, claim): ...

    async def holds(self, claim):
        return True

    async def read(self, kind, key): ...

    def keys(self, kind): ...

    def obstacle(self, kind, key):
        return "the database is away"


class Cart(Entity):
    kind = "cart"

    def __init__(self, seen):
        self.seen = seen

    async def init(self, key, state=None):
        self.items = self.seen.setdefault(key, [])

    @method
    async def add(self, item: int) -> None:
        self.items.append(item)
        await self.save(item)

    async def handle_cast(self, item):
        self.items.append(item)


async def shop(world, place="other node"):
    """The host, the caller, the store, and the items of each entity that has started."""
    host, other = await world.cluster(2)
    database, seen, caller = Database(world), {}, host if place == "same node" else other
    await host.run(lambda: host.node.entities.register(Cart, lambda: Cart(seen), store=database))
    await caller.run(Cart.ref("first", timeout=60).add, 0)
    seen.clear()
    return host, caller, database, seen


async def offer(keys, rate=None, timeout=5.0, answered=None):
    """Call at a fixed rate, or all at once. Return None or the error for each call."""

    async def add(key):
        await Cart.ref(key, timeout=timeout).add(1)
        if answered is not None:
            answered.append(key)

    calls = []
    for key in keys:
        calls.append(asyncio.create_task(add(key)))
        if rate and len(calls) % 10 == 0:
            await asyncio.sleep(10 / rate)
    return await asyncio.gather(*calls, return_exceptions=True)


def are_refusals(errors):
    return all(
        isinstance(each, Overloaded) and "overloaded" in str(each) and "not sent" in str(each) for each in errors
    )


@pytest.mark.slow
@pytest.mark.parametrize("are_running", [False, True])
@story
async def test_waiting_keys_send_no_messages_of_their_own(world, are_running):
    _, caller, database, _ = await shop(world)
    if are_running:
        await caller.run(offer, range(500), None, 60)
    database.down, messages = range(256), count()
    calls = caller.run(offer, range(500), None, 30)
    await asyncio.sleep(1)
    world.links.tap = lambda *_: next(messages)
    await asyncio.sleep(25)
    assert next(messages) < 250
    assert all(type(each) is StateUnavailable and "the database is away" in str(each) for each in await calls)


@pytest.mark.slow
@both
@story
async def test_a_key_whose_callers_have_timed_out_does_not_start(world, place):
    _, caller, database, seen = await shop(world, place)
    database.down = range(256)
    hasty = caller.run(offer, range(200), None, 2)
    await asyncio.sleep(1)
    patient = caller.run(offer, [0, 199], None, 20)
    await caller.run(cast, entity("cart", 100), 7)
    await hasty
    await asyncio.sleep(1)
    database.down = ()
    assert await patient == [None, None]
    await asyncio.sleep(10)
    assert seen == {0: [1], 100: [7], 199: [1]}


@pytest.mark.slow
@story
async def test_partitions_that_are_out_of_reach_hold_up_no_others(world):
    _, caller, database, _ = await shop(world)
    database.down = range(128)
    stuck = caller.run(offer, [key for key in range(600) if Key(key).part < 128], None, 60)
    await asyncio.sleep(1)
    healthy = [key for key in range(40) if Key(key).part >= 128]
    assert await caller.run(offer, healthy) == [None] * len(healthy)
    database.down = ()
    assert not any(await stuck)


@pytest.mark.slow
@pytest.mark.parametrize(("keys", "timeout"), [(200, 5.0), (500, 12.0), (500, None)])
@story
async def test_a_burst_that_fits_its_timeouts_only_waits(world, keys, timeout):
    _, caller, database, _ = await shop(world)
    assert await caller.run(offer, range(keys), 2000, timeout) == [None] * keys
    assert database.most_under_way < 150


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize(("place", "load"), [("other node", 3), ("same node", 10)])
@story
async def test_a_rush_of_new_keys_is_served_at_capacity(world, place, load):
    _, caller, database, seen = await shop(world, place)
    database.request_s, capacity, answered = 0.025, 20, []
    rush = caller.run(offer, range(14 * load * capacity), load * capacity, 5.0, answered)
    await asyncio.sleep(8)
    answered.clear()
    await asyncio.sleep(4)
    for item in range(3):
        await caller.run(cast, entity("cart", "casts"), item)
    await asyncio.sleep(2)
    assert len(answered) >= 0.8 * 6 * capacity
    calm = await caller.run(offer, range(-70, 0), capacity / 3)
    late = (await rush)[8 * load * capacity :]
    assert are_refusals(filter(None, late))
    assert not any(calm[35:])
    assert seen["casts"] == [0, 1, 2]


@pytest.mark.costly
@pytest.mark.slow
@both
@story
async def test_a_rush_of_keys_whose_init_waits_for_a_pool_is_served_at_capacity(world, place, monkeypatch):
    _, caller, database, _ = await shop(world, place)
    database.request_s, capacity, pool = 0, 50, asyncio.Lock()

    async def init(self, key, state=None):
        self.items = []
        async with pool:
            await asyncio.sleep(1 / capacity)

    monkeypatch.setattr(Cart, "init", init)
    late = (await caller.run(offer, range(36 * capacity), 3 * capacity))[18 * capacity :]
    assert late.count(None) >= 0.9 * 6 * capacity
    assert are_refusals(filter(None, late))


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("rates", [[60], [30, 60, 120]])
@story
async def test_a_slow_init_is_no_overload(world, monkeypatch, rates):
    _, caller, database, _ = await shop(world)
    database.request_s = 0

    async def init(self, key, state=None):
        self.items = []
        await asyncio.sleep(3 + key % 10 / 10)

    monkeypatch.setattr(Cart, "init", init)
    steps = []
    for step, rate in enumerate(rates):
        steps.append(caller.run(offer, [1000 * step + key for key in range(10 * rate)], rate))
        await asyncio.sleep(10)
    assert not any(map(any, await asyncio.gather(*steps)))


@pytest.mark.slow
@story
async def test_a_refused_node_refuses_most_of_the_excess_itself(world, monkeypatch):
    _, caller, database, _ = await shop(world)
    rush, asked = caller.run(offer, range(3600), 300), []
    await asyncio.sleep(8)
    monkeypatch.setattr(Host, "_find_all", spy(Host._find_all, asked))
    patient = caller.run(offer, range(-20, 0), 10, 60)
    late = (await rush)[2400:]
    assert late.count(None) >= 0.8 * 4 / (2 * database.request_s)
    assert are_refusals(filter(None, late))
    assert len(set(asked)) < len(late) / 3
    assert not any(await patient)
    await asyncio.sleep(5)
    assert await caller.run(offer, range(-220, -20)) == [None] * 200


@pytest.mark.slow
@pytest.mark.parametrize("keys", [[0] * 1200, range(1200)], ids=["hot", "new"])
@story
async def test_calls_that_fail_leave_no_work_for_the_garbage_collector(world, keys):
    """A caller that collects garbage during a rush falls behind, and then all its calls are late."""
    _, caller, _, _ = await shop(world)

    async def add(key):
        try:
            await Cart.ref(key, timeout=1).add(1)
        except CallTimeout as error:
            texts.add("overloaded" in str(error))

    async def rush():
        calls = [asyncio.create_task(add(key)) for key in keys[:400]]
        for key in keys[400:]:
            calls.append(asyncio.create_task(add(key)))
            await asyncio.sleep(0.003)
        await asyncio.gather(*calls)

    texts = set()
    gc.collect()
    gc.disable()
    try:
        await caller.run(rush)
        assert sum(isinstance(each, CallTimeout) for each in gc.get_objects()) < 10
    finally:
        gc.enable()
    assert texts == {False, True}


def spy(find_all, asked):
    def noted(host, asker, keys, timeouts):
        asked.extend(key.term for key in keys)
        find_all(host, asker, keys, timeouts)

    return noted


@pytest.mark.slow
@story
async def test_a_rush_on_running_entities_is_served_at_the_capacity_of_the_store(world):
    _, caller, database, seen = await shop(world)
    await caller.run(offer, range(600), None, 60)
    database.request_s, capacity = 0.025, 40
    rush = await caller.run(offer, [number % 600 for number in range(45 * capacity)], 3 * capacity)
    late = rush[24 * capacity :]
    assert late.count(None) >= 0.8 * 7 * capacity
    assert are_refusals(filter(None, late))
    assert sum(map(len, seen.values())) == 600 + sum(not are_refusals([each]) for each in rush)
    await asyncio.sleep(3)
    assert not any(await caller.run(offer, range(50), capacity / 3))


@pytest.mark.slow
@story
async def test_a_host_is_behind_before_its_callers_reject_calls(world, monkeypatch):
    """It then returns keys at full speed after a cordon. At the slow pace, the lines would grow until calls fail."""
    _, caller, _, _ = await shop(world)
    behind, told = events.Behind, []
    monkeypatch.setattr(events, "Behind", lambda: told.append(world.now) or behind())
    assert not any(await caller.run(offer, range(200), None, 60))
    assert not told
    assert not any(await caller.run(offer, range(200, 800), None, 60))
    assert told


@pytest.mark.costly
@pytest.mark.slow
@both
@story
async def test_a_backlog_that_is_spread_over_many_mailboxes_is_served_at_capacity(world, place, monkeypatch):
    """Neither the queue of the store nor any mailbox is long enough for a refusal."""
    _, caller, database, _ = await shop(world, place)
    await caller.run(offer, range(200), None, 60)
    capacity, by_host = round(1 / database.request_s), count_by_turn(monkeypatch, Health, "turned_away")
    keys = [world.rng.randrange(200) for _ in range(36 * capacity)]
    rush = await caller.run(offer, keys, 3 * capacity)
    late = rush[18 * capacity :]
    assert late.count(None) >= 0.8 * 6 * capacity
    # A call that the estimate has only just admitted may reach its timeout while it waits for the store.
    errors = [error for error in late if error]
    unavailable = [error for error in errors if isinstance(error, StateUnavailable)]
    assert are_refusals(error for error in errors if error not in unavailable)
    assert len(unavailable) <= len(errors) / 100
    assert sum(by_host) < len(rush) / 10
    await asyncio.sleep(2)
    assert not any(await caller.run(offer, keys[:200]))


@pytest.mark.slow
@both
@story
async def test_a_burst_on_running_entities_only_waits(world, place):
    _, caller, _, _ = await shop(world, place)
    await caller.run(offer, range(100), None, 60)
    assert not any(await caller.run(offer, [*range(100)] * 4, 2000))


class Ledger(Entity):
    kind = "ledger"

    def __init__(self, entries):
        self.entries = entries

    async def init(self, key, state=None): ...

    @method
    async def enter(self, entry: tuple) -> None:
        self.entries.append(entry)
        await asyncio.sleep(0.1)

    async def handle_cast(self, entry):
        self.entries.append(entry)


@pytest.mark.costly
@pytest.mark.slow
@pytest.mark.parametrize("event", ["join", "stop", "kill"])
@story
async def test_refusals_double_and_reorder_nothing_while_keys_move(world, event):
    database, entries, casts, errors = Database(world), [], [], {}

    def app(node):
        node.entities.register(Ledger, lambda: Ledger(entries), store=database)

    async def write(sender, timeout):
        """Alternate between a hot key and new keys. An entry is its key, its sender and its number."""
        numbers = count()
        while world.now < end:
            for key in sender % 3, world.rng.randrange(3, 10**9):
                if key < 3:
                    casts.append((key, sender, next(numbers)))
                    cast(entity("ledger", key), casts[-1])
                entry = key, sender, next(numbers)
                try:
                    await Ledger.ref(key, timeout=timeout).enter(entry)
                except CallError as error:
                    assert timeout or not isinstance(error, CallTimeout)
                    errors[entry] = error
                    await asyncio.sleep(0.1)

    async def rush(senders):
        await asyncio.gather(*(write(sender, 2 if sender % 10 else None) for sender in senders))

    first, second, third = await world.cluster(3, app)
    database.request_s, end = 0.05, world.now + 10
    rushes = asyncio.gather(first.run(rush, range(60)), second.run(rush, range(60, 120)))
    await asyncio.sleep(5)
    if event == "join":
        await world.start("n4", app, contact_nodes=[first.name])
    else:
        await third.stop() if event == "stop" else third.kill()
    await rushes
    await asyncio.sleep(10)
    assert sum(are_refusals([error]) for error in errors.values()) > 50
    assert not [entry for entry in entries if "not sent" in str(errors.get(entry))]
    assert len(set(entries)) == len(entries)
    assert sorted(entries, key=lambda entry: entry[:2]) == sorted(entries)
    if event != "kill":
        assert set(casts) <= set(entries)
        assert all(isinstance(error, CallTimeout) for error in errors.values())


@pytest.mark.costly
@pytest.mark.slow
@both
@story
async def test_a_rush_leaves_nothing_behind(world, place):
    host, caller, database, _ = await shop(world, place)

    async def at_rest():
        """The messages of half a minute, and the sizes of the tables after the entities have ended for idleness."""
        await asyncio.sleep(400)
        messages = count()
        world.links.tap = lambda *_: next(messages)
        await asyncio.sleep(30)
        roots = [(service_behind(each.node.entities), kernel_of(each.node).runtime) for each in (host, caller)]
        sizes = [
            size for service, _ in roots for name, size in tables({"entities": service}) if "_telemetry" not in name
        ]
        sizes += [len(runtime.aliases) + len(runtime.watching) + len(runtime.successors) for _, runtime in roots]
        return next(messages), sum(sizes)

    messages, size = await at_rest()
    database.request_s = 0.025
    rush = await caller.run(offer, [number if number % 2 else 0 for number in range(1200)], 200, 2)
    assert sum(are_refusals([each]) for each in rush) > 300
    later_messages, later_size = await at_rest()
    assert later_messages <= messages + 10 and later_size <= size + 10
    assert await caller.run(offer, range(20)) == [None] * 20


@pytest.mark.slow
@both
@story
async def test_unread_casts_keep_their_order_until_an_overloaded_successor_starts(world, place):
    database, seen = Database(world), {}

    class SlowCart(Cart):
        async def handle_cast(self, item):
            self.items.append(item)
            await asyncio.sleep(0.5)

    def app(node):
        node.entities.register(Cart, lambda: SlowCart(seen), store=database)

    async def write():
        for item in range(40):
            cast(entity("cart", key), item)
            await asyncio.sleep(0.2)

    old, new = await world.cluster(2, app)
    sender = new if place == "same node" else await world.start("n3", contact_nodes=[new.name])
    await sender.run(offer, range(20), None, 60)
    key = (await old.run(old.node.entities.running, "cart"))[0]
    seen[key].clear()
    database.request_s = 0.05
    await new.run(lambda: [cast(entity("cart", each), 0) for each in range(100, 400)])
    writing = sender.run(write)
    await asyncio.sleep(2)
    await old.stop()
    await asyncio.gather(writing, asyncio.sleep(50))
    assert seen[key] == list(range(40))


def count_by_turn(monkeypatch, owner, method):
    """Count the calls of a method for each turn of each event loop."""
    counts, original = [], getattr(owner, method)
    open_turns = {}

    def counted(*arguments, **options):
        loop = asyncio.get_running_loop()
        if loop not in open_turns:
            open_turns[loop] = len(counts)
            counts.append(0)
            loop.call_soon(open_turns.pop, loop)
        counts[open_turns[loop]] += 1
        return original(*arguments, **options)

    monkeypatch.setattr(owner, method, counted)
    return counts


@pytest.mark.slow
@story
async def test_a_host_hands_over_in_slices_and_awaited_keys_restart_first(world, monkeypatch):
    host, other, database, seen = await shop(world)
    await other.run(offer, range(400), None, 60)
    restarted = {}
    await other.run(lambda: other.node.entities.register(Cart, lambda: Cart(restarted), store=database))
    ends = count_by_turn(monkeypatch, EntityLoop, "ask_to_end")
    database.most_under_way, database.request_s = 0, 0.05
    await asyncio.sleep(3)
    await host.stop()
    last = next(key for key in reversed(seen) if key not in restarted)
    assert await other.run(offer, [last]) == [None]
    assert len(restarted) < 300
    await asyncio.sleep(30)
    assert restarted.keys() >= set(range(400))
    assert sum(ends) >= 400 and max(ends) <= 16 and database.most_under_way <= 20


@pytest.mark.slow
@story
async def test_the_keys_that_a_stopping_host_still_runs_are_read_in_steps(world, monkeypatch):
    host, other, database, seen = await shop(world)
    database.request_s = 0
    await other.run(lambda: other.node.entities.register(Cart, lambda: Cart(seen), store=database))
    await asyncio.sleep(3)
    await other.run(offer, range(400), None, 60)
    monkeypatch.setattr(wire, "TERMS_AT_ONCE", 20)
    reads, held = count_by_turn(monkeypatch, wire, "term_key"), []
    monkeypatch.setattr(Views, "released", lambda views, node, key: held.append(views.holder(key)))
    await host.stop()
    assert max(reads) == 20 and held.count(host.name) > 150
    await world.until(lambda: len(service_behind(other.node.entities).hosts["cart"].machine.running()) == 401)


def test_a_long_view_with_something_that_is_no_key_is_ignored():
    view, heard = (wire.VIEW, 1, 1, 1, 1, False, 0, 0, [*range(2000), object()]), []
    assert wire.is_long_view(view) and list(wire.read_long_view(view, heard.append)) and not heard


@story
async def test_idle_entities_end_in_slices(world, monkeypatch):
    (host,) = await world.cluster(1, lambda node: node.entities.register(Cart, lambda: Cart({}), idle_timeout=20))
    await host.run(offer, range(100), None, 60)
    ends = count_by_turn(monkeypatch, EntityLoop, "ask_to_end")
    await asyncio.sleep(35)
    assert sum(ends) == 100 and max(ends) <= 16


@pytest.mark.slow
@story
async def test_idle_entities_end_as_fast_as_a_busy_host_starts_them(world, monkeypatch):
    monkeypatch.setattr(idle, "EARLY", 0.2)  # The turns of a simulated loop take no time otherwise.
    (host,) = await world.cluster(1, lambda node: node.entities.register(Cart, lambda: Cart({}), idle_timeout=0.5))
    await host.run(offer, range(2400), 200, 60)
    assert len(await host.run(host.node.entities.running, "cart")) < 900


@pytest.mark.slow
@story
async def test_many_kinds_join_one_after_the_other(world, monkeypatch):
    host, _ = await world.cluster(2)
    opinions = count_by_turn(monkeypatch, HostTable, "opinion")
    await host.run(lambda: [host.node.entities.register(f"kind{number}", lambda: Cart({})) for number in range(20)])
    await asyncio.sleep(10)
    assert host.node.ready and max(opinions) <= 4 * 20


@pytest.mark.parametrize("warning", [(1, 5000), ("many", -1)])
@story
async def test_an_unknown_message_of_a_host_stops_no_calls(world, warning, caplog):
    host, caller, _, _ = await shop(world)
    await host.run(service_behind(host.node.entities).send, "cart", Atom(caller.name), (Atom("busy"), *warning))
    await asyncio.sleep(0.1)
    assert not any(await caller.run(offer, ["first"] * 50))
    assert not [record for record in caplog.records if record.levelname == "ERROR"]
