"""The registry: who may write what, whose entries count, and what subscribers are told."""

from __future__ import annotations

import dataclasses
import gc
import json
import pickle
import sys
import tracemalloc
from typing import Any

import pytest

from barrel_p2p.errors import NameTaken
from barrel_p2p.membership import owned_map
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.owned_map import FRESH_MS, GRACE_MS, KEEP_DEAD_MS, MAX_OVERRULED, Reap
from barrel_p2p.registry.state import (
    MAX_REASON,
    REASON_KEY,
    ProcessDown,
    Register,
    RegistryState,
    Service,
    ServiceDown,
    ServiceRegistered,
    ServiceUnregistered,
    Unregister,
    new_service,
    service_slices,
)
from barrel_p2p.replication.hlc import pack, to_term
from barrel_p2p.replication.wire import PART_ENTRIES
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.term.types import Atom, Pid
from harness import paths
from harness.names import LABELS, STATES, every, many

VECTORS = json.loads((paths.VECTORS / "crdt.json").read_text())
A, B, C = Atom("a@h"), Atom("b@h"), Atom("c@h")
DB = Atom("db")
NOW = 1_795_337_344_000
NODEDOWN = Atom("nodedown")


def pid(node: Atom, number: int = 1) -> Pid:
    return Pid(node, number, 0, 7)


def registry(node: Atom, now: int = NOW) -> RegistryState:
    return RegistryState(node, now)


def told(delta: Any) -> Any:
    return decode(encode(delta))


def registered(node: Atom, name: Any = DB, now: int = NOW) -> Any:
    [delta] = registry(node, now).write(Register(name, pid(node)), now).broadcast
    return told(delta)


def entry(key: Any, value: Any, *nodes: Atom, at: int = NOW) -> Any:
    return {key: (Atom("value"), value, {(node, to_term(pack(at))): True for node in nodes})}


@pytest.fixture
def here() -> RegistryState:
    return registry(A)


def test_a_service_is_found_here_and_elsewhere_ours_first() -> None:
    here = registry(B)
    applied = here.write(Register(DB, pid(B), {"shard": 1}), NOW)
    assert applied.changes == [ServiceRegistered(DB, B)] and len(applied.broadcast) == 1
    assert here.merge(registered(C), NOW).changes == [ServiceRegistered(DB, C)]
    assert here.merge(registered(A), NOW).changes == [ServiceRegistered(DB, A)]
    assert [(found.node, found.pid) for found in here.lookup(DB)] == [(B, pid(B)), (A, pid(A)), (C, pid(C))]
    assert here.lookup(DB)[0].meta == {"shard": 1}
    assert here.lookup_on(B, DB) == here.lookup(DB)[0] and here.entries.names() == [DB] and len(here.entries) == 3
    assert here.lookup(b"db") == [] and here.lookup("db") == []


def test_what_an_erlang_node_sends_is_understood_and_what_we_send_looks_the_same() -> None:
    _, (_, _, snapshot) = decode(bytes.fromhex(VECTORS["replica_sync"][0]["hex"]))
    here = RegistryState(A, NOW, alive=lambda node: node == other)
    other = Atom("b@127.0.0.1")
    assert here.merge(snapshot, NOW).changes == [ServiceRegistered(b"svc", other)]
    assert here.lookup("svc")[0].meta == {Atom("v"): 1}
    here.write(NodeAlive(other), NOW)
    [copy] = here.snapshot(NOW, python=False)
    assert encode(copy) == encode(snapshot)


def test_a_name_is_taken_once_per_node_and_free_again() -> None:
    here, there = registry(A), registry(B)
    deltas = here.write(Register("db", pid(A)), NOW).broadcast
    for name in ("db", b"db"):
        with pytest.raises(NameTaken, match=r"this node has a service b?'db'"):
            here.write(Register(name, pid(A, 2)), NOW)
    deltas += (gone := here.write(ProcessDown(["db"], Atom("killed")), NOW)).broadcast
    assert gone.changes == [ServiceDown("db", A, Atom("killed"))] and here.lookup("db") == []
    deltas += here.write(Register("db", pid(A, 2)), NOW).broadcast
    events = [event for delta in deltas for event in there.merge(told(delta), NOW).changes]
    down = ServiceDown("db", A, Atom("killed"))
    assert events == [ServiceRegistered("db", A), down, ServiceRegistered("db", A)]
    assert there.lookup("db")[0].pid == pid(A, 2)
    assert here.write(Unregister(["nothing"]), NOW).broadcast == []
    for bad in (
        Register(object(), pid(A)),
        Register("x", 5),
        Register("x", pid(A), [1]),
        Register("x", pid(A), {1: 1j}),
    ):  # type: ignore[arg-type]
        with pytest.raises(ValueError):
            here.write(bad, NOW)
    assert here.lookup("x") == []
    with pytest.raises(ValueError, match="in this order"):
        here.write(Register(pid(A), "cart"), NOW)  # type: ignore[arg-type]


