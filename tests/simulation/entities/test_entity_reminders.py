"""The reminders that entities set for themselves, with the embedded store and with a store outside of the hosts."""

import asyncio
import logging
from collections import Counter
from dataclasses import dataclass

import pytest

from barrel_p2p import CallError, Entity, GenServer, NotInProcess, Refused, Stop, call, entity, method
from barrel_p2p.entities.admin import listings
from barrel_p2p.entities.reminders import alarms
from barrel_p2p.storage.contract import unavailable
from barrel_p2p.storage.due import due_of
from barrel_p2p.testing.world import World
from harness.internals import service_behind
from harness.storage.bits import query
from harness.storage.database import Database
from harness.stories import story

FILE = "entities/cart.db"
KEYS = [f"cart {number}" for number in range(8)]


def carts(store, woken, then=None):
    class Cart(GenServer):
        async def init(self, key, state=None):
            self.key, self.saves = key, state or 0

        async def handle_call(self, request, from_):
            if request == "save":
                self.saves += 1
                return await self.save(self.saves)
            pause, reminders = request
            await asyncio.sleep(pause)
            try:
                await asyncio.gather(*(self.remind_after(*each) for each in reminders))
            except ValueError as error:
                raise Refused(str(error)) from None

        async def handle_reminder(self, name):
            woken.append((self.key, name))
            return then and await then(self, name)

    return lambda node: node.entities.register("cart", Cart, store=store, idle_timeout=3)


def remind(host, key, *reminders, pause=0):
    return host.run(call, entity("cart", key), (pause, list(reminders)), 60)


def is_clean(hosts, store):
    """Whether no record has a reminder, and the cluster's table has none."""
    if store is None:
        states = [state for host in hosts for (state,) in query(host.disk.open[FILE], "SELECT data FROM states")]
    else:
        states = [state for _, state in store.rows.values()]
    tables = [service_behind(host.node.reminders).copy for host in hosts]
    return not any(map(due_of, states)) and not any(table.entries() for table in tables)


either_store = pytest.mark.parametrize("make_store", [lambda: None, Database], ids=["embedded", "database"])


@pytest.mark.slow
@either_store
@pytest.mark.parametrize("fault", ["idle", "rolling restart", "one is killed", "power failure"])
def test_a_reminder_wakes_its_entity_once(make_store, fault):
    async def play(world):
        woken, store = [], make_store()
        hosts = await world.cluster(3, carts(store, woken))
        await asyncio.sleep(6)
        for key in KEYS:
            await remind(hosts[0], key, ("expire", 10), ("nudge", 12))
        lost = {"one is killed": hosts[:1], "power failure": hosts}.get(fault, [])
        for host in lost:
            host.power_off()
            if store:
                host.disk.wipe()
        await asyncio.sleep(9)
        assert not woken
        # Without its disk and contacts, the seed would be a cluster of its own for a moment, and fire reminders too.
        contacts = {"contact_nodes": [hosts[1].name]} if store and fault == "one is killed" else {}
        for host in lost:
            await host.start(**contacts)
        for host in hosts if fault == "rolling restart" else ():
            await host.restart()
            await asyncio.sleep(2)
        await world.until(lambda: len(woken) >= 2 * len(KEYS) and is_clean(hosts, store))
        assert sorted(woken) == [(key, name) for key in KEYS for name in ("expire", "nudge")]
        assert not [line for line in world.log if line.level >= logging.ERROR]

    World().play(play)


@pytest.mark.slow
@either_store
def test_a_reminder_that_is_replaced_while_it_waits_in_the_mailbox_does_not_run(make_store):
    async def play(world):
        woken = []
        hosts = await world.cluster(2, carts(make_store(), woken))
        await asyncio.sleep(6)
        await remind(hosts[0], "ann", ("expire", 1))
        await remind(hosts[0], "ann", ("expire", 20), pause=5)
        await asyncio.sleep(19)
        assert not woken
        await asyncio.sleep(10)
        assert woken == [("ann", "expire")]

    World().play(play)


@either_store
def test_a_crash_is_retried_and_the_callback_can_set_its_reminder_again_or_stop(make_store):
    async def play(world):
        woken, store = [], make_store()

        async def then(cart, name):
            if len(woken) == 1:
                raise OSError("the mail server is away")
            return await cart.remind_after(name, 0) if len(woken) < 4 else Stop("normal")

        host = await world.start("alone", carts(store, woken, then))
        await remind(host, "ann", ("mail", 0))
        await world.until(lambda: is_clean([host], store))
        assert len(woken) == 4
        for mistake in (("", 1), ("mail", "soon"), ("mail", float("inf"))):
            with pytest.raises(Refused):
                await remind(host, "ann", mistake)

    World().play(play)


