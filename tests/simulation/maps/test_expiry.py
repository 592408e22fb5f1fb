"""With ``ttl_ms``, a key expires that long after its last write, on each node by its own value."""

import asyncio
import logging
import threading

import pytest

from barrel_p2p import ConfigError, FlushError
from barrel_p2p.replication.expiry import MAX_TTL_MS
from barrel_p2p.testing.world import World
from harness.replication.past import skip_time
from harness.samples import seeds
from harness.stories import story

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS


def opener(ttl_ms, **options):
    return lambda node: node.maps.open("m", ttl_ms=ttl_ms, **options)


def copy_of(host):
    return host.node.maps.open("m")


def items_of(host):
    return host.run(lambda: dict(copy_of(host)))


def put(host, **items):
    return host.run(copy_of(host).update, items)


async def start_all(world, *ttls, **options):
    first = await world.start("n0", opener(ttls[0], **options))
    others = [
        await world.start(f"n{number}", opener(ttl_ms, **options), contact_nodes=[first.name])
        for number, ttl_ms in enumerate(ttls[1:], 1)
    ]
    return [first, *others]


@story
async def test_no_read_gives_an_expired_key_before_the_timer_has_freed_it(world):
    (host,) = await start_all(world, MINUTE_MS)
    m = copy_of(host)
    await put(host, old=1, renewed=1)
    skip_time(world, 30)
    await put(host, renewed=2)
    skip_time(world, 30)

    def read():
        assert len(m._state.map) == 2
        assert ("old" in m, m.get("old"), len(m), m.statistics().entries) == (False, None, 1, 1)
        assert (list(m), list(m.values()), list(m.items())) == (["renewed"], [2], [("renewed", 2)])
        assert m == {"renewed": 2} and m.pop("old", None) is None
        for use in (m.__getitem__, m.__delitem__):
            with pytest.raises(KeyError):
                use("old")
        seen = []
        thread = threading.Thread(target=lambda: seen.extend([len(m), dict(m.items()), m.get("old")]))
        thread.start()
        thread.join()
        assert seen == [1, {"renewed": 2}, None]
        assert m.popitem() == ("renewed", 2) and m.setdefault("old", 3) == 3

    await host.run(read)


@story
async def test_a_key_does_not_expire_between_two_reads_without_an_await(world):
    (host,) = await start_all(world, MINUTE_MS)
    await put(host, ann=1)

    async def read(m):
        assert "ann" in m
        skip_time(world, 60)
        assert m["ann"] == 1
        await asyncio.sleep(0)
        assert "ann" not in m

    await host.run(read, copy_of(host))


@story
async def test_watches_see_a_removal_and_no_key_that_has_expired(world):
    (host,) = await start_all(world, MINUTE_MS)

    async def follow(m):
        m["old"] = 1
        skip_time(world, 58)
        m["new"] = 2
        of_key, early = m.watch("old"), m.watch_all()
        assert await anext(of_key) == 1 and (await anext(early)).key == "old"
        skip_time(world, 2)
        await asyncio.sleep(0)
        late = m.watch_all()
        assert [(await anext(each)).key for each in (early, late)] == ["new", "new"]
        assert await anext(of_key) is None
        return [[await anext(early), await anext(early)], [await anext(late)]]

    changes = await host.run(follow, copy_of(host))
    assert [[(each.key, each.removed) for each in seen] for seen in changes] == [
        [("old", True), ("new", True)],
        [("new", True)],
    ]


@story
async def test_expiry_sends_nothing_and_frees_memory_and_disk(world):
    hosts = await start_all(world, 5000, 5000, persist=True, max_entries=50)
    for batch in range(3):
        await put(hosts[0], **{f"session-{batch}-{number}": 1 for number in range(50)})
        await world.until(lambda: len(copy_of(hosts[1])._state.map) == 50)
        await asyncio.sleep(1)
        sent = []
        world.links.tap = lambda sender, receiver, data, sent=sent: sent.append(b"session-" in bytes(data))
        await asyncio.sleep(5.1)
        assert not any(sent)
        for copy in map(copy_of, hosts):
            assert (copy._state.size(), list(copy._file._store.rows())) == (0, [])


@pytest.mark.parametrize("limit", [{"max_entries": 20}, {"max_bytes": 10_000}])
@story
async def test_expired_keys_take_no_room_while_they_wait_for_their_timer(world, limit):
    writer, other = await start_all(world, MINUTE_MS, MINUTE_MS, **limit)

    def fill(m, prefix):
        with pytest.raises(ValueError, match="full"):
            m.update({f"{prefix}{number:02}": 1 for number in range(100)})
        return len(m)

    await asyncio.sleep(1)
    count = await writer.run(fill, copy_of(writer), "a")
    await writer.run(copy_of(writer).flush)
    skip_time(world, 70)
    assert await writer.run(fill, copy_of(writer), "b") == count
    await writer.run(copy_of(writer).flush)
    assert await items_of(other) == await items_of(writer)
    assert not [line for line in world.log if line.level >= logging.WARNING]


