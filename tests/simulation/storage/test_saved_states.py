"""Operators list, delete, back up and restore the states of the embedded store, and forget hosts."""

# ruff: noqa: ASYNC110, ASYNC240  (time is simulated)

import asyncio
import gzip
import tempfile
from dataclasses import dataclass
from pathlib import Path

import pytest

from barrel_p2p import (
    NOREPLY,
    Atom,
    ConfigError,
    DecodeError,
    GenServer,
    NodeDown,
    Refused,
    StateUnavailable,
    call,
    entity,
    sendable,
)
from barrel_p2p.entities.admin import listings, wire
from barrel_p2p.term.codec import decode
from harness.internals import service_behind
from harness.stories import story

KIND = "cart"
FIRST_BACKUP = bytes.fromhex(  # of version 1, which has no reminders
    "62617272656c5f703270207374617465730a0001000463617274000900000012e56d00000003616e6e836c000000014d00000003087465"
    "616a836a0000000000008ea6eb5890f69e8d02513577e43a69fab76370e13d3e49f6a3d68352380a31d6"
)


class Cart(GenServer):
    async def init(self, key, state=None):
        self.items = state or []

    async def handle_call(self, request, from_):
        match request:
            case ("add", item):
                self.items.append(item)
                await self.save(self.items)
            case ("keep", item):
                self.items.append(item)
        return self.items

    async def handoff(self):
        return self.items or NOREPLY


def shop(node):
    node.entities.register(KIND, Cart)


def ask(host, key, *request):
    return host.run(call, entity(KIND, key), request, timeout=30)


def do(host, method, *arguments, **options):
    return host.run(getattr(host.node.entities, method), KIND, *arguments, **options)


def keys(host, **options):
    async def collect():
        return [key async for key in host.node.entities.keys(KIND, **options)]

    return host.run(collect)


async def shops(world, size, **options):
    hosts = await world.cluster(size, shop, **options)
    await world.until(lambda: all(host.node.ready for host in hosts))
    while sum(host.votes for host in await do(hosts[0], "hosts")) < size:
        await asyncio.sleep(0.5)
    return hosts


async def lose(*hosts):
    for host in hosts:
        host.power_off()
    await asyncio.sleep(20)


@pytest.mark.slow
@story
async def test_other_nodes_need_to_be_admin_nodes(world):
    hosts = await shops(world, 2, admin_nodes=("ops@*",))
    ops, guest = [await world.start(name, contact_nodes=(hosts[0].name,)) for name in ("ops", "guest")]
    some = ["ann", 7, Atom("main"), ("eu", 1.5), b"\xff"]
    for key in some:
        await ask(guest, key, "add", "tea")
    for method, *arguments in [("state", "ann"), ("restart", "ann"), ("delete", "ann"), ("hosts",), ("forget_host",)]:
        with pytest.raises(Refused, match=f"{guest.name} may not .* admin_nodes"):
            await do(guest, method, *arguments)
    with pytest.raises(Refused, match="admin_nodes"):
        await keys(guest)
    assert sorted(map(repr, await keys(ops))) == sorted(map(repr, some))
    for key in some:  # their owner admits the other host, which is no admin node
        assert await do(ops, "state", key) == ["tea"]
        assert await do(ops, "restart", key) is True
        assert await do(ops, "delete", key) is True
        assert await ask(guest, key, "show") == []
    assert await keys(ops) == [] and await do(ops, "state", "ann") is None
    with pytest.raises(Refused, match=f"doesn't host 'cart'.*{hosts[0].name}"):
        await keys(ops, through=ops.name)
    with pytest.raises(StateUnavailable, match="no living host of 'cars'"):
        await ops.run(ops.node.entities.state, "cars", "ann")


@pytest.mark.slow
@story
async def test_a_deleted_state_comes_back_neither_by_an_answer_nor_by_a_handoff(world):
    hosts = await shops(world, 3)
    for number in range(6):
        await ask(hosts[1], number, "add", "tea")
        assert await do(hosts[0], "delete", number) is True
        assert not any(number in host.node.entities.running(KIND) for host in hosts)
        assert await ask(hosts[1], number, "show") == []
    assert await do(hosts[0], "delete", "nobody") is False
    await hosts[2].stop()
    assert await keys(hosts[0]) == []


