"""A map gives the right result or raises: before it has caught up, for a change inside a value, and at its end."""

import asyncio
import copy
import dataclasses
import gc
import heapq
import json
import pickle
import tracemalloc
from contextlib import suppress
from random import Random

import pytest

from barrel_p2p import Atom, Entity, MapClosed, NotConnected, NotSynced, method
from barrel_p2p.term.maps import TermMap
from harness.logs import warnings_of
from harness.samples import seeds
from harness.stories import story


def settings(host, **options):
    return host.node.maps.open("settings", **options)


def put(host, options=(), **entries):
    return host.run(lambda: settings(host, **dict(options)).update(entries))


def default_limit(host, **options):
    return host.run(lambda: settings(host, **options).setdefault("limit", 10))


PERSIST = {"persist": True}


# --- catching up ------------------------------------------------------------------------------------------------------


@story
async def test_setdefault_raises_until_the_map_has_caught_up(world):
    old, new = await world.cluster(2)
    await put(old, limit=5000)
    with pytest.raises(NotSynced, match=r"await m\.synced\(\)"):
        await default_limit(new)
    assert settings(new).get("missing") is None
    await new.run(settings(new).synced)
    assert await default_limit(new) == 5000
    assert await new.run(settings(new).setdefault, "other", 1) == 1


def has_key(m):
    return "limit" in m


def lacks_nothing(m):
    with suppress(KeyError):
        return m["limit"]


@pytest.mark.slow
@pytest.mark.parametrize("read", [has_key, lacks_nothing, lambda m: m.get("limit")])
@story
async def test_a_key_that_a_read_has_missed_takes_no_write_until_the_map_has_caught_up(world, read):
    old, new = await world.cluster(2)
    await put(old, limit=5000)

    def set_default():
        m = settings(new)
        if not read(m):
            m["unread"] = 1
            m["limit"] = 10

    with pytest.raises(NotSynced, match="aopen"):
        await new.run(set_default)
    await new.run(settings(new).synced)
    assert settings(new)["unread"] == 1
    assert settings(new).get("other") is None
    await put(new, other=2)


@story
async def test_a_watch_gives_its_unread_changes_after_a_close(world):
    host = await world.start("lone")

    async def mirror():
        m = settings(host)
        m["gone"] = 0
        of_key, of_all = m.watch("limit"), m.watch_all()
        await anext(of_all)
        m["limit"] = 3
        del m["gone"]
        host.node.maps.close("settings")
        return [value async for value in of_key], [change async for change in of_all]

    values, changes = await host.run(mirror)
    assert values == [3]
    assert [(change.key, change.removed) for change in changes] == [("limit", False), ("gone", True)]


@story
async def test_setdefault_of_a_present_key_needs_no_catching_up(world):
    host = await world.start("late", contact_nodes=[world.host("absent").name])
    await put(host, limit=3)
    assert await default_limit(host) == 3


@story
async def test_a_lone_node_sets_defaults_at_once_and_also_when_others_have_joined_it(world):
    seed = await world.start("seed")
    assert await default_limit(seed) == 10
    await world.start("other", contact_nodes=[seed.name])
    await world.until(lambda: len(seed.node.members()) == 2)
    assert await seed.run(settings(seed).setdefault, "other", 1) == 1


@story
async def test_a_lone_node_that_joins_a_cluster_catches_up_again(world):
    old, holder = await world.cluster(2)
    new = await world.start("new")
    await put(holder, limit=5000)
    await asyncio.sleep(1)
    holder.block(3)

    async def program(node):
        await node.maps.aopen("settings")
        await node.join(old.name)
        with pytest.raises(NotSynced):
            settings(new).setdefault("limit", 10)
        return (await node.maps.aopen("settings")).setdefault("limit", 10)

    assert await new.run(program, new.node) == 5000


@story
async def test_a_restarted_seed_remembers_that_it_is_not_alone(world):
    seed, other = await world.cluster(2)
    await put(other, limit=5000)
    await asyncio.sleep(5)
    await seed.restart()
    with pytest.raises(NotSynced):
        await default_limit(seed)