def test_the_services_of_a_dead_process_end_with_one_delta_that_has_the_reason() -> None:
    here, there = registry(A), registry(B)
    names = many(PART_ENTRIES // 4, LABELS)
    for name in names:
        there.merge(told(here.write(Register(name, pid(A)), NOW).broadcast[0]), NOW)
    gone = here.write(ProcessDown([*names, "never registered"], Atom("boom")), NOW)
    ended = [ServiceDown(name, A, Atom("boom")) for name in names]
    assert gone.changes == ended and len(here.entries) == 0
    [delta] = gone.broadcast
    assert there.merge(told(delta), NOW).changes == ended and there.entries.names() == []


def test_nobody_writes_in_the_name_of_others(here: RegistryState) -> None:
    good = (Atom("service_entry"), DB, pid(B), B, {})
    assert here.merge(entry((DB, B), good, B), NOW).refused == {}
    for key, value, dots, reason in [
        ((DB, B), good, [C], "foreign_dot"),
        ((DB, B), good, [B, C], "foreign_dot"),
        ((DB, C), good, [C], "invalid_value"),
        ((Atom("other"), B), good, [B], "invalid_value"),
        ((DB, B), (*good[:2], 5, *good[3:]), [B], "invalid_value"),
        ((DB, B), (*good[:4], []), [B], "invalid_value"),
        ((DB, B), ("service_entry", *good[1:]), [B], "invalid_value"),
        ((DB, B), good[:4], [B], "invalid_value"),
        ((DB, b"b@h"), good, [B], "bad_key"),
        ((1, B), (good[0], 1.0, *good[2:]), [B], "invalid_value"),
        (DB, good, [B], "bad_key"),
        ((DB, B, B), good, [B], "bad_key"),
    ]:
        assert here.merge(entry(key, value, *dots), NOW).refused == {reason: 1}, key
    assert here.merge({DB: (Atom("tombstone"), to_term(pack(NOW)))}, NOW).refused == {"bad_key": 1}
    assert [found.node for found in here.lookup(DB)] == [B]


def test_a_copy_of_our_own_is_no_news(here: RegistryState) -> None:
    [delta] = here.write(Register(DB, pid(A)), NOW).broadcast
    applied = here.merge(told(delta), NOW)
    assert (applied.changes, applied.broadcast, applied.refused) == ([], [], {})


@every(LABELS)
def test_a_removal_of_a_running_service_is_overruled(name: Any) -> None:
    here, there = registry(A), registry(B)
    [delta] = here.write(Register(name, pid(A)), NOW).broadcast
    there.merge(told(delta), NOW)
    removal = {(name, A): (Atom("tombstone"), to_term(pack(NOW + 5000)))}
    assert there.merge(removal, NOW).changes == [ServiceUnregistered(name, A)]
    applied = here.merge(removal, NOW)
    assert applied.changes == [] and here.lookup(name) and applied.refused == {"own_entry": 1}
    [again] = applied.broadcast
    assert there.merge(told(again), NOW).changes == [ServiceRegistered(name, A)]
    assert here.comparable().root() == there.comparable().root()


@every(LABELS)
def test_what_was_left_over_from_an_earlier_creation_is_removed_everywhere(name: Any) -> None:
    there = registry(B)
    there.merge(registered(A, name), NOW)
    here = registry(A, NOW + 9000)
    [copy] = there.snapshot(NOW, python=True)
    [answer] = here.merge(told(copy), NOW + 9000).broadcast
    assert here.lookup(name) == []
    assert there.merge(told(answer), NOW + 9000).changes == [ServiceUnregistered(name, A)]
    assert here.comparable().root() == there.comparable().root()


@every(LABELS)
def test_a_forged_value_for_our_service_is_overruled_also_under_our_own_stamp(name: Any, here: RegistryState) -> None:
    [delta] = here.write(Register(name, pid(A)), NOW).broadcast
    [(key, (_, _, dots))] = delta.items()
    forged = {key: (Atom("value"), (Atom("service_entry"), name, pid(A, 99), A, {}), dots)}
    [answer] = here.merge(told(forged), NOW).broadcast
    assert here.lookup(name)[0].pid == pid(A)
    there = registry(B)
    there.merge(told(forged), NOW)
    there.merge(told(answer), NOW)
    assert there.lookup(name)[0].pid == pid(A)


def test_an_older_entry_of_another_node_under_our_name_leaves_no_dot_in_ours() -> None:
    """Its dot would stay beside ours in all we say of the service from then on, and all others refuse such an entry."""
    here, there = registry(A), registry(B)
    [delta] = here.write(Register(DB, pid(A)), NOW).broadcast
    forged = entry((DB, A), (Atom("service_entry"), DB, pid(A, 9), A, {}), C, at=NOW - 1000)
    assert here.merge(told(forged), NOW).refused == {"foreign_dot": 1}
    [copy] = here.snapshot(NOW, python=True)
    assert told(copy) == told(delta)
    assert there.merge(told(copy), NOW).refused == {} and there.lookup(DB)


@pytest.mark.slow
def test_two_nodes_of_one_name_do_not_fight_for_ever() -> None:
    one, twin = registry(A), registry(A)
    deltas = one.write(Register(DB, pid(A, 1)), NOW).broadcast
    deltas += twin.write(Register(DB, pid(A, 2)), NOW + 1).broadcast
    rounds = 0
    while deltas and rounds < 10 * MAX_OVERRULED:
        rounds += 1
        told_delta = told(deltas.pop(0))
        deltas += one.merge(told_delta, NOW).broadcast + twin.merge(told_delta, NOW).broadcast
    assert not deltas


@every(LABELS)
def test_services_of_a_dead_node_are_hidden_and_back_at_once(name: Any, here: RegistryState) -> None:
    here.merge(registered(B, name), NOW)
    here.write(NodeAlive(B), NOW)
    assert here.write(NodeDead(B), NOW).changes == [ServiceDown(name, B, NODEDOWN)]
    assert here.lookup(name) == [] and here.entries.names() == [] and len(here.entries) == 1
    assert here.merge(registered(B, "more"), NOW).changes == []
    assert here.write(NodeDead(B), NOW).changes == []
    assert here.write(NodeAlive(B), NOW).changes == [ServiceRegistered(name, B), ServiceRegistered("more", B)]
    assert {found.node for found in here.lookup(name) + here.lookup("more")} == {B}


@every(LABELS)
def test_a_reaped_service_is_gone_everywhere_and_back_if_its_node_lives(name: Any) -> None:
    here, there, third = registry(A), registry(B), registry(C)
    offered = told(there.write(Register(name, pid(B)), NOW).broadcast[0])
    for node in (here, third):
        node.merge(offered, NOW)
        node.write(NodeAlive(B), NOW)
    assert here.write(Reap([B]), NOW).broadcast == [], "its lease has not ended"
    for node in (here, third):
        node.write(NodeDead(B), NOW)
    assert here.entries.hidden_nodes() == [B]
    reaped = here.write(Reap([B]), NOW)
    assert reaped.changes == [], "its end was told before"
    assert here.entries.hidden_nodes() == [] and here.write(Reap([B]), NOW).broadcast == []
    (removal,) = map(told, reaped.broadcast)
    third.merge(removal, NOW)
    assert third.entries.hidden_nodes() == [], "so no other node does it again"
    (again,) = there.merge(removal, NOW).broadcast
    for node in (here, third):
        node.write(NodeAlive(B), NOW)
        assert node.merge(told(again), NOW).changes == [ServiceRegistered(name, B)]
        assert [found.node for found in node.lookup(name)] == [B]


@every(LABELS)
def test_services_of_a_node_dead_for_long_are_dropped_until_it_is_back(name: Any, here: RegistryState) -> None:
    here.merge(registered(B, name), NOW)
    here.write(NodeAlive(B), NOW)
    here.write(NodeDead(B), NOW)
    assert not here.tidy(NOW + KEEP_DEAD_MS - 1).dropped and len(here.entries) == 1
    applied = here.tidy(NOW + KEEP_DEAD_MS)
    assert applied.dropped and len(here.entries) == 0 and here.comparable().root() == bytes(8)
    assert here.merge(registered(B, name), NOW).refused == {"dead_node": 1}
    assert here.write(NodeAlive(B), NOW).ask == [B]
    assert here.merge(registered(B, name), NOW).changes == [ServiceRegistered(name, B)]


def test_a_node_that_never_shows_a_lease_is_not_believed_for_long(here: RegistryState) -> None:
    here.merge(registered(B), NOW)
    here.merge(registered(C), NOW)
    here.write(NodeAlive(C), NOW + 1)
    assert here.tidy(NOW + GRACE_MS - 1).changes == []
    assert here.tidy(NOW + GRACE_MS).changes == [ServiceDown(DB, B, NODEDOWN)]
    assert [found.node for found in here.lookup(DB)] == [C]


def test_an_old_service_is_not_shown_before_the_lease_of_its_node(here: RegistryState) -> None:
    assert here.merge(registered(B, now=NOW - FRESH_MS - 1), NOW).changes == [] == here.lookup(DB)
    assert here.write(NodeAlive(B), NOW).changes == [ServiceRegistered(DB, B)]


def test_erlang_nodes_hear_of_the_living_only() -> None:
    here = RegistryState(A, NOW, alive=lambda node: node == B)
    here.write(Register(DB, pid(A)), NOW)
    here.merge(registered(B), NOW)
    here.merge(registered(C), NOW)
    here.write(NodeAlive(B), NOW)
    [copy] = here.snapshot(NOW, python=False)
    assert sorted(node for _, node in copy) == [A, B]
    [copy] = here.snapshot(NOW, python=True)
    assert sorted(node for _, node in copy) == [A, B, C]


def test_a_removal_need_only_wait_for_the_node_that_it_concerns(here: RegistryState) -> None:
    here.merge(registered(B), NOW)  # which will never be heard of again
    here.write(Register(DB, pid(A)), NOW)
    here.write(Unregister([DB]), NOW)
    late = NOW + 25 * 3_600_000
    here.write(Register(DB, pid(A)), late)
    here.write(Unregister([DB]), late)
    here.tidy(late + 3_500_000)
    assert here.comparable().map.tombstones == 1
    here.tidy(late + 3_700_000)
    assert here.comparable().map.tombstones == 0


def heavy(node: Atom, number: int) -> Any:
    """A service with 60 KB of metadata, as a hostile member sends it."""
    name = f"s{number}".encode()
    return entry((name, node), (Atom("service_entry"), name, pid(node), node, {1: bytes(60_000)}), node, at=NOW)


def test_the_services_of_one_node_take_a_bounded_part_of_all_others() -> None:
    here = RegistryState(A, NOW, share=16 << 20)
    refused = [here.merge(heavy(B, number), NOW).refused for number in range(1000)]
    assert len(here.entries) * 60_000 < 16 << 20
    assert refused[0] == {} and refused[-1] == {"share_full": 1}
    assert here.merge(registered(C), NOW).changes == [ServiceRegistered(DB, C)], "other nodes have room"
    here.merge(heavy(B, 0), NOW)
    larger = entry((b"s0", B), (Atom("service_entry"), b"s0", pid(B), B, {1: bytes(65_000)}), B, at=NOW + 1)
    for _ in range(5):
        here.merge(larger, NOW)
    assert len(here.entries) * 60_000 < 16 << 20


def test_a_node_learns_that_its_services_are_too_large_when_it_registers_them() -> None:
    here = RegistryState(A, NOW, share=16 << 20)
    with pytest.raises(
        ValueError, match=r"service 's\d+' is not registered.* 16 MiB on each other node.* max_share_bytes"
    ):
        for number in range(1000):
            here.write(Register(f"s{number}", pid(A), {1: bytes(60_000)}), NOW)
    count = len(here.entries)
    here.write(Unregister(["s0"]), NOW)
    here.write(Register("another", pid(A), {1: bytes(60_000)}), NOW)
    assert len(here.entries) == count


def test_invented_nodes_share_the_registry() -> None:
    here = RegistryState(A, NOW, share=1 << 18)
    for number in range(100):
        here.merge(heavy(Atom(f"nobody{number}@h"), 0), NOW)
    assert len(here.entries) * 60_000 < 1 << 20
    with pytest.raises(ValueError, match=r"full with the services of all nodes.* max_share_bytes"):
        here.write(Register("mine", pid(A), {1: bytes(60_000)}), NOW)


def test_a_large_delta_is_cut_without_a_copy_and_each_slice_has_the_reason() -> None:
    ended = {(b"%d" % number, A): (Atom("tombstone"), to_term(pack(NOW))) for number in range(10_000)}
    reason = {REASON_KEY: (REASON_KEY[0], Atom("killed"))}
    delta = ended | reason
    tracemalloc.start()
    slices = service_slices(delta)
    traces = tracemalloc.take_snapshot().filter_traces([tracemalloc.Filter(True, "*/replication/*")]).traces
    tracemalloc.stop()
    assert sum(trace.size for trace in traces) < len(ended)
    parts = list(slices or ())
    assert all(reason.items() <= part.items() for part in parts)
    assert [key for part in parts for key in part if key != REASON_KEY] == list(ended)


def test_services_give_the_garbage_collector_next_to_no_work() -> None:
    mine, theirs = registry(A), registry(B)
    deltas = [encode(theirs.write(Register(f"service {n}", pid(B)), NOW).broadcast[0]) for n in range(1000)]
    gc.collect()
    before = len(gc.get_objects())
    for delta in deltas:
        mine.merge(decode(delta), NOW)
    gc.collect(1)  # a full collection would hide the tables of the map, until their next change
    # Python 3.14 tracks every dict, also the metadata of a service and the buckets of the map.
    assert len(mine.entries) == 1000 and len(gc.get_objects()) - before < (2100 if gc.is_tracked({}) else 100)


@every(LABELS)
def test_a_service_ends_alone_whatever_its_name(name: Any) -> None:
    here, there = registry(A), registry(B)
    for each in LABELS.values():
        there.merge(told(here.write(Register(each, pid(A), STATES["record"]), NOW).broadcast[0]), NOW)
    assert [(found.name, found.meta) for found in there.lookup(name)] == [(name, STATES["record"])]
    ended = here.write(Unregister([name]), NOW)
    assert ended.changes == there.merge(told(ended.broadcast[0]), NOW).changes == [ServiceUnregistered(name, A)]
    assert here.entries.names() == there.entries.names() == [other for other in LABELS.values() if other is not name]


def test_a_node_without_services_can_unregister_and_one_with_services_withdraws_them(here: RegistryState) -> None:
    assert here.write(Unregister([DB]), NOW).changes == []
    for name in (DB, "queue", "cache"):
        here.write(Register(name, pid(A)), NOW)
    applied = here.write(Unregister([DB, "cache"]), NOW)
    assert applied.changes == [ServiceUnregistered(DB, A), ServiceUnregistered("cache", A)]
    assert applied.merged == applied.broadcast != []
    assert here.entries.names() == ["queue"]


@pytest.mark.parametrize(
    "reason", [object(), "\ud800", "a long story " * MAX_REASON], ids=["no term", "no UTF-8", "too large"]
)
def test_a_service_ends_everywhere_although_its_reason_cannot_be_sent(reason: Any) -> None:
    here, there = registry(A), registry(B)
    there.merge(told(here.write(Register(DB, pid(A)), NOW).broadcast[0]), NOW)
    down = here.write(ProcessDown([DB], reason), NOW)
    assert down.changes == [ServiceDown(DB, A, reason)]
    assert there.merge(told(down.broadcast[0]), NOW).changes == [ServiceDown(DB, A, Atom("unknown"))]


def test_a_small_delta_is_not_cut_and_a_large_one_needs_no_reason() -> None:
    ended = [((name, A), (Atom("tombstone"), to_term(pack(NOW)))) for name in many(1000, LABELS)]
    assert service_slices(dict(ended[:1]) | {REASON_KEY: (REASON_KEY[0], Atom("killed"))}) is None
    assert [pair for part in service_slices(dict(ended)) or () for pair in part.items()] == ended


def test_an_erlang_node_that_missed_the_end_of_a_service_hears_of_it_by_a_copy() -> None:
    here, there = registry(A), registry(B)
    for copies in (lambda: here.snapshot(NOW, python=False), here.entries.own_entries):
        there.merge(told(here.write(Register(DB, pid(A)), NOW).broadcast[0]), NOW)
        here.write(Unregister([DB]), NOW)
        [copy] = copies()
        assert there.merge(told(copy), NOW).changes == [ServiceUnregistered(DB, A)]


def test_erlang_nodes_hear_no_more_of_a_node_that_has_died(here: RegistryState) -> None:
    here.merge(registered(B), NOW)
    here.write(NodeAlive(B), NOW)
    here.write(NodeDead(B), NOW)
    assert [key for part in here.snapshot(NOW, python=False) for key in part] == []


def test_late_news_of_our_own_writes_and_removals_is_no_offence(here: RegistryState) -> None:
    late = here.write(Register(DB, pid(A)), NOW).broadcast + here.write(Unregister([DB]), NOW).broadcast
    here.write(Register(DB, pid(A, 2)), NOW)
    for delta in [*late, {("of an earlier creation", A): (Atom("tombstone"), to_term(pack(NOW)))}]:
        applied = here.merge(told(delta), NOW)
        assert (applied.changes, applied.broadcast, applied.refused) == ([], [], {})
    here.write(Unregister([DB]), NOW)
    applied = here.merge({(DB, A): (Atom("tombstone"), to_term(pack(NOW + 1000)))}, NOW)
    assert (applied.broadcast, applied.refused) == ([], {})


def test_a_service_of_an_earlier_creation_with_a_later_clock_is_overruled() -> None:
    """Its value may be the very same. Other nodes would keep its stamp, and then ignore the end of the service."""
    here, there = registry(A), registry(B)
    here.write(Register(DB, pid(A)), NOW)
    here.tidy(NOW)
    former = registered(A, now=NOW + 5000)
    there.merge(former, NOW)
    applied = here.merge(former, NOW)
    assert applied.merged == applied.broadcast != []
    [removal] = here.write(Unregister([DB]), NOW).broadcast
    assert there.merge(told(removal), NOW).changes == [ServiceUnregistered(DB, A)]


def test_subscribers_hear_of_each_node_that_never_shows_a_lease(here: RegistryState) -> None:
    for node in (B, C):
        here.merge(registered(node), NOW)
    assert here.tidy(NOW + GRACE_MS).changes == [ServiceDown(DB, B, NODEDOWN), ServiceDown(DB, C, NODEDOWN)]


def test_a_node_whose_services_were_reaped_is_forgotten_too(here: RegistryState) -> None:
    here.merge(registered(B), NOW)
    here.write(NodeDead(B), NOW)
    here.write(Reap([B]), NOW)
    here.tidy(NOW + KEEP_DEAD_MS)
    assert here.write(NodeAlive(B), NOW + KEEP_DEAD_MS).ask == [B]


def test_a_bounded_number_of_dead_nodes_is_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(owned_map, "MAX_GONE", 1)
    here = registry(A)
    for node in (B, C):
        here.merge(registered(node), NOW)
        here.write(NodeDead(node), NOW)
    here.tidy(NOW + KEEP_DEAD_MS)
    assert [here.write(NodeAlive(node), NOW + KEEP_DEAD_MS).ask for node in (B, C)] == [[], [C]]


def test_a_copy_under_way_releases_the_services_that_it_has_sent(here: RegistryState) -> None:
    for number in range(4 * PART_ENTRIES):
        here.write(Register(number, pid(A)), NOW)
    [first] = here.entries.shown(0)
    references = sys.getrefcount(first)
    copy = here.snapshot(NOW, python=True)
    next(copy), next(copy)
    assert sys.getrefcount(first) == references


@pytest.mark.slow
def test_any_number_of_services_of_a_former_run_is_removed_at_once() -> None:
    former, there = registry(A), registry(B)
    for number in range(MAX_OVERRULED + 100):
        there.merge(former.write(Register(number, pid(A)), NOW).broadcast[0], NOW)
    here = registry(A, NOW + 9000)
    for part in there.snapshot(NOW, python=True):
        for removals in here.merge(part, NOW + 9000).broadcast:
            there.merge(removals, NOW + 9000)
    assert len(there.entries) == 0


def test_a_quickly_made_service_is_an_ordinary_one() -> None:
    node = Atom("alice@127.0.0.1")
    fields = ("db", Pid(node, 1, 0, 1), node, {"shard": 1})
    service = new_service(*fields)
    assert type(service) is Service
    assert service == Service(*fields) == pickle.loads(pickle.dumps(service)) == dataclasses.replace(service)
    with pytest.raises(dataclasses.FrozenInstanceError):
        service.name = "other"  # type: ignore[misc]