@pytest.mark.slow
@story
async def test_a_delete_wins_against_a_busy_entity(world):
    hosts = await shops(world, 3)
    acknowledged = []

    async def add():
        for number in range(150):
            outcome = (await asyncio.gather(ask(hosts[1], "ann", "add", number), return_exceptions=True))[0]
            acknowledged.extend([number] if isinstance(outcome, list) else [])

    adding = asyncio.create_task(add())
    for host in hosts:
        count = len(acknowledged) + 10
        await world.until(lambda count=count: len(acknowledged) >= count or adding.done())
        before = set(acknowledged)
        await do(host, "delete", "ann")
        assert not before & set(await ask(hosts[2], "ann", "show"))
    await adding


@pytest.mark.slow
@story
async def test_a_delete_waits_out_an_owner_that_it_cannot_reach(world):
    hosts = await shops(world, 3)
    owner = next(host for host in hosts if host.name == hosts[0].node.entities.owner(KIND, "ann"))
    other = next(host for host in hosts if host is not owner)
    await ask(owner, "ann", "add", "tea")
    world.cut(owner, other)
    assert await do(other, "delete", "ann") is True
    assert await ask(owner, "ann", "show") == []


@pytest.mark.slow
@story
async def test_a_kind_that_has_never_saved(world):
    source = await world.start("source", shop)
    await ask(source, "ann", "add", "tea")
    hosts = await shops(world, 3)
    await ask(hosts[0], "ann", "keep", "unsaved")
    assert await do(hosts[1], "delete", "ann") is False
    assert await ask(hosts[0], "ann", "keep", "again") == ["again"]
    assert not any(service_behind(host.node.entities).hosts[KIND].states.has_saved() for host in hosts)
    with tempfile.TemporaryDirectory() as directory:
        await do(source, "backup", Path(directory, "carts"))
        assert (await do(hosts[1], "restore", Path(directory, "carts"))).written == 1
    assert await ask(hosts[0], "ann", "show") == ["tea"]


@sendable("tests.saved_states.Coupon")
@dataclass
class Coupon:
    code: str


@story
async def test_a_state_that_cannot_be_rebuilt_can_be_read_raw_and_deleted(world):
    host = await world.start("n1", shop)
    await ask(host, "ann", "add", Coupon("spring"))
    assert await do(host, "state", "ann") == [Coupon("spring")]
    with pytest.MonkeyPatch.context() as later_program:
        later_program.setattr(Coupon, "__init__", lambda self, code: 1 / 0)
        with pytest.raises(DecodeError, match="can't rebuild"):
            await do(host, "state", "ann")
        assert "spring" in repr(decode(await do(host, "state", "ann", raw=True)))
        assert await do(host, "delete", "ann") is True


@story
async def test_malformed_requests_and_answers_change_nothing(world):
    host = await world.start("n1", shop, admin_nodes=("ops@*",))
    ops = await world.start("ops", contact_nodes=(host.name,))
    await ask(ops, "ann", "add", "tea")
    good = wire.encode(wire.Question(1, KIND, wire.Delete(b"no key")))
    for message in [
        7,
        "text",
        good,
        *(good[:size] for size in range(len(good))),
        wire.encode(wire.Answer(1, wire.Result())),
    ]:
        await ops.run(ops.node.entities._admin.context.send, host.name, wire.SERVICE, message)
    await asyncio.sleep(1)
    assert await keys(ops) == ["ann"]