@story
async def test_a_full_map_frees_no_key_that_this_turn_has_seen(world):
    (host,) = await start_all(world, MINUTE_MS, max_entries=1)

    def write(m):
        m["ann"] = 1
        assert "ann" in m
        skip_time(world, 60)
        with pytest.raises(ValueError, match="full"):
            m["bob"] = 2
        assert m["ann"] == 1

    await host.run(write, copy_of(host))


@pytest.mark.slow
@pytest.mark.parametrize("longer", [HOUR_MS, None])
@pytest.mark.parametrize("is_freed", [False, True])
@pytest.mark.parametrize("how", ["clear", "aclear"])
@story
async def test_clear_removes_the_keys_that_have_expired_only_here(world, longer, is_freed, how):
    hosts = short, _, long = await start_all(world, MINUTE_MS, MINUTE_MS, longer, persist=True, anti_entropy_ms=0)
    await put(long, old=1, renewed=1)
    await asyncio.sleep(1)
    skip_time(world, 60)
    if is_freed:
        await world.until(lambda: not copy_of(short)._state.map)
    await short.run(getattr(copy_of(short), how))
    await asyncio.sleep(0 if is_freed else 1)  # A key that is still here gets a tombstone of the present time.
    await put(long, renewed=2)
    if how == "aclear":
        await short.run(copy_of(short).flush)
    await asyncio.sleep(1)
    assert [await items_of(host) for host in hosts] == [{"renewed": 2}] * 3


@story
async def test_clear_reaches_a_member_with_a_longer_value_that_was_away(world):
    short, long = await start_all(world, MINUTE_MS, HOUR_MS, persist=True)
    await put(long, old=1)
    await long.stop()
    skip_time(world, 60)
    await asyncio.sleep(6)
    await short.run(copy_of(short).aclear)
    await long.start()
    await world.until(lambda: not copy_of(long)._state.map, within=10)


@story
async def test_a_restart_neither_renews_a_key_nor_shows_an_expired_one(world):
    (host,) = await start_all(world, MINUTE_MS, persist=True)
    await put(host, old=1)
    skip_time(world, 30)
    await put(host, new=2)
    host.kill()
    skip_time(world, 30)
    await host.start()
    assert await items_of(host) == {"new": 2}
    skip_time(world, 30)
    assert await items_of(host) == {}


@story
async def test_a_write_that_races_with_the_expiry_renews_the_key(world):
    near, far = await start_all(world, MINUTE_MS, MINUTE_MS)
    await put(near, ann=1)
    await world.until(lambda: copy_of(far)._state.map)
    far.unplug()
    skip_time(world, 55)
    await put(far, ann=2)
    await asyncio.sleep(7)
    assert not copy_of(near)._state.map
    far.plug_in()
    await world.until(lambda: copy_of(near)._state.map, within=45)
    assert await items_of(near) == {"ann": 2}


@pytest.mark.slow
@story
async def test_a_short_value_expires_nothing_on_other_nodes_and_a_longer_one_gets_the_keys_back(world):
    keeper, long, short = await start_all(world, None, 10 * HOUR_MS, 10 * MINUTE_MS, persist=True)
    await asyncio.sleep(200)  # A span proves nothing about its first two minutes.
    await put(short, ann=1)
    await put(long, bob=2)
    await asyncio.sleep(900)  # The copies exchange their version vectors, and then differ.
    assert [await items_of(host) for host in (keeper, long, short)] == [{"ann": 1, "bob": 2}] * 2 + [{}]
    warnings = {line.text for line in world.log if line.level >= logging.WARNING}
    assert warnings and all("ttl_ms=" in text for text in warnings)

    await short.stop()
    await short.start(opener(None, persist=True))
    await asyncio.sleep(40)
    assert [await items_of(host) for host in (keeper, long, short)] == [{"ann": 1, "bob": 2}] * 3


@story
async def test_a_client_takes_the_longest_value_of_the_members(world):
    keeper, long, _ = await start_all(world, None, HOUR_MS, MINUTE_MS)
    client = await world.client(contact_nodes=[keeper.name])
    await asyncio.sleep(3)
    await put(keeper, older=1)
    skip_time(world, 1800)
    await put(keeper, old=2)
    skip_time(world, 1801)
    await client.run(client.node.maps.aopen, "m")
    assert await items_of(client) == {"old": 2}

    await long.stop()
    await world.until(lambda: not copy_of(client)._state.map, within=10)
    await long.start(opener(2 * HOUR_MS))
    await world.until(lambda: len(copy_of(client)._state.map) == 2, within=10)
    assert await items_of(keeper) == await items_of(client) == {"older": 1, "old": 2}


