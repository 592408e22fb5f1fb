"""One file has all saved data of a cluster, and its keys agree although the callers went on."""

import asyncio
import gzip
import io
import runpy
import shlex
import zipfile
from collections import Counter
from itertools import count
from string import ascii_letters

import pytest

from barrel_p2p import (
    Atom,
    BarrelError,
    ConfigError,
    Entity,
    Refused,
    StateUnavailable,
    attempt,
    method,
    receive,
    spawn,
)
from barrel_p2p.cluster.reminders.runner import FINISH_S
from barrel_p2p.entities.admin import wire
from barrel_p2p.entities.admin.changes import Changes
from barrel_p2p.entities.admin.cluster import commands
from barrel_p2p.entities.admin.cluster.pauses import LEASE_S
from barrel_p2p.entities.admin.cluster.pausing import Pause
from barrel_p2p.entities.admin.cluster.survey import survey
from barrel_p2p.storage.contract import unavailable
from barrel_p2p.testing.world import World
from harness.paths import ROOT
from harness.samples import seeds
from harness.storage.backups import ADMINS, Seen, begin_anew, operator, states
from harness.storage.database import Database
from harness.stories import story

pytestmark = pytest.mark.slow

DRAIN_S = 8


class Shop:
    """A program with two kinds that call each other, a persistent map, and both sorts of ``node.reminders``."""

    def __init__(self, **options):
        self.options = options
        self.events = events = []
        self.work_s = 0
        shop = self

        class Job(Entity):
            kind = "job"

            async def init(self, key, state=None):
                pass

            @method(atomic=True)
            async def submit(self, seconds):
                await self.save("accepted")
                await self.remind_after("enqueue", seconds)

            async def handle_reminder(self, name):
                events.append(("began", self.key, attempt()))
                await asyncio.sleep(shop.work_s)
                await Tenant.ref("acme", timeout=30).enqueue(self.key)
                events.append(("ended", self.key, attempt()))

        class Tenant(Entity):
            kind = "tenant"

            async def init(self, key, state=None):
                self.waiting = state or []

            @method(atomic=True)
            async def enqueue(self, job):
                self.waiting.append(job)
                await self.save(self.waiting)

        self.job, self.tenant = Job, Tenant

    def __call__(self, node):
        node.entities.register(self.job, drain_timeout=DRAIN_S, **self.options)
        node.entities.register(self.tenant, store=self.options.get("store"))
        node.maps.open("settings", persist=True)
        node.maps.open("cache")
        node.reminders.handle("mail", self._mail)
        spawn(self._listen, node)

    async def _mail(self, key, payload):
        self.events.append(("began", key, attempt()))
        await asyncio.sleep(self.work_s)
        self.events.append(("mailed", key, payload, attempt()))

    async def _listen(self, node):
        node.reminders.subscribe()
        while True:
            self.events.append(("heard", *(await receive())[1:3]))

    async def fill(self, host, *, due_s=100):
        async def fill():
            await self.tenant.ref("acme", timeout=30).enqueue("first")
            await self.job.ref("second", timeout=30).submit(due_s)
            host.node.maps.open("settings").update(SETTINGS)
            host.node.maps.open("cache")["hot"] = 1
            await host.node.reminders.remind_after(("mail", 7), due_s, {"to": "ann"})
            await host.node.reminders.remind_after("tick", due_s, b"\xff")

        await host.run(fill)


SETTINGS = {"theme": {"dark": [1, 2.5]}, (Atom("eu"), 7): b"\xff", "": None} | dict.fromkeys(range(300), "x" * 999)
FIRED = [
    ("began", "second", 1),
    ("ended", "second", 1),
    ("began", ("mail", 7), 1),
    ("mailed", ("mail", 7), {"to": "ann"}, 1),
    ("heard", "tick", b"\xff"),
]


async def open_shop(world, tmp_path, size=3, **options):
    shop = Shop(**options)
    hosts = await world.cluster(size, shop, admin_nodes=ADMINS)
    return shop, hosts, await operator(world, hosts[0], tmp_path / "shop.backup")


