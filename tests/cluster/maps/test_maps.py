"""Replicated maps over real channels: writes meet, nodes come and go, and what was put is there everywhere."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from barrel_p2p import Atom, ConfigError, EncodeError, MapClosed, ReplicatedMap, receive, self_pid, send
from barrel_p2p import exit as end
from harness.cluster import Cluster, ask
from harness.names import NAMES, STATES, TEXTS, many, nth
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")

MAP = Atom("barrel_p2p_map")
PUT = Atom("put")
REMOVE = Atom("remove")
NAME = TEXTS["emoji"]
KEY = NAMES["nested"]
REPLICA = Atom(f"barrel_p2p_map_replica${NAME}")


def equal(maps: list[ReplicatedMap]) -> bool:
    first = sorted(maps[0].items(), key=repr)
    return all(sorted(one.items(), key=repr) == first for one in maps[1:])


@pytest.mark.smoke("maps")
async def test_what_one_node_writes_all_read(cluster: Cluster) -> None:
    maps = [node.maps.open(NAME) for node in await cluster.neighbours("alice", "bob", "carol")]
    alice, bob, carol = maps
    await asyncio.gather(*(m.synced() for m in maps))  # The test writes a key that its reads have missed.
    alice["apple"] = 3
    bob["pear"] = {"price": 2.5, "tags": [Atom("ripe"), None]}
    carol[("tuple", 1)] = True
    await until(lambda: all(len(m) == 3 for m in maps))
    assert alice["pear"] == {"price": 2.5, "tags": [Atom("ripe"), None]}
    assert bob[("tuple", 1)] is True and carol["apple"] == 3
    bob["apple"] = 4
    await until(lambda: [m["apple"] for m in maps] == [4, 4, 4])
    del carol["apple"]
    await until(lambda: not any("apple" in m for m in maps))
    alice["apple"] = 5
    await until(lambda: [m.get("apple") for m in maps] == [5, 5, 5])
    assert equal(maps)
    content = {key: nth(number, STATES) for number, key in enumerate(NAMES.values())}
    alice.clear()
    alice.update(content)
    await until(lambda: bob == carol == content)
    for key in list(content):
        del bob[key], content[key]
        await until(lambda: alice == carol == content)


async def test_a_map_is_a_dict_with_erlangs_keys(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open(NAME), bob.maps.open(NAME)
    keys = [1, 1.0, True, "a", Atom("a"), [1], {"k": 1}, None, (1, 2.0)]
    for number, key in enumerate(keys):
        m[key] = number
    assert len(m) == len(keys) and [m[key] for key in keys] == list(range(len(keys)))
    assert m[b"a"] == m["a"], "both are one binary to Erlang"
    await until(lambda: len(other) == len(keys))
    assert [other[key] for key in keys] == list(range(len(keys))) and other == m
    assert list(m) == keys and list(m.values()) == list(range(len(keys)))
    with pytest.raises(KeyError):
        m["nowhere"]
    with pytest.raises(KeyError):
        del m["nowhere"]
    assert m.get("nowhere") is None and m.get("nowhere", 7) == 7 and "nowhere" not in m
    await m.synced()
    assert m.setdefault("s", 1) == 1 and m.pop("s") == 1 and m.pop("s", None) is None
    m.update({"x": 1}, y=2)
    assert (m["x"], m["y"]) == (1, 2) and m.popitem() == ("y", 2)
    m.clear()
    assert len(m) == 0 and not m and m == {}
    await until(lambda: len(other) == 0)


@pytest.mark.slow
async def test_thousands_of_keys_are_written_in_steps(cluster: Cluster) -> None:
    (alice,) = await cluster.neighbours("alice")
    m = alice.maps.open(NAME, persist=True)

    async def seen_during(work: Coroutine[Any, Any, None]) -> set[int]:
        task, sizes = asyncio.create_task(work), set()
        while not task.done():
            sizes.add(len(m))
            await asyncio.sleep(0)
        await task
        return sizes

    assert len(await seen_during(m.aupdate({number: -number for number in range(1000)}, name=1))) >= 10
    assert m == {number: -number for number in range(1000)} | {"name": 1}
    assert len(await seen_during(m.aclear())) >= 10
    assert m == {}
    pairs = [(1, "int"), (1.0, "float"), (True, "atom"), ([1], "list")]
    await m.aupdate(iter(pairs))
    assert list(m.items()) == pairs


@pytest.mark.slow
async def test_a_value_is_nobodys_but_the_maps(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open(NAME), bob.maps.open(NAME)
    other.subscribe()
    value, key = [1, {"deep": [2]}], ["key"]
    m[key] = value
    value.append(3)
    key.append("changed")
    m[["key"]].copy().append(4)
    next(iter(m)).append("changed")
    assert m[["key"]] == [1, {"deep": [2]}] and list(m) == [["key"]]
    _, _, (_, _, told) = await receive(timeout=5)
    told.append(5)
    assert other[["key"]] == [1, {"deep": [2]}]


@pytest.mark.slow
async def test_subscribers_are_told_of_every_change(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open(NAME), bob.maps.open(NAME)
    other.subscribe()  # the story is a process of bob
    other.subscribe()
    m[KEY] = 1
    assert await receive(timeout=5) == (MAP, Atom(NAME), (PUT, KEY, 1))
    other[KEY] = 2
    assert await receive(timeout=5) == (MAP, Atom(NAME), (PUT, KEY, 2)), "one's own as well"
    await until(lambda: m[KEY] == 2)
    del m[KEY]
    assert await receive(timeout=5) == (MAP, Atom(NAME), (REMOVE, KEY))
    m.discard(KEY)  # nothing changes for anybody who reads
    other.unsubscribe()
    m[KEY] = 3
    await until(lambda: other.get(KEY) == 3)
    with pytest.raises(TimeoutError):
        await receive(timeout=0.05)


@pytest.mark.slow
async def test_the_last_of_two_writers_wins_everywhere(cluster: Cluster) -> None:
    maps = [node.maps.open(NAME) for node in await cluster.neighbours("alice", "bob", "carol")]
    for round_ in range(50):
        for number, m in enumerate(maps):  # before anybody can have heard of the others
            m["contested"] = (round_, number)
            if number == round_ % 3:
                m.discard("contested")
        await asyncio.sleep(0)
    await until(lambda: equal(maps))
    assert maps[0].get("contested") in (None, (49, 0), (49, 1), (49, 2))


@pytest.mark.slow
async def test_a_late_joiner_gets_all_there_is(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m = alice.maps.open(NAME)
    for number, key in enumerate(many(3000)):
        m[key] = nth(number, STATES) if number < 60 else f"value {number}"
    await asyncio.sleep(1)  # what was broadcast, and asked of bob, is gone by
    late = bob.maps.open(NAME)
    await until(lambda: len(late) == 3000)
    carol = await cluster.node("carol")
    later = carol.maps.open(NAME)
    await carol.join(bob.name)
    await until(lambda: len(later) == 3000)
    assert dict(m) == dict(late) == dict(later)


@pytest.mark.slow
async def test_a_node_that_was_away_is_equal_after_one_round(cluster: Cluster) -> None:
    """It missed puts, removals and overwrites while it was no neighbour, and wrote itself meanwhile."""

    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = (node.maps.open(NAME, anti_entropy_ms=500) for node in (alice, bob))
    m.update(dict.fromkeys(range(200), "old"))
    await until(lambda: len(other) == 200)
    await m.synced()  # A copy that is still catching up goes on pulling after it has left, over the open channel.
    await other.synced()
    await bob.leave()  # closing the channel would prove nothing, since any message opens it again
    await until(lambda: not alice.active_view())
    for number in range(0, 200, 2):
        del m[number]
    m.update(dict.fromkeys(range(1, 200, 20), "new"))
    other.update({f"bob {number}": number for number in range(50)})
    await asyncio.sleep(0.1)
    assert len(other) == 250 and len(m) == 100
    await bob.join(alice.name)
    await until(lambda: equal([m, other]), 2)
    assert len(m) == 150 and m["bob 7"] == 7 and other[1] == "new" and 0 not in other


async def test_a_lost_broadcast_is_made_good_by_anti_entropy(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = (node.maps.open(NAME, anti_entropy_ms=200) for node in (alice, bob))
    tag = REPLICA
    heard = bob.gossip._driver._tags[tag]
    bob.gossip._driver.forget(tag)  # whatever is broadcast passes bob by
    m[KEY] = 1
    await until(lambda: other.get(KEY) == 1, 5)
    bob.gossip._driver.handle(tag, heard.handler, heard.policy)


async def test_errors_come_before_any_change(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")

    def validator(value: Any) -> bool:
        return bool(value["n"] > 0)  # raises on what is no dict

    m = alice.maps.open(NAME, validator=validator, max_value_bytes=1000)
    other = bob.maps.open(NAME)
    m[KEY] = {"n": 1}
    for wrong in ({"n": 0}, 5, None):
        with pytest.raises(ValueError, match="validator"):
            m[KEY] = wrong
    with pytest.raises(EncodeError):
        m[KEY] = {"n": 1, "o": object()}
    with pytest.raises(ValueError, match=r"1000 bytes.*max_value_bytes"):
        m[KEY] = {"n": 1, "long": "x" * 1000}
    with pytest.raises(ValueError, match="4096 bytes"):
        m["x" * 5000] = {"n": 1}
    with pytest.raises(ValueError):
        m[object()] = {"n": 1}
    await until(lambda: other.get(KEY) == {"n": 1})
    assert len(m) == 1 and m.statistics().refused == {}
    full = alice.maps.open("full", max_entries=2)
    full["a"] = full["b"] = 1
    with pytest.raises(ValueError, match="max_entries"):
        full["c"] = 1
    with pytest.raises(ValueError, match="full"):
        full["c"] = 1
    full["a"] = 2
    for name in ("", "x" * 233, 5):
        with pytest.raises(ConfigError):
            alice.maps.open(name)  # type: ignore[arg-type]
    with pytest.raises(ConfigError):
        alice.maps.open("n", tombstone_ttl_ms=0)
    with pytest.raises(ConfigError, match="validator must be a function of a value, not 5"):
        alice.maps.open("n", validator=5)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="persist must be True or False, not 'no'"):
        alice.maps.open("n", persist="no")  # type: ignore[arg-type]
    assert "n" not in alice.maps.names()


async def test_a_validator_that_writes_is_told_so(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open(NAME), None

    def validator(value: Any) -> bool:
        assert other is not None
        other["from the validator"] = 1
        return True

    other = bob.maps.open(NAME, validator=validator)
    m[KEY] = 1
    await until(lambda: other.statistics().refused != {})
    assert list(other.statistics().refused) == ["check_failed"] and len(other) == 0


async def test_maps_open_close_and_open_again(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    m, other = alice.maps.open(NAME), bob.maps.open(NAME, anti_entropy_ms=0)
    assert (
        alice.maps.open(NAME) is m and bob.maps.open(NAME, anti_entropy_ms=0) is other and bob.maps.open(NAME) is other
    )
    with pytest.raises(ConfigError, match="other options"):
        bob.maps.open(NAME, persist=True)
    m[KEY] = 1
    await until(lambda: KEY in other)
    alice.maps.open("second")
    assert alice.maps.names() == [Atom(NAME), Atom("second")]
    alice.maps.close(NAME)
    alice.maps.close(NAME)
    assert alice.maps.names() == [Atom("second")]
    uses: list[Callable[[], Any]] = [
        lambda: m[KEY],
        lambda: m["nowhere"],
        lambda: m.get(KEY),
        lambda: KEY in m,
        lambda: len(m),
        lambda: list(m),
        lambda: m.update(k=2),
        lambda: m.pop(KEY, None),
        m.popitem,
        m.clear,
        m.subscribe,
        m.statistics,
    ]
    for use in uses:
        with pytest.raises(MapClosed):
            use()
    assert other[KEY] == 1, "the others go on"
    again = alice.maps.open(NAME)
    await until(lambda: again.get(KEY) == 1)
    other[KEY] = 2
    await until(lambda: again[KEY] == 2)


@pytest.mark.slow
async def test_the_keys_of_a_dead_node_are_pruned_if_wanted(cluster: Cluster) -> None:
    alice = await cluster.node("alice", lease_ms=2000)
    bob = await cluster.member("bob", contact_nodes=[alice.name], lease_ms=2000)
    pruned = alice.maps.open(NAME, prune_on_peer_down=True)
    kept = alice.maps.open("kept")
    for name in (NAME, "kept"):
        await alice.rpc(bob.name, "member", "open_map", [name, {}])
        await alice.rpc(bob.name, "member", "map_put", [name, "of bob", 1])
        await alice.rpc(bob.name, "member", "map_put", [name, "of both", 1])
    await until(lambda: len(pruned) == 2 and len(kept) == 2)
    pruned["of both"] = 2
    pruned["of alice"] = 3
    pruned.subscribe()
    await bob.kill()
    await until(lambda: "of bob" not in pruned)
    assert await receive(timeout=5) == (MAP, Atom(NAME), (REMOVE, "of bob"))
    assert dict(pruned) == {"of both": 2, "of alice": 3} and len(kept) == 2
    again = await cluster.member("bob", contact_nodes=[alice.name])
    await until(lambda: again.name in alice.members())  # or the call could take the connection of the killed node
    await alice.rpc(again.name, "member", "open_map", [NAME, {}])
    await alice.rpc(again.name, "member", "map_put", [NAME, "of bob", 4])
    await until(lambda: pruned.get("of bob") == 4)


async def test_hostile_deltas_are_refused_entry_by_entry(cluster: Cluster) -> None:
    """A member sends what no node of the library would, over a real channel and by real broadcasts."""

    alice, mallory = await cluster.neighbours("alice", "mallory")

    def no_lists(value: Any) -> bool:
        if value == "boom":
            raise ValueError("a validator with a fault")
        return value.__class__ is not list

    m = alice.maps.open(NAME, validator=no_lists, max_value_bytes=10_000)
    tag, wall = REPLICA, 1_700_000_000_000
    stamp, name = Atom("timestamp"), mallory.name
    value, tombstone = Atom("value"), Atom("tombstone")

    def live(what: Any, when: Any = (stamp, wall, 0), node: Any = name) -> Any:
        return (value, what, {(node, when): True})

    hostile = {
        "a list": live([1]),
        "boom": live("boom"),
        "gigantic": live(b"x" * 20_000),
        "k" * 5000: live(1),
        "no dots": (value, 1, {}),
        "dots of no node": live(1, node=5),
        "dots as a list": (value, 1, [(name, (stamp, wall, 0))]),
        "an atom for a time": live(1, (stamp, Atom("foo"), 0)),
        "a negative time": live(1, (stamp, -1, 0)),
        "the end of time": live(1, (stamp, 2**62, 0)),
        "far future": live(1, (stamp, wall + 10 * 365 * 86_400_000, 0)),
        "counter": live(1, (stamp, wall, 2**31 - 1)),
        "tombstone": (tombstone, (stamp, Atom("foo"), 0)),
        "three": (tombstone, (stamp, wall, 0), 1),
        "text": "entry",
        "number": 5,
    }
    good = {f"good {number}": live(number) for number in range(20)}
    pid = self_pid()
    for message in (
        (Atom("delta"), name, {**hostile, **good}),
        (Atom("delta"), 5, "no map"),
        (Atom("custom"), name, {}),
        Atom("delta"),
        7,
    ):
        mallory.gossip.broadcast(tag, message)
    await until(lambda: len(m) == 20)
    for direct in (
        (Atom("full_sync"), name, {**hostile, "direct": live(1)}),
        (Atom("full_sync"), name, [1, 2]),
        (Atom("digest"), name, Atom("x"), 5, {1: 2}),
        (Atom("buckets"), name, 1, b"123"),
        (Atom("held"), name, 1, 3, [(1, b"x")]),
        (Atom("wanted"), name, 1, 5),
        (Atom("agreed"), name, 1, {name: "x"}),
        Atom("x"),
        (),
        {},
    ):
        send((tag, alice.name), (Atom("$barrel_p2p_replica"), direct))
    assert pid.node == mallory.name, "the story is a process of mallory"
    await until(lambda: "direct" in m)
    send((tag, alice.name), (Atom("$barrel_p2p_replica"), (Atom("full_sync"), name, {"last": live(1)})))
    await until(lambda: "last" in m)
    refused = m.statistics().refused
    for reason, count in {
        "invalid_value": 2,
        "check_failed": 2,
        "value_too_large": 2,
        "key_too_large": 2,
        "future": 2,
        "bad_stamp": 2,
        "bad_dots": 14,
        "bad_shape": 6,
        "no_map": 2,
    }.items():
        assert refused[reason] == count, (reason, refused)
    shown = alice.statistics().overlay.refused
    assert shown[f"{REPLICA}: bad_dots"] == 14
    assert sorted(m) == sorted([*good, "direct", "last"])
    m["still"] = "here"


@pytest.mark.slow
async def test_a_sync_of_too_many_entries_is_bounded(cluster: Cluster) -> None:
    """The node takes what it has room for, counts the rest, and goes on."""

    alice, mallory = await cluster.neighbours("alice", "mallory")
    m = alice.maps.open(NAME, max_entries=10_000)
    dot = {(mallory.name, (Atom("timestamp"), 1_700_000_000_000, 0)): True}
    entry = (Atom("value"), 1, dot)
    flood = dict.fromkeys(range(50_000), entry)
    to = (REPLICA, alice.name)
    send(to, (Atom("$barrel_p2p_replica"), (Atom("full_sync"), mallory.name, flood)))
    await until(lambda: len(m) == 10_000, 40)
    await until(lambda: m.statistics().refused == {"full": 40_000}, 40)
    more = {f"k{number}": entry for number in range(5000)}
    send(to, (Atom("$barrel_p2p_replica"), (Atom("full_sync"), mallory.name, more)))
    await until(lambda: m.statistics().refused == {"full": 45_000})
    assert await mallory.ping(alice.name)
    m[5] = "a key that is there can be written"
    with pytest.raises(ValueError, match="full"):
        m["new"] = 1
    del m[6]


@pytest.mark.slow
async def test_members_in_other_programs_share_the_map(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    m = alice.maps.open(NAME)
    members = [await cluster.member(name, contact_nodes=[alice.name]) for name in ("bob", "carol")]
    for member in members:
        await ask(alice, member.name, "open_map", NAME, {})
    writers = [
        await ask(alice, member.name, "start_writer", NAME, number, 300, self_pid())
        for number, member in enumerate(members)
    ]
    for number in range(600):
        m[number % 300] = ("alice", number)
        await receive(timeout=20)  # one of theirs is written
    for writer in writers:
        end(writer, Atom("kill"))

    async def same() -> bool:
        theirs = [await ask(alice, member.name, "map_items", NAME) for member in members]
        mine = sorted(m.items(), key=repr)
        return all(sorted(items, key=repr) == mine for items in theirs)

    await until(same, 30)


async def test_a_map_without_practical_limits_takes_the_entries_of_others(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    limits = dict.fromkeys(("max_entries", "max_value_bytes", "max_bytes"), sys.maxsize)
    ours, theirs = alice.maps.open("flags", **limits), bob.maps.open("flags", **limits)
    ours["dark"] = [True]
    await until(lambda: theirs.get("dark") == [True])