@pytest.mark.parametrize("had_caught_up", [False, True])
@story
async def test_a_device_starts_offline_with_a_file_that_had_caught_up(world, had_caught_up):
    (seed,) = await world.cluster(1)
    if not had_caught_up:
        seed.unplug()
    device = await world.start("device", contact_nodes=[seed.name])
    await put(device, PERSIST, colour="red")
    await asyncio.sleep(5)
    seed.unplug()
    for _ in range(2):
        device.kill()
        await device.start()
        await device.run(settings, device, persist=True)
    if had_caught_up:
        assert await default_limit(device) == 10
    else:
        with pytest.raises(NotSynced):
            await default_limit(device)


@story
async def test_aopen_returns_with_the_data_of_the_cluster(world):
    (seed,) = await world.cluster(1)
    await put(seed, limit=5000)
    new = await world.start("new", contact_nodes=[seed.name])
    began = world.now
    assert (await new.run(new.node.maps.aopen, "settings"))["limit"] == 5000
    assert world.now - began < 3


@story
async def test_aopen_waits_ten_seconds_and_only_once_on_a_node_that_is_cut_off(world):
    host = await world.start("late", contact_nodes=[world.host("absent").name])
    began = world.now
    for _ in range(3):
        await host.run(host.node.maps.aopen, "settings")
    assert 9.9 < world.now - began < 10.2


@story
async def test_a_close_ends_the_wait_of_aopen(world):
    host = await world.start("late", contact_nodes=[world.host("absent").name])
    opening = host.run(host.node.maps.aopen, "settings")
    await asyncio.sleep(1)
    await host.run(host.node.maps.close, "settings")
    with pytest.raises(MapClosed):
        await asyncio.wait_for(opening, 1)


# --- read-only values -------------------------------------------------------------------------------------------------


@dataclasses.dataclass(frozen=True)
class Basket:
    items: list


CHANGES = {
    list: "v.append(1); v.clear(); v.extend([1]); v.insert(0, 1); v.pop(); v.remove(1); v.reverse(); "
    "v[:] = []; del v[:]",
    dict: "v.clear(); v.pop(1); v.popitem(); v.setdefault(-1); v.update(a=1); v[1] = 1; del v[1]",
    set: "v.add(1); v.clear(); v.discard(1); v.pop(); v.remove(1); v.update([1]); v.difference_update([1]); "
    "v.intersection_update([1]); v.symmetric_difference_update([1])",
}


def random_value(rng, depth=4):
    def parts():
        return [random_value(rng, depth - 1) for _ in range(rng.randrange(4))]

    leaves = [lambda: rng.choice([1, 2.5, "text", b"bytes", None, Atom("ok")]), lambda: {1, "a"}, lambda: Basket([1])]
    containers = [parts, lambda: tuple(parts()), lambda: dict(enumerate(parts()))]
    return rng.choice(leaves + 2 * containers if depth else leaves)()


def containers_in(value):
    if isinstance(value, (list, dict, set)):
        yield value
    if isinstance(value, (list, tuple, dict)):
        for part in value.values() if isinstance(value, dict) else value:
            yield from containers_in(part)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(3, for_release=100))
@story
async def test_each_container_of_a_read_refuses_each_change_and_each_copy_is_plain(world, seed):
    rng = Random(seed)
    writer, reader = await world.cluster(2)
    values = {f"key{number}": random_value(rng) for number in range(12)}
    await put(writer, **values)

    async def check(node):
        m = await node.maps.aopen("settings")
        changes = m.watch_all()
        watched = {change.key: change.value for change in [await anext(changes) for _ in values]}
        for key, value in values.items():
            reads = [m[key], m.get(key), m.setdefault(key), dict(m.items())[key], await anext(m.watch(key))]
            for read in (*reads, watched[key]):
                assert read == value
                for container in containers_in(read):
                    base = next(base for base in CHANGES if isinstance(container, base))
                    for change in CHANGES[base].split("; ") if read is reads[0] else CHANGES[base].split("; ")[:1]:
                        with pytest.raises(TypeError, match=r"read-only.*m\[key\]"):
                            exec(change, {"v": container})
            read = m[key]
            copies = [copy.deepcopy(read), pickle.loads(pickle.dumps(read))]
            copies += [read.copy(), copy.copy(read)] if hasattr(read, "copy") else []
            m["other"] = read
            for plain in (*copies, m.pop("other")):
                assert plain == value and {type(each) for each in containers_in(plain)} <= {list, dict, set}
                for container in list(containers_in(plain)):
                    container.clear()
            assert m[key] == value

    for host in (reader, writer):
        await host.run(check, host.node)
    late = await world.start("late", contact_nodes=[writer.name])  # It gets the values that have been read.
    assert dict(await late.run(late.node.maps.aopen, "settings")) == values