def settings(host):
    return host.run(lambda: dict(host.node.maps.open("settings")))


# --- what a backup has ------------------------------------------------------------------------------------------------


@pytest.mark.costly
@pytest.mark.parametrize(("size", "make_store"), [(3, lambda: None), (6, lambda: None), (2, Database)])
@story
async def test_everything_returns_into_empty_disks(world, tmp_path, size, make_store):
    shop, hosts, ops = await open_shop(world, tmp_path, size, store=make_store())
    await shop.fill(hosts[-1], due_s=20)
    counts = {"job": (1, 0), "tenant": (1, 0), "settings": (len(SETTINGS), 0), "reminders": (2, 0)}
    assert (await ops.back_up()).parts == counts
    assert list(tmp_path.iterdir()) == [ops.file] and ops.file.stat().st_mode & 0o077 == 0

    shop = Shop(store=make_store())
    hosts = await begin_anew(world, hosts, shop)
    await asyncio.sleep(30)  # All reminders are overdue.
    ops = await operator(world, hosts[1], ops.file)
    assert (await ops.restore()).parts == counts
    for host in hosts:
        host.power_off()
    for host in hosts:
        await host.start()
    await asyncio.sleep(50)
    assert await states(hosts[0], "tenant") == {"acme": ["first", "second"]}
    assert {event[:2] for event in shop.events} == {event[:2] for event in FIRED} and FIRED[-1] in shop.events
    for host in hosts:
        assert await settings(host) == SETTINGS
        assert not await host.run(lambda host=host: dict(host.node.maps.open("cache")))


@story
async def test_a_restore_names_what_differs_and_overwrites_it_on_request(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0])
    await ops.back_up()
    ops.file.write_bytes(gzip.compress(ops.file.read_bytes()))
    assert (await ops.restore()).skips == []

    async def go_on():
        await shop.tenant.ref("acme").enqueue("later")
        hosts[2].node.maps.open("settings").update({"theme": "light", "new": 1})
        await hosts[2].node.reminders.remind_after("tick", 500)

    await hosts[2].run(go_on)
    await asyncio.sleep(1)
    assert sorted((await ops.restore()).skips) == ["reminders", "settings", "tenant"]
    assert (await settings(hosts[1]))["theme"] == "light"
    assert (await ops.restore(overwrite=True)).skips == []
    assert await settings(hosts[1]) == SETTINGS | {"new": 1}
    await asyncio.sleep(120)
    assert Counter(map(repr, shop.events)) == Counter(map(repr, FIRED))
    assert await states(hosts[0], "tenant") == {"acme": ["first", "second"]}

    shop.events.clear()  # Reminders that have just fired return too.
    await ops.restore(overwrite=True)
    await asyncio.sleep(20)
    assert Counter(map(repr, shop.events)) == Counter(map(repr, FIRED))