@story
async def test_a_removal_outlasts_the_lifetime_of_its_value(world):
    stays, away = await start_all(world, 7 * 24 * HOUR_MS, 7 * 24 * HOUR_MS, persist=True)
    await put(away, revoked=1, other=2)
    await away.stop()
    await stays.run(copy_of(stays).discard, "revoked")
    skip_time(world, 6 * 86_400)
    await asyncio.sleep(6)
    await away.start()
    await world.until(lambda: len(copy_of(away)._state.map) == 1, within=10)
    assert await items_of(stays) == {"other": 2}
    skip_time(world, 86_400)
    await world.until(lambda: copy_of(stays)._state.size() == 0, within=10)


@story
async def test_removals_of_expired_keys_make_room_without_a_warning(world):
    (host,) = await start_all(world, 1000, max_entries=8)
    for key in range(4):
        await host.run(copy_of(host).discard, key)
    await world.until(lambda: copy_of(host).statistics().tombstones <= 2, within=20)
    assert not [line for line in world.log if line.level >= logging.WARNING]


@story
async def test_flush_asks_for_no_expired_key_but_reports_a_clock_that_loses_writes(world):
    writer, _ = await start_all(world, HOUR_MS, 10_000)
    await put(writer, old=1)
    await asyncio.sleep(12)
    await writer.run(copy_of(writer).flush)

    skip_time(world, 100)
    writer.jump_clock(-30)
    await put(writer, late=2)
    with pytest.raises(FlushError, match="clocks"):
        await writer.run(copy_of(writer).flush)


@pytest.mark.parametrize("wrong", [0, -1, 1.5, True, "60", MAX_TTL_MS + 1])
@story
async def test_a_wrong_value_is_refused(world, wrong):
    host = await world.start("one")
    with pytest.raises(ConfigError, match="ttl_ms must be"):
        await host.run(opener(wrong), host.node)


# --- random histories -------------------------------------------------------------------------------------------------

SKEW_S = 10  # of a clock, at most. A stamp may follow the fastest clock, and be read by the slowest.
MARGIN_S = 2 * SKEW_S + 1
TTLS_S = (150, 400, 900, None)


class History:
    """Writes of a key are further apart than the clocks, so the last one is known.

    Attributes:
        written_at: The time of each value's write. A value is the number of its write.
        latest: The last value of each key, or None after a removal.
        kept_s: How long the hosts keep a value that have had it, at most.
    """

    def __init__(self, world, ttls):
        self.world = world
        self.ttls = ttls  # by host
        self.written_at = []
        self.latest = {}
        self.kept_s = {}

    def running(self):
        return [host for host in self.ttls if host.running]

    def lifetime(self, host):
        return self.ttls[host] or float("inf")

    async def write(self):
        rng = self.world.rng
        for key in rng.sample("abcdefghijkl", 3) if self.running() else ():
            host = rng.choice(self.running())
            if rng.random() < 0.25:
                self.latest[key] = None
                await host.run(copy_of(host).discard, key)
            else:
                self.latest[key] = value = len(self.written_at)
                self.written_at.append(self.world.now)
                self.kept_s[value] = self.lifetime(host)
                await put(host, **{key: value})

    async def check_ages(self):
        for host in self.running():
            for value in (await items_of(host)).values():
                assert self.world.now - self.written_at[value] < self.lifetime(host) + MARGIN_S
                self.kept_s[value] = max(self.kept_s[value], self.lifetime(host))

    async def disturb(self):
        host = self.world.rng.choice(list(self.ttls))
        if not host.running:
            await host.start(contact_nodes=[other.name for other in self.ttls])
        elif not host.port.plugged_in:
            host.plug_in()
        else:
            self.world.rng.choice([host.kill, host.unplug])()

    async def reunite(self):
        for host in self.ttls:
            host.plug_in()
            if not host.running:
                await host.start(contact_nodes=[other.name for other in self.ttls])
        await asyncio.sleep(7)
        first, *others = self.ttls
        for host in others:
            await host.run(host.node.join, first.name)
        await asyncio.sleep(70)

    async def check_end(self):
        for host in self.ttls:
            items = await items_of(host)
            for key, value in self.latest.items():
                if value is None:
                    assert key not in items
                elif self.world.now - self.written_at[value] < min(self.lifetime(host), self.kept_s[value]) - MARGIN_S:
                    assert items.get(key) == value


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, for_release=100))
def test_each_node_has_the_keys_of_its_lifetime_under_faults_wrong_clocks_and_mixed_options(seed):
    async def play(world):
        ttls = [world.rng.choice(TTLS_S) for _ in range(world.rng.randint(2, 4))]
        hosts = await start_all(world, *(ttl and 1000 * ttl for ttl in ttls), persist=True)
        for host in hosts:
            host.jump_clock(world.rng.uniform(-SKEW_S, SKEW_S) * 0.9)
        history = History(world, dict(zip(hosts, ttls, strict=True)))
        for _ in range(14):
            await asyncio.sleep(MARGIN_S + world.rng.uniform(0, 20))
            await history.check_ages()
            await history.disturb()
            await history.write()
        await history.reunite()
        await history.check_ages()
        await history.check_end()

    World(seed).play(play)