@story
async def test_operators_replace_a_value_and_leave_earlier_reads_alone(world):
    def program():
        m = settings(host)
        m.update(guests=["ann"], limits={"rps": 1}, tags={1, 2, 3})
        before = dict(m)
        m["guests"] += ("bob",)
        m["guests"] *= 2
        m["limits"] |= {"burst": 2}
        m["tags"] |= {4}
        m["tags"] -= {1}
        m["tags"] &= {2, 4}
        m["tags"] ^= {5}
        assert m == {"guests": ["ann", "bob"] * 2, "limits": {"rps": 1, "burst": 2}, "tags": {2, 4, 5}}
        assert before == {"guests": ["ann"], "limits": {"rps": 1}, "tags": {1, 2, 3}}
        m["nested"] = {"guests": []}
        with pytest.raises(TypeError, match="read-only"):
            m["nested"]["guests"] += ["eve"]
        assert m["nested"] == {"guests": []}

    (host,) = await world.cluster(1)
    await host.run(program)


@story
async def test_heapq_changes_only_the_list_of_its_reader(world):
    def program():
        m = settings(host)
        m["prices"] = [30, 10, 20]
        for read in (lambda: m["prices"], lambda: m.get("prices"), lambda: next(iter(m.values()))):
            heapq.heapify(prices := read())
            assert heapq.heappop(prices) == 10 and m["prices"] == [30, 10, 20]
        m["prices"] = prices
        assert m["prices"] == [20, 30]

    (host,) = await world.cluster(1)
    await host.run(program)


@story
async def test_a_read_is_shared(world):
    def program():
        m = settings(host)
        m.update(plain={"a": [1]}, baskets=[Basket([1])], odd=TermMap([([1], [2])]))
        assert m["plain"] is m["plain"] and repr(m["plain"]) == "{'a': [1]}"
        assert json.dumps(m["plain"]) == '{"a": [1]}'
        assert type(dataclasses.asdict(Basket(m["plain"]))["items"]["a"]) is list
        assert m["baskets"][0] is m["baskets"][0] == Basket([1])
        with pytest.raises(TypeError, match="read-only"):
            m["odd"][[1]].append(3)

    (host,) = await world.cluster(1)
    await host.run(program)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("value", "unread_bytes", "read_bytes"),
    [(Basket(["tea", "milk"]), 800, 1600), (bytes(10_000), 10_800, 10_800), ("x" * 10_000, 10_800, 10_800)],
    ids=["object", "long binary", "long text"],
)
@story
async def test_an_entry_and_its_view_keep_to_their_budgets(world, value, unread_bytes, read_bytes):
    def traced():
        gc.collect()
        return tracemalloc.get_traced_memory()[0]

    async def program():
        m = settings(host)
        m.update(dict.fromkeys(range(1000), value))
        assert m[0] == value
        await asyncio.sleep(600)  # The cache of broadcasts has the values too.
        tracemalloc.start()
        m.update(dict.fromkeys(range(1000, 1300), value))
        await asyncio.sleep(600)
        assert traced() < 300 * unread_bytes
        assert all(m[key] == value for key in range(1000, 1300))
        assert traced() < 300 * read_bytes

    (host,) = await world.cluster(1)
    try:
        await host.run(program)
    finally:
        tracemalloc.stop()