@pytest.mark.costly
@story
async def test_large_states_and_a_replica_that_lags_are_read_whole(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    wanted = {key: [str(key) * (900_000 if key < 6 else 1)] for key in range(300)}
    await hosts[0].run(
        lambda: asyncio.gather(*(shop.tenant.ref(key, timeout=60).enqueue(*wanted[key]) for key in wanted))
    )
    hosts[0].kill()
    for key in range(0, 300, 7):
        wanted[key].append("later")
        await hosts[1].run(shop.tenant.ref(key, timeout=60).enqueue, "later")
    await hosts[0].start()
    assert await states(hosts[0], "tenant") == wanted
    await (await operator(world, hosts[0], ops.file)).back_up()
    hosts = await begin_anew(world, hosts, shop)
    await (await operator(world, hosts[0], ops.file)).restore()
    assert await states(hosts[1], "tenant") == wanted


@pytest.mark.parametrize("seed", seeds(2, for_release=20))
def test_orders_that_are_backed_up_under_load_keep_their_money(seed, tmp_path):
    module = runpy.run_path(str(ROOT / "examples" / "orders" / "orders.py"))
    balance, order = module["Balance"], module["Order"]
    opening = {"tea": 10_000, "ann": 100, "ben": 100_000}

    def app(node):
        node.entities.register(balance)
        node.entities.register(order)

    async def play(world):
        hosts = await world.cluster(3, app, admin_nodes=ADMINS)
        ops = await operator(world, hosts[0], tmp_path / "backup")
        for key, amount in opening.items():
            await hosts[0].run(balance.ref(key, timeout=60).add, amount)
        numbers, placed = count(), []

        async def buy():
            while True:
                await order.ref(str(next(numbers)), timeout=60).place(world.rng.choice(["ann", "ben"]), "tea", 10)
                placed.append(True)
                await asyncio.sleep(world.rng.uniform(0, 0.03))

        for host in hosts:
            await host.run(spawn, buy)
        ops.host.disk.delay = 0.01
        await world.until(lambda: len(placed) > 50)
        await ops.back_up()

        hosts = await begin_anew(world, hosts, app)
        await (await operator(world, hosts[0], ops.file)).restore()
        assert "accepted" in (await states(hosts[0], order)).values()
        await asyncio.sleep(30)
        orders, left = Counter((await states(hosts[0], order)).values()), await states(hosts[0], balance)
        assert orders["paid"] and not orders["accepted"]
        assert left["tea"] == opening["tea"] - orders["paid"]
        assert left["ann"] + left["ben"] == opening["ann"] + opening["ben"] - 10 * orders["paid"]

    World(seed).play(play)


# --- the pause --------------------------------------------------------------------------------------------------------


@story
async def test_running_reminders_finish_first_and_due_ones_wait(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await asyncio.sleep(10)
    shop.work_s = 5
    await hosts[0].run(shop.job.ref("running", timeout=30).submit, 0)
    await shop.fill(hosts[0], due_s=3)
    ops.host.disk.delay = 0.01
    backing_up = ops.back_up()
    await world.until(lambda: ("ended", "running", 1) in shop.events)
    ops.host.disk.delay = 3  # The pause outlasts its first lease.
    began = world.now
    await world.until(lambda: world.now > began + LEASE_S + 5)
    assert not backing_up.done() and shop.events == [("began", "running", 1), ("ended", "running", 1)]
    ops.host.disk.delay = 0
    await backing_up
    await asyncio.sleep(12)
    assert Counter(map(repr, shop.events[2:])) == Counter(map(repr, FIRED))


@pytest.mark.parametrize("is_concurrent", [False, True])
@story
async def test_a_backup_interrupts_only_a_long_function_which_counts_as_no_attempt(world, tmp_path, is_concurrent):
    shop, hosts, ops = await open_shop(world, tmp_path, concurrent_reminders=is_concurrent)
    shop.work_s = 1000
    await shop.fill(hosts[0], due_s=0)
    await world.until(lambda: len(shop.events) == 3)
    shop.work_s, began = 0, world.now
    await ops.back_up()
    assert FINISH_S <= world.now - began < FINISH_S + 3
    await asyncio.sleep(20)
    assert shop.events[3:] == FIRED[2:4]


@pytest.mark.parametrize("death", ["kill", "power_off"])
@story
async def test_the_pause_ends_by_itself_if_the_command_dies(world, tmp_path, death):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0], due_s=10)

    async def hang():  # A killed command would leave its files open in this OS process.
        admin = ops.host.node.entities._admin
        async with Pause(admin, await survey(admin, ops.target), is_restore=False).held(print):
            await asyncio.Event().wait()

    await ops.host.run(spawn, hang)
    await asyncio.sleep(60)
    assert not shop.events
    getattr(ops.host, death)()
    await asyncio.sleep(LEASE_S + 7)
    assert Counter(map(repr, shop.events)) == Counter(map(repr, FIRED))