@pytest.mark.slow
@either_store
@pytest.mark.parametrize("make_target", [lambda: None, Database], ids=["to embedded", "to database"])
def test_a_backup_has_the_reminders(make_store, make_target, tmp_path, monkeypatch):
    monkeypatch.setattr(listings, "PAGE_BYTES", 100)

    async def play(world):
        woken, target, file = [], make_target(), tmp_path / "carts"
        old = await world.start("old", carts(make_store(), []), admin_nodes=("ops@*",))
        ops = await world.start("ops", contact_nodes=(old.name,))
        many = [f"payment {number}" for number in range(10)]
        await remind(old, "ann", *((name, 50) for name in many))
        for key in (b"no state", "moved on", "half restored"):
            await remind(old, key, ("expire", 50), ("nudge", 50))
        for key in ("ann", "moved on", "half restored"):
            await old.run(call, entity("cart", key), "save")
        assert await ops.run(ops.node.entities.backup, "cart", file) == 3
        old.power_off()

        new = await world.start("new", carts(target, woken))
        for key in ("moved on", "moved on", "half restored"):
            await new.run(call, entity("cart", key), "save")
        await remind(new, "half restored", ("nudge", 200))
        await new.run(new.node.entities.restore, "cart", file)
        await asyncio.sleep(20)
        assert not woken
        await asyncio.sleep(80)
        others = [(b"no state", "expire"), (b"no state", "nudge"), ("half restored", "expire")]
        assert Counter(woken) == Counter([("ann", name) for name in many] + others)

        woken.clear()
        await new.run(new.node.entities.restore, "cart", file, overwrite=True)
        await asyncio.sleep(20)
        assert {("moved on", "expire"), ("half restored", "nudge")} <= set(woken) and is_clean([new], target)

    World().play(play)


@pytest.mark.slow
@story
async def test_hosts_without_disks_wait_for_a_database_that_is_down(world):
    woken, store = [], Database()
    host = await world.start("alone", carts(store, woken))
    await remind(host, "ann", ("expire", 1))
    host.kill()
    host.disk.wipe()
    store.is_down = True
    await host.start()
    await asyncio.sleep(30)
    assert len([line for line in world.log if "wait until their store" in line.text]) == 1
    store.is_down = False
    await world.until(lambda: woken)


@story
async def test_only_an_entity_with_the_callback_can_set_a_reminder(world):
    class Forgetful(GenServer):
        async def handle_call(self, request, from_):
            try:
                await self.remind_after("expire", 1)
            except (TypeError, RuntimeError) as error:
                return str(error)

    host = await world.start("alone", lambda node: node.entities.register("cart", Forgetful))
    assert "handle_reminder" in await host.run(call, entity("cart", "ann"), "set", 60)
    assert "no entity" in await host.run(call, await host.run(Forgetful.start), "set")


@pytest.mark.slow
@pytest.mark.parametrize("store", [None, Database], ids=["embedded", "database"])
def test_init_does_not_replace_the_reminder_that_has_woken_the_entity(store):
    woken = []

    async def play(world):
        class Feed(GenServer):
            async def init(self, key, state=None):
                await self.remind_after("poll", 30)

            async def handle_call(self, request, from_):
                pass

            async def handle_reminder(self, name):
                woken.append(world.now)

        options = {"store": store and store(), "idle_timeout": 3}
        hosts = await world.cluster(2, lambda node: node.entities.register("feed", Feed, **options))
        await hosts[0].run(call, entity("feed", "news"), "start", 60)
        await asyncio.sleep(20)
        await hosts[0].run(call, entity("feed", "news"), "start again", 60)  # the reminder isn't due, and is replaced
        since = world.now
        await asyncio.sleep(100)
        assert [round((time - since) / 10) for time in woken] == [3, 6, 9]

    World().play(play)


@dataclass
class Mail:
    to: str
    tries: tuple[int, ...]


class Outbox(Entity):
    kind = "outbox"
    idle_timeout = 3
    sent: list = None

    async def init(self, key):
        pass

    @method
    async def plan(self, name, seconds, payload=None):
        await self.remind_after(name, seconds, payload=payload)

    @method(atomic=True)
    async def plan_once(self, name, seconds):
        await self.plan(name, seconds)

    @method
    async def cancel(self, name, pause=0):
        await asyncio.sleep(pause)
        await self.cancel_reminder(name)

    async def handle_reminder(self, name, payload: Mail | None):
        self.sent.append((self.key, name, payload))
        if name == "broken":
            raise OSError("the mail server is away")
        if name == "hanging":
            await asyncio.sleep(1000)


@pytest.fixture
def sent(monkeypatch):
    monkeypatch.setattr(Outbox, "sent", [])
    return Outbox.sent