@story
async def test_the_deepest_value_can_be_read_and_copied(world):
    def program():
        value = []
        for _ in range(500):
            value = [value]
        settings(host)["deep"] = value
        assert type(settings(host)["deep"].copy()[0]) is list

    (host,) = await world.cluster(1)
    await host.run(program)


class Keeper(Entity):
    kind = "keeper"

    @method
    async def keep(self, value):
        value["a"].append(2)
        return value


@story
async def test_a_read_arrives_plain_at_an_entity_on_any_node(world):
    async def program():
        settings(hosts[0])["plain"] = {"a": [1], "b": {1}}
        for key in range(6):
            assert await Keeper.ref(key, timeout=60).keep(settings(hosts[0])["plain"]) == {"a": [1, 2], "b": {1}}

    hosts = await world.cluster(2, lambda node: node.entities.register(Keeper))
    await hosts[0].run(program)


# --- an atom and its text ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("stored", "asked"), [(Atom("ann"), "ann"), ("ann", Atom("ann"))])
@story
async def test_a_miss_whose_twin_exists_raises(world, stored, asked):
    def program():
        m = settings(host)
        m[stored] = 1
        for miss in (m.__getitem__, m.get, m.__contains__, m.setdefault, m.pop, m.__delitem__, m.discard, m.watch):
            with pytest.raises(TypeError, match=r"str\(node\.name\)"):
                miss(asked)
        assert m != {asked: 1} and m.get("bob") is None
        m[asked] = 2
        assert (m[stored], m[asked]) == (1, 2)

    (host,) = await world.cluster(1)
    await host.run(program)


# --- the end of a copy ------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("then", ["close", "delete", "close and open", "close and open and close", "close and stop"])
@pytest.mark.parametrize("options", [{}, PERSIST], ids=["memory", "file"])
@story
async def test_the_writes_of_a_closed_map_arrive(world, then, options):
    (seed,) = await world.cluster(1)
    await put(seed, gone=1)
    writes = {f"key{number}": number for number in range(300)}

    def program(node):
        m = node.maps.open("settings", **options)
        m.update(writes)
        m.discard("gone")
        node.maps.delete("settings") if then == "delete" else node.maps.close("settings")
        with pytest.raises(MapClosed):
            m["late"] = 1
        if then.startswith("close and open"):
            node.maps.open("settings")
        if then == "close and open and close":
            node.maps.close("settings")

    job = await world.start("job", program, contact_nodes=[seed.name])
    if then in ("close and stop", "close and open"):
        await job.stop()
    await asyncio.sleep(3)
    assert settings(seed) == writes and not warnings_of(world, "may lack")


@story
async def test_all_members_close_a_map_without_a_warning(world):
    hosts = await world.cluster(2)
    for host in hosts:
        await put(host, limit=1)
    await asyncio.gather(*(host.run(host.node.maps.close, "settings") for host in hosts))
    await asyncio.sleep(25)
    assert not warnings_of(world, "may lack")


@story
async def test_a_close_that_cannot_deliver_warns_and_ends(world):
    seed, other = await world.cluster(2)
    await put(seed, limit=1)
    await other.run(other.node.maps.aopen, "settings")
    world.cut(seed, other)
    await put(other, limit=2)
    await other.run(other.node.maps.close, "settings")
    await asyncio.sleep(25)
    assert warnings_of(world, "has closed a map, and other nodes may lack entries of its map settings")
    assert not await other.run(lambda: dict(settings(other)))


@story
async def test_a_map_of_a_stopped_node_raises_not_connected(world):
    async def program(node):
        m = node.maps.open("settings")
        await node.stop()
        with pytest.raises(NotConnected, match="has stopped") as raised:
            m["late"] = 1
        assert isinstance(raised.value, MapClosed)
        with pytest.raises(NotConnected, match="has stopped"):
            node.maps.open("settings")
        with pytest.raises(NotConnected, match="has stopped"):
            await node.maps.aopen("other")
        node.maps.close("settings")

    (host,) = await world.cluster(1)
    await host.run(program, host.node)