@pytest.mark.costly
@pytest.mark.parametrize("change", ["restart", "newcomer", "frozen command"])
@story
async def test_a_backup_fails_if_a_reminder_may_have_run(world, tmp_path, change):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0])
    await ops.back_up()
    earlier = ops.file.read_bytes()
    ops.host.disk.delay = 2
    backing_up = ops.back_up()
    await asyncio.sleep(15)
    if change == "restart":
        hosts[2].kill()
        await hosts[2].start()
    elif change == "newcomer":
        world.cut(ops.host, world.host("n4"))  # Its pause comes too late.
        await world.start("n4", shop, contact_nodes=(hosts[0].name,), admin_nodes=ADMINS)
        await hosts[0].run(lambda: asyncio.gather(*(shop.job.ref(key, timeout=30).submit(0) for key in ascii_letters)))
        await world.until(lambda: shop.events)
        world.heal()
    else:
        ops.host.freeze(LEASE_S + 1)
    with pytest.raises(Refused, match=r"reminders may have run meanwhile.*Run it again"):
        await backing_up
    assert list(tmp_path.iterdir()) == [ops.file] and ops.file.read_bytes() == earlier
    ops.host.disk.delay = 0
    await ops.back_up()


@story
async def test_a_host_that_joins_meanwhile_waits_too(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await hosts[0].run(lambda: asyncio.gather(*(shop.job.ref(key, timeout=30).submit(30) for key in ascii_letters)))
    ops.host.disk.delay = 2
    backing_up = ops.back_up()
    await asyncio.sleep(15)
    await world.start("n4", shop, contact_nodes=(hosts[0].name,), admin_nodes=ADMINS)
    await asyncio.sleep(25)
    assert not shop.events and not backing_up.done()
    assert (await backing_up).parts["job"] == (52, 0)
    await world.until(lambda: len(shop.events) == 2 * 52, within=10)


@story
async def test_backups_share_the_cluster_but_a_restore_runs_alone(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    other = await operator(world, hosts[1], tmp_path / "other")
    await shop.fill(hosts[0], due_s=20)
    ops.host.disk.delay = 2
    backing_up = ops.back_up()
    await asyncio.sleep(15)
    await other.back_up()
    with pytest.raises(Refused, match=f"{ops.host.name} runs a backup"):
        await other.restore()
    await asyncio.sleep(15)
    assert not shop.events
    await backing_up


@story
async def test_the_reminders_of_a_restore_that_broke_off_wait_for_the_next_one(world, tmp_path, monkeypatch):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0], due_s=10)
    await ops.back_up()
    hosts = await begin_anew(world, hosts, shop)
    ops = await operator(world, hosts[0], ops.file)
    restore = Changes.restore

    async def fail_for_tenants(self, request):
        if b"acme" in request.entries[0][0]:
            raise unavailable("the store is away")
        return await restore(self, request)

    with monkeypatch.context() as patch, pytest.raises(StateUnavailable):
        patch.setattr(Changes, "restore", fail_for_tenants)
        await ops.restore()
    await hosts[0].run(hosts[0].node.reminders.remind_after, "of the new cluster", 1)
    await asyncio.sleep(100)
    assert shop.events == [("heard", "of the new cluster", None)]
    assert (await ops.restore()).skips == []
    await asyncio.sleep(20)
    assert Counter(map(repr, shop.events[1:])) == Counter(map(repr, FIRED))
    assert await states(hosts[0], "tenant") == {"acme": ["first", "second"]}


# --- what is refused --------------------------------------------------------------------------------------------------


@story
async def test_the_advice_on_a_closed_map_can_be_pasted_into_a_shell(world, tmp_path):
    _, hosts, ops = await open_shop(world, tmp_path)
    await hosts[0].run(lambda: hosts[0].node.maps.open("old; prices", persist=True))
    await hosts[0].run(hosts[0].node.maps.close, "old; prices")
    with pytest.raises(Refused) as refusal:
        await ops.back_up()
    _, _, advice = str(refusal.value).partition("pass ")
    assert shlex.split(advice) == ["--without", "old; prices"]