@pytest.mark.slow
@story
async def test_a_backup_of_many_pages_is_restored(world):
    host = await world.start("n1", shop, admin_nodes=("ops@*",))
    ops = await world.start("ops", contact_nodes=(host.name,))
    many = [f"{number:03}" * 300 for number in range(3 * listings.PAGE_BYTES // 900)]
    await asyncio.gather(*(ask(host, key, "add", key[:3]) for key in many))
    assert sorted(await keys(ops)) == many
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "carts")
        assert await do(ops, "backup", file) == len(many)
        assert list(Path(directory).iterdir()) == [file] and file.stat().st_mode & 0o077 == 0
        await do(ops, "delete", many[0])
        await ask(ops, many[1], "add", "later")
        await ask(ops, "new", "add", "tea")
        restored = await do(ops, "restore", file)
        assert (restored.written, restored.skipped) == (1, len(many) - 1)
        assert await ask(ops, many[0], "show") == ["000"] and await ask(ops, many[1], "show") == ["001", "later"]
        assert (await do(ops, "restore", file, overwrite=True)).written == len(many)
        assert await ask(ops, many[1], "show") == ["001"] and await ask(ops, "new", "show") == ["tea"]

        whole = file.read_bytes()
        ops.disk.delay = 1.0
        backing_up = do(ops, "backup", file)
        await world.until(lambda: len(list(Path(directory).iterdir())) == 2)
        host.power_off()
        with pytest.raises(NodeDown):
            await backing_up
        assert list(Path(directory).iterdir()) == [file] and file.read_bytes() == whole


@pytest.mark.slow
@story
async def test_a_damaged_backup_restores_nothing(world):
    host = await world.start("n1", shop)
    for key in ("ann", "ben"):
        await ask(host, key, "add", "tea")
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "carts")
        await do(host, "backup", file)
        for key in ("ann", "ben"):
            await do(host, "delete", key)
        with pytest.raises(ConfigError, match="backup of 'cart', not of 'order'"):
            await host.run(host.node.entities.restore, "order", file, through=host.name)
        whole = file.read_bytes()
        flipped = [whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :] for at in range(len(whole))]
        packed = [gzip.compress(whole)[:-5], gzip.compress(whole)[:12] + whole, gzip.compress(whole[:-1])]
        for damaged in [*(whole[:size] for size in range(len(whole))), *flipped, whole + b"\0", *packed]:
            file.write_bytes(damaged)
            with pytest.raises(ConfigError, match=r"damaged|not a backup|has version"):
                await do(host, "restore", file)
        for method in ("backup", "restore"):
            with pytest.raises(ConfigError, match="regular file"):
                await do(host, method, directory)
            with pytest.raises(ConfigError, match="No such file"):
                await do(host, method, Path(directory, "absent", "carts"))
    assert await keys(host) == []


@story
async def test_a_backup_destroys_no_other_file(world):
    host = await world.start("n1", shop)
    await ask(host, "ann", "add", "tea")
    of_cars = FIRST_BACKUP.replace(b"cart", b"cars")
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "carts")
        for content in (b"", FIRST_BACKUP, gzip.compress(FIRST_BACKUP)):
            file.write_bytes(content)
            await do(host, "backup", file)
        for content in (b"notes", of_cars):
            file.write_bytes(content)
            with pytest.raises(ConfigError, match="is no backup of this kind"):
                await do(host, "backup", file)
            assert [path.read_bytes() for path in Path(directory).iterdir()] == [content]
        await do(host, "backup", file, overwrite=True)
        file.write_bytes(gzip.compress(file.read_bytes()))
        assert (await do(host, "restore", file, overwrite=True)).written == 1


@pytest.mark.slow
@story
async def test_all_states_are_read_in_batches(world):
    (host,) = await shops(world, 1, admin_nodes=("ops@*",))
    ops = await world.start("ops", contact_nodes=(host.name,))
    await asyncio.gather(*(ask(host, key, "add", key) for key in range(100)))

    async def collect():
        return {key: state async for key, state in ops.node.entities.states(KIND)}

    assert await ops.run(collect) == {key: [key] for key in range(100)}


@story
async def test_a_backup_of_the_first_version_is_restored(world):
    host = await world.start("n1", shop)
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "carts").write_bytes(FIRST_BACKUP)
        assert (await do(host, "restore", Path(directory, "carts"))).written == 1
    assert await ask(host, "ann", "show") == ["tea"]


@pytest.mark.slow
@story
async def test_a_listing_that_the_host_has_dropped_fails(world):
    host = await world.start("n1", shop)
    await asyncio.gather(*(ask(host, str(number) * 2000, "add", 1) for number in range(10, 20)))

    async def begin_many():
        begun = [host.node.entities.keys(KIND) for _ in range(listings.MAX_LISTINGS + 1)]
        for listing in begun:
            await anext(listing)
        with pytest.raises(Refused, match="repeat it"):
            _ = [key async for key in begun[0]]
        assert {len([key async for key in listing]) for listing in begun[1:]} == {9}

    await host.run(begin_many)