@pytest.mark.slow
@either_store
@story
async def test_a_reminder_has_a_payload_and_can_be_cancelled_or_deleted(world, sent, make_store):
    store = make_store()
    host, *_ = await world.cluster(3, lambda node: node.entities.register(Outbox, store=store))
    ann, mail = Outbox.ref("ann", timeout=30), Mail("ann@example.org", (1, 2))
    for name, seconds, payload in ("mail", 2000, mail), ("plain", 20, None), ("cancelled", 1, None):
        await host.run(ann.plan, name, seconds, payload)
    await host.run(ann.cancel, "cancelled", 5)  # it is due, and waits in the mailbox
    await host.run(ann.cancel, "unknown")
    for key in "kept", "deleted":
        await host.run(Outbox.ref(key).plan, "plain", 20)
        assert not await host.run(host.node.entities.delete, Outbox, key, reminders=key == "deleted")
    await asyncio.sleep(2010)
    assert sent == [("ann", "plain", None), ("kept", "plain", None), ("ann", "mail", mail)]
    with pytest.raises(CallError, match="may take 65536"):
        await host.run(ann.plan, "large", 1, bytes(1 << 16))


@pytest.mark.slow
@story
async def test_reminders_that_fail_or_hang_delay_no_others(world, sent):
    (host,) = await world.cluster(1, lambda node: node.entities.register(Outbox))
    for key in range(150):
        await host.run(Outbox.ref(key).plan, "hanging", 5)
    await host.run(Outbox.ref("ann").plan, "broken", 6)
    await host.run(Outbox.ref("ann").plan, "plain", 100)
    await asyncio.sleep(101)
    assert Counter(name for _, name, _ in sent) == {"hanging": 150, "broken": 7, "plain": 1}
    host.kill()


@story
async def test_a_reminder_does_not_wait_for_the_next_scan_after_a_short_outage(world, sent):
    store = Database()
    (host,) = await world.cluster(1, lambda node: node.entities.register(Outbox, store=store))
    await host.run(Outbox.ref("ann").plan, "plain", 700)
    await asyncio.sleep(699)
    store.is_down = True
    await asyncio.sleep(2)
    store.is_down = False
    await asyncio.sleep(20)
    assert len(sent) == 1


@story
async def test_a_reminder_does_not_wait_for_the_next_scan_behind_later_ones(world, sent, monkeypatch):
    monkeypatch.setattr(alarms, "MAX_TIMES", 5)
    (host,) = await world.cluster(1, lambda node: node.entities.register(Outbox, store=Database()))
    for key in range(5):
        await host.run(Outbox.ref(key).plan, "plain", 1000)
    await host.run(Outbox.ref("ann").plan, "plain", 1)
    await asyncio.sleep(2)
    assert len(sent) == 1


@story
async def test_a_reminder_does_not_wait_for_the_next_scan_if_its_write_seemed_to_fail(world, sent):
    class Doubtful(Database):
        async def write(self, claim, state):
            await super().write(claim, state)
            if b"doubtful" in (state or b"") and not failed:
                failed.append(claim)
                raise unavailable("The answer was lost.")

    failed = []
    (host,) = await world.cluster(1, lambda node: node.entities.register(Outbox, store=Doubtful()))
    await host.run(Outbox.ref("bob").plan, "plain", 1000)
    await asyncio.sleep(5)
    await host.run(Outbox.ref("ann").plan_once, "doubtful", 1)
    await asyncio.sleep(2)
    assert failed and len(sent) == 1


@pytest.mark.costly
@pytest.mark.slow
@story
async def test_a_host_holds_only_its_own_reminders_that_are_due_soon(world, sent, monkeypatch):
    monkeypatch.setattr(alarms, "MAX_TIMES", 20)
    hosts = await world.cluster(3, lambda node: node.entities.register(Outbox))
    held = [service_behind(host.node.entities).hosts["outbox"].alarms._times for host in hosts[1:]]

    async def plan():
        await asyncio.gather(*(Outbox.ref(key, timeout=60).plan("plain", 120) for key in range(600)))

    await hosts[0].run(plan)
    hosts[0].kill()
    await asyncio.sleep(60)
    assert not any(held) and not any(service_behind(host.node.reminders).copy.entries() for host in hosts[1:])
    await asyncio.sleep(55)
    assert [len(times) for times in held] == [20, 20] and not sent
    await asyncio.sleep(10)
    assert sorted(key for key, _, _ in sent) == list(range(600))


@story
async def test_a_reminder_that_waits_in_an_ending_process_goes_to_its_successor_at_once(world):
    class Cart(Entity):
        kind = "cart"

        async def init(self, key, state=None):
            pass

        @method
        async def close(self):
            await self.remind_after("expire", 0)
            await asyncio.sleep(0.1)
            return Stop("normal", None)

        async def handle_reminder(self, name):
            woken.append(name)

    woken = []
    host = await world.start("host", lambda node: node.entities.register(Cart))
    await host.run(Cart.ref("ann").close)
    await asyncio.sleep(0.1)
    assert woken == ["expire"]


async def test_an_entity_without_a_node_names_the_test_kit():
    for use in Outbox().save(1), Outbox().plan("mail", 1), Outbox().cancel("mail"):
        with pytest.raises(NotInProcess, match="LocalCluster"):
            await use