@story
async def test_what_cannot_be_read_fails_the_backup(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0], due_s=1000)
    await ops.back_up()
    earlier = ops.file.read_bytes()

    async def fails(error, text, **options):
        with pytest.raises(error, match=text):
            await ops.back_up(**options)
        assert list(tmp_path.iterdir()) == [ops.file] and ops.file.read_bytes() == earlier

    for host in hosts:
        await host.run(host.node.maps.close, "settings")
    await fails(Refused, "has a file of the map 'settings'.*--without settings")
    for host in hosts[1:]:
        host.power_off()
    await fails(Refused, "stays as it is.*majority", without=["settings"])
    await hosts[0].stop()
    await hosts[0].start(lambda node: node.maps.open("settings", persist=True))
    ops = await operator(world, hosts[0], ops.file)
    await fails(Refused, "has reached none of")
    await world.start("web", contact_nodes=(hosts[0].name,))
    await asyncio.sleep(5)
    await fails(Refused, "the kind 'job' has saved states, but no living node hosts it")
    assert set((await ops.back_up(without=["job", "tenant"])).parts) == {"settings", "reminders"}


@pytest.mark.parametrize(
    ("end", "counts"),
    [
        ("stops", False),
        ("writes and stops", False),
        ("keeps a map to itself", True),
        ("is killed", True),
        ("stops behind a cut", True),
        ("returns and is killed", True),
    ],
)
@story
async def test_a_former_member_may_have_newer_data_unless_it_has_delivered_all(world, tmp_path, end, counts):
    shop = await world.start("shop", lambda node: node.maps.open("prices", persist=True), admin_nodes=ADMINS)
    script = await world.start("script", contact_nodes=(shop.name,))
    await asyncio.sleep(3)
    if end in ("writes and stops", "keeps a map to itself"):
        name = "prices" if end == "writes and stops" else "notes"
        await script.run(lambda: script.node.maps.open(name, persist=True).update(tea=3))
    elif end == "stops behind a cut":
        world.cut(shop, script)
    elif end == "returns and is killed":
        await script.restart()
        await asyncio.sleep(3)
    if end.endswith("killed"):
        script.kill()
    await script.stop()
    await asyncio.sleep(3)
    await shop.restart()
    ops = await operator(world, shop, tmp_path / "backup")
    if counts:
        with pytest.raises(Refused, match=f"has reached none of {script.name}"):
            await ops.back_up()
    else:
        assert (await ops.back_up()).parts["prices"] == (end == "writes and stops", 0)


@story
async def test_both_kinds_of_reminders_keep_their_attempts(world, tmp_path):
    class Failing(Shop):
        async def _mail(self, key, payload):
            attempts["function"].append(attempt())
            raise OSError("the mail server is away")

    async def fail(self, name):
        attempts["entity"].append(attempt())
        raise OSError("the bank is away")

    attempts, shop = {"function": [], "entity": []}, Failing()
    shop.job.handle_reminder = fail
    hosts = await world.cluster(2, shop, admin_nodes=ADMINS)
    await shop.fill(hosts[0], due_s=0)
    ops = await operator(world, hosts[0], tmp_path / "backup")
    await world.until(lambda: all(len(each) >= 6 for each in attempts.values()), 120)
    assert (await ops.back_up()).parts["reminders"] == (1, 0)
    host, _ = await begin_anew(world, hosts, shop)
    await (await operator(world, host, ops.file)).restore()
    await world.until(lambda: all(len(each) >= 8 for each in attempts.values()), 300)
    assert all(each == list(range(1, len(each) + 1)) for each in attempts.values())


async def assert_kept(ops, text, **options):
    """The backup fails, and changes nothing in the folder of its file."""
    earlier = {file: file.read_bytes() for file in ops.file.parent.iterdir()}
    with pytest.raises(Refused, match=f"stays as it is.*{text}"):
        await ops.back_up(**options)
    assert {file: file.read_bytes() for file in ops.file.parent.iterdir()} == earlier