@pytest.mark.slow
@story
async def test_forgetting_a_minority_loses_nothing(world):
    first, second, third = await shops(world, 3)
    await ask(first, "ann", "add", "tea")
    with pytest.raises(Refused, match="nothing to forget"):
        await do(first, "forget_host")
    await lose(third)
    with pytest.raises(Refused, match="is alive"):
        await do(first, "forget_host", second.name)
    with pytest.raises(Refused, match="not a missing host"):
        await do(first, "forget_host", "typo@host")
    assert [host.status for host in await do(first, "hosts")] == ["up", "up", "missing"]
    done = await do(second, "forget_host", third.name)
    assert (done.hosts, done.may_lose) == ((third.name,), False)
    assert [host.name for host in await do(first, "hosts")] == [first.name, second.name]
    assert await ask(first, "ann", "show") == ["tea"]


@pytest.mark.slow
@story
async def test_forgetting_a_majority_needs_consent_and_keeps_what_the_rest_has(world):
    first, second, *gone = await shops(world, 5)
    await ask(first, "ann", "add", "tea")
    await lose(*gone)
    names = [host.name for host in gone]
    with pytest.raises(StateUnavailable, match=f"barrel entities forget-host {first.name} cart"):
        await keys(first)
    with pytest.raises(Refused, match=f"{names[1]}, {names[2]} would be forgotten too"):
        await do(first, "forget_host", names[0], accept_loss=True)
    with pytest.raises(Refused, match="not accepted"):
        await do(first, "forget_host")
    plan = await do(first, "forget_host", dry_run=True, accept_loss=True)
    assert plan.may_lose and "For all keys, only a minority" in plan.text
    assert sum(host.status == "missing" for host in await do(first, "hosts")) == 3
    await do(first, "forget_host", *names, accept_loss=True)
    assert [(host.status, host.votes) for host in await do(second, "hosts")] == [("up", True)] * 2
    assert await ask(second, "ann", "add", "milk") == ["tea", "milk"]


@pytest.mark.slow
@story
async def test_a_new_host_leaves_the_forgetting_to_one_that_has_the_states(world):
    first, *gone = await shops(world, 3)
    await ask(first, "ann", "add", "tea")
    await lose(*gone)
    new = await world.start("new", shop, contact_nodes=(first.name,))
    await asyncio.sleep(5)
    assert ("joining", False) in [(host.status, host.votes) for host in await do(new, "hosts")]
    await do(new, "forget_host", accept_loss=True)
    assert await ask(new, "ann", "show") == ["tea"]


@story
async def test_a_host_that_may_not_found_a_roster_is_unblocked(world):
    contact = world.host("contact")
    host = await world.start("n1", shop, contact_nodes=(contact.name,))
    await asyncio.sleep(10)
    plan = await do(host, "forget_host", dry_run=True)
    assert plan.hosts == (contact.name,) and f"Every state on {contact.name} is lost" in plan.text
    await do(host, "forget_host", contact.name, accept_loss=True)
    assert await ask(host, "ann", "add", "tea") == ["tea"]


@pytest.mark.slow
@story
async def test_a_host_that_has_returned_with_an_empty_disk_is_forgotten_by_its_name(world):
    first, second, third = await shops(world, 3)
    await ask(first, "ann", "add", "tea")
    await lose(second, third)
    second.disk.wipe()
    await second.start()
    await asyncio.sleep(10)
    await do(first, "forget_host", second.name, third.name, accept_loss=True)
    assert await ask(second, "ann", "show") == ["tea"]


@story
async def test_a_living_node_that_no_longer_hosts_the_kind_is_forgotten_only_by_its_name(world):
    former = await world.start("former", shop)
    await ask(former, "ann", "add", "tea")
    await former.stop()
    await former.start(lambda node: None)
    host = await world.start("n1", shop, contact_nodes=(former.name,))
    await asyncio.sleep(10)
    with pytest.raises(Refused, match=f"{former.name} is alive.*name it"):
        await do(host, "forget_host", accept_loss=True)
    await do(host, "forget_host", former.name, accept_loss=True)
    assert await ask(host, "ann", "show") == []