@pytest.mark.costly
@pytest.mark.parametrize("doubt", ["no initialized cluster", "majority", "has reached none"])
@pytest.mark.parametrize("is_seed", [True, False], ids=["former members", "contacts"])
@story
async def test_a_source_in_doubt_replaces_no_file_but_fills_a_new_one(world, tmp_path, doubt, is_seed):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0], due_s=10_000)
    await ops.back_up()
    await asyncio.sleep(5)
    source = hosts[0 if is_seed else 1]
    if doubt == "no initialized cluster":
        source, *_ = await begin_anew(world, hosts, shop, auto_init=False)
        await source.run(lambda: source.node.maps.open("settings").update(SETTINGS))
    else:
        for host in hosts:
            if host is not source:
                host.power_off()
    if doubt == "has reached none":
        await source.restart()
    ops = await operator(world, source, ops.file)
    await assert_kept(ops, doubt)
    await assert_kept(ops, doubt, overwrite=True)

    ops.file = tmp_path / "rescued"
    with pytest.raises(Refused, match=f"is written, but may lack data.*{doubt}"):
        await ops.back_up()
    host, *_ = await begin_anew(world, hosts, shop)
    await (await operator(world, host, ops.file)).restore()
    assert await settings(host) == SETTINGS


@story
async def test_the_states_of_one_disk_are_rescued(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0], due_s=10_000)
    await asyncio.sleep(5)
    for host in hosts[0], hosts[2]:
        host.power_off()
    await hosts[1].restart()
    await asyncio.sleep(30)
    for kind in "job", "tenant":
        await hosts[1].run(hosts[1].node.entities.forget_host, kind, accept_loss=True)
    with pytest.raises(Refused, match="is written"):
        await (await operator(world, hosts[1], ops.file)).back_up()
    host, *_ = await begin_anew(world, hosts, shop)
    await (await operator(world, host, ops.file)).restore()
    assert await states(host, "tenant") == {"acme": ["first"]}


def open_prices(node):
    node.maps.open("prices", persist=True)


@pytest.mark.parametrize("pack", [bytes, gzip.compress])
@story
async def test_a_backup_lacks_nothing_that_its_file_had(world, tmp_path, pack):
    def billing_app(node):
        open_prices(node)
        node.entities.register(Shop().job, store=Database())

    host = await world.start("shop", admin_nodes=ADMINS)
    billing = await world.start("billing", billing_app, admin_nodes=ADMINS, contact_nodes=(host.name,))
    ops = await operator(world, host, tmp_path / "backup")
    await world.until(lambda: billing.node.ready)
    assert {"job", "prices"} <= (await ops.back_up()).parts.keys()
    ops.file.write_bytes(pack(ops.file.read_bytes()))
    await billing.stop()
    await assert_kept(ops, "the kind 'job', the map 'prices'.*pass --without job --without prices$")
    await assert_kept(ops, "pass --without prices$", without=["job"])
    await ops.back_up(without=["job", "prices"])
    await ops.back_up()


@pytest.mark.parametrize("other", ["deletes it too", "keeps it", "opens it later"])
@story
async def test_a_deleted_map_is_no_loss_unless_an_absent_node_has_it(world, tmp_path, other):
    first, second = await world.cluster(2, admin_nodes=ADMINS)
    ops = await operator(world, first, tmp_path / "backup")
    for host in [first] if other == "opens it later" else [first, second]:
        await host.run(open_prices, host.node)
    await ops.back_up()
    assert await first.run(first.node.maps.delete, "prices")
    if other == "deletes it too":
        await second.run(second.node.maps.delete, "prices")
        await first.restart()
        await world.until(lambda: second.name in first.node.members())
        assert "prices" not in (await (await operator(world, first, ops.file)).back_up()).parts
    else:
        await second.run(open_prices, second.node)
        await asyncio.sleep(1)
        assert "prices" in (await ops.back_up()).parts
        await second.stop()
        await assert_kept(ops, "the map 'prices'")


@pytest.mark.parametrize("asked", ["host", "worker"])
@story
async def test_init_names_the_missing_step_while_a_worker_remembers_the_hosts(world, tmp_path, asked):
    shop = Shop()
    worker = await world.start("worker", admin_nodes=ADMINS, auto_init=False)
    host = await world.start("host", shop, admin_nodes=ADMINS, auto_init=False, contact_nodes=(worker.name,))
    assert await worker.run(worker.node.entities.init)
    await shop.fill(host, due_s=10_000)
    ops = await operator(world, host, tmp_path / "backup")
    await ops.back_up()
    target = host if asked == "host" else worker
    assert not await target.run(target.node.entities.init)
    host.power_off()
    host.disk.wipe()
    await host.start()
    await asyncio.sleep(20)
    with pytest.raises(Refused) as refusal:
        await target.run(target.node.entities.init)
    for kind in "job", "tenant":
        assert f"barrel entities forget-host {host.name} {kind}" in str(refusal.value)
        await host.run(host.node.entities.forget_host, kind, accept_loss=True)
    await (await operator(world, host, ops.file)).restore()
    assert await states(host, "tenant") == {"acme": ["first"]}


@story
async def test_a_full_disk_that_has_refused_a_write_is_backed_up(world, tmp_path):
    shop, (host,), ops = await open_shop(world, tmp_path, 1)
    await shop.fill(host, due_s=1000)
    host.fill_disk(100)
    await ops.host.run(lambda: ops.host.node.maps.open("settings").update(late=1))
    await asyncio.sleep(5)
    assert (await ops.back_up()).parts["settings"] == (len(SETTINGS) + 1, 0)


@story
async def test_a_backup_goes_on_without_a_member_that_has_just_died(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0])
    hosts[2].power_off()
    assert (await ops.back_up()).parts["tenant"] == (1, 0)


@story
async def test_a_cluster_that_lacks_a_part_gets_nothing(world, tmp_path):
    shop, hosts, ops = await open_shop(world, tmp_path, 1)
    await shop.fill(hosts[0])
    await ops.back_up()

    def half(node):
        node.entities.register(shop.job)
        node.maps.open("settings")

    (host,) = await begin_anew(world, hosts, half)
    ops = await operator(world, host, ops.file)
    with pytest.raises(Refused, match=r"nothing was restored.*kind 'tenant'.*map 'settings' open with persist=True"):
        await ops.restore()
    assert await states(host, "job") == {} and await settings(host) == {}
    assert set((await ops.restore(without=["tenant", "settings"])).parts) == {"job", "reminders"}


@story
async def test_only_nodes_that_have_something_need_admin_nodes(world, tmp_path):
    _, hosts, ops = await open_shop(world, tmp_path, 1)
    web = await world.start("web", contact_nodes=(hosts[0].name,))
    await asyncio.sleep(5)
    await ops.back_up()
    await web.run(lambda: web.node.maps.open("sessions", persist=True))
    for command in (ops.back_up, ops.restore):
        with pytest.raises(Refused, match=f"on {web.name}: add it to the admin_nodes"):
            await command()
    admin = web.node.entities._admin
    for request in [
        wire.Survey(is_needed=False),
        wire.Pause(1, is_restore=False, renews=False),
        wire.ReadTable("settings", 0),
        wire.WriteTable(None, (), overwrites=True),
    ]:
        with pytest.raises(Refused, match="admin_nodes"):
            await web.run(admin.ask_node, Atom(hosts[0].name), request)


@story
async def test_a_cluster_that_was_never_initialized_has_its_maps_backed_up(world, tmp_path):
    (host,) = await world.cluster(1, Shop(), admin_nodes=ADMINS, auto_init=False)
    ops = await operator(world, host, tmp_path / "backup")
    await host.run(lambda: host.node.maps.open("settings").update(a=1))
    assert (await ops.back_up(without=["job", "tenant"])).parts == {"settings": (1, 0), "reminders": (0, 0)}
    assert (await ops.restore()).skips == []


@story
async def test_a_damaged_file_restores_all_or_nothing(world, tmp_path):
    shop, (host,), ops = await open_shop(world, tmp_path, 1)
    await host.run(shop.tenant.ref("acme", timeout=30).enqueue, "first")
    await host.run(lambda: host.node.maps.open("settings").update(a=1))
    await host.run(host.node.reminders.remind_after, "tick", 3000)
    counts = (await ops.back_up()).parts
    whole = ops.file.read_bytes()
    for size in range(0, len(whole), 13):
        ops.file.write_bytes(whole[:size])
        with pytest.raises(ConfigError, match=r"damaged|not a backup"):
            await ops.restore(overwrite=True)
    for at in range(0, len(whole), 3):
        ops.file.write_bytes(whole[:at] + bytes([whole[at] ^ (1 << at % 8)]) + whole[at + 1 :])
        seen = Seen()
        restoring = commands.restore(ops.host.node.entities._admin, ops.target, ops.file, seen, overwrite=True)
        try:
            await ops.host.run(lambda restoring=restoring: restoring)
        except ConfigError:
            assert not seen.parts
        else:  # Such as the date of a member.
            assert seen.parts == counts
    assert await states(host, "tenant") == {"acme": ["first"]} and await settings(host) == {"a": 1}


@story
async def test_the_files_of_a_kind_and_of_a_cluster_are_told_apart(world, tmp_path):
    shop, (host,), ops = await open_shop(world, tmp_path, 1)
    await shop.fill(host)
    await host.run(host.node.entities.backup, "job", ops.file)
    with pytest.raises(ConfigError, match="restore it with `barrel entities restore`"):
        await ops.restore()
    with pytest.raises(ConfigError, match="is no backup of a cluster"):
        await ops.back_up()
    await ops.back_up(overwrite=True)
    with pytest.raises(ConfigError, match="needs `barrel restore`"):
        await host.run(host.node.entities.restore, "job", ops.file)
    with zipfile.ZipFile(ops.file) as archive:
        part = archive.extract("entities/job.states", tmp_path)
    assert (await host.run(host.node.entities.restore, "job", part, overwrite=True)).written == 1


@story
async def test_what_a_failed_backup_has_left_in_a_pipe_is_refused(world, tmp_path):
    class Pipe(io.RawIOBase):
        def write(self, data):
            written.extend(data)
            return len(data)

    shop, hosts, ops = await open_shop(world, tmp_path)
    await shop.fill(hosts[0])
    written, file, ops.file = bytearray(), ops.file, Pipe()
    ops.host.disk.delay = 1
    backing_up = ops.back_up()
    await world.until(lambda: b"reminders.table" in written)
    hosts[2].kill()
    with pytest.raises(BarrelError):
        await backing_up
    file.write_bytes(written)
    ops.file, ops.host.disk.delay = file, 0
    with pytest.raises(ConfigError, match="damaged"):
        await ops.restore()


@story
async def test_a_restore_renews_no_key_of_a_map(world, tmp_path):
    def sessions(node):
        return node.maps.open("sessions", persist=True, ttl_ms=3600_000)

    async def skip(seconds):
        for host in world.hosts.values():
            host.jump_clock(seconds)
        await asyncio.sleep(1)
        return [await host.run(dict, sessions(host.node)) for host in hosts]

    hosts = await world.cluster(2, sessions, admin_nodes=ADMINS)
    ops = await operator(world, hosts[0], tmp_path / "backup")
    await hosts[0].run(sessions(hosts[0].node).update, old=1)
    await skip(1800)
    await hosts[0].run(sessions(hosts[0].node).update, new=2, removed=3)
    await ops.back_up()
    await hosts[0].run(sessions(hosts[0].node).pop, "removed")
    await skip(1801)
    seen = await ops.restore()
    assert (seen.parts["sessions"], seen.expired_keys) == ((1, 1), 1)
    assert await skip(0) == [{"new": 2, "removed": 3}] * 2

    for host in hosts:
        host.kill()
        host.disk.wipe()
    await asyncio.gather(*(host.start() for host in hosts))
    await asyncio.sleep(20)
    await ops.restore()
    assert await skip(0) == [{"new": 2, "removed": 3}] * 2
    assert await skip(1800) == [{}] * 2
