"""A run of entries is checked, merged and indexed in bulk, with the result of the general rule."""

from collections import Counter
from random import Random

import pytest

from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.owned_index import OwnedIndex
from barrel_p2p.registry.state import SERVICE_ENTRY, RegistryState
from barrel_p2p.replication import entry as entry_module
from barrel_p2p.replication.columns import write_columns
from barrel_p2p.replication.entry import live_entry, tombstone
from barrel_p2p.replication.expiry import ExpiringState
from barrel_p2p.replication.hlc import DAY, WallClock, pack
from barrel_p2p.replication.map_state import MapState
from barrel_p2p.replication.ormap import ORMap
from barrel_p2p.replication.wire import Rules
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Atom, Pid
from harness.samples import seeds

CODEC = Codec(exact_empty_str=True)
NOW = 1_795_337_344_000
A, B, HERE = Atom("a@h"), Atom("b@h"), Atom("here@h")
STEPS = 60


@pytest.fixture
def taken(monkeypatch):
    """Counts the runs that each bulk step has taken, and has declined."""
    counts = Counter()

    def count(owner, name):
        method = getattr(owner, name)

        def counted(*arguments):
            result = method(*arguments)
            counts[name, bool(result)] += 1
            return result

        monkeypatch.setattr(owner, name, counted)

    count(ORMap, "merge_run")
    count(OwnedIndex, "add_run")
    return counts


def merge_both(bulk, single, entries, now, monkeypatch):
    data = CODEC.encode(write_columns(entries))
    applied = bulk.merge(CODEC.decode(data), now)
    with monkeypatch.context() as patch:
        patch.setattr(entry_module, "MIN_RUN", 10**9)
        assert single.merge(CODEC.decode(data), now) == applied


def picture(state):
    table = state.map
    entries = [(entry, entry.key, entry.size, entry.digest) for entry in table.entries()]
    counts = table._bytes, table._bytes_of, table._buckets, table.used_sums(), table.root
    return entries, counts, list(state.seen.items()), state.clock.last


def numbers_for(rng, step):
    """Mostly new ones, or just those of an earlier step."""
    first = 12 * rng.choice([step, step, rng.randrange(step + 1)]) - rng.choice([0, 0, 0, 3])
    return range(first, first + 12)


def spoiled(rng, entries, *oddities):
    """Some runs get one entry that is different."""
    if rng.random() < 0.3:
        at = rng.randrange(len(entries))
        entries[at] = rng.choice(oddities)(entries[at])
    return entries


COMMON = (
    lambda e: tombstone(e.key, e.stamp),
    lambda e: live_entry(e.key, e.value, B, e.stamp),
    lambda e: live_entry(e.key, e.value, e.node, e.stamp + 2 * DAY),
    lambda e: live_entry(e.key, e.value, e.node, e.stamp - DAY),
)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(6, for_release=300))
def test_maps(seed, taken, monkeypatch):
    rng, now = Random(seed), NOW
    options = {"rules": Rules(codec=CODEC, max_value_bytes=6000), "max_entries": rng.choice([300, 10_000])}
    options |= {"max_bytes": rng.choice([150_000, 1 << 30]), "validator": rng.choice([None, lambda value: value != 13])}
    if seed % 2:
        expiring = {"ttl_ms": 20_000, "calendar_ms": lambda: now}
        states = [ExpiringState(HERE, NOW, calendar_clock=WallClock(), **expiring, **options) for _ in range(2)]
    else:
        states = [MapState(HERE, NOW, **options) for _ in range(2)]
    for step in range(STEPS):
        now += 1000
        node, value = rng.choice([A, A, A, B, HERE]), rng.choice([step, "x" * rng.randrange(300)])
        stamp = pack(now - rng.choice([0, 0, 0, 30_000]))
        as_key = rng.choice([str, str.encode])
        entries = [live_entry(as_key(f"{n}"), value, node, stamp + n + 3) for n in numbers_for(rng, step)]
        sizes = (lambda e, size=size: live_entry(e.key, bytes(size), e.node, e.stamp) for size in (2000, 7000))
        merge_both(*states, spoiled(rng, entries, *COMMON, *sizes), now, monkeypatch)
        for state in states:
            if step % 20 == 19:
                state.seen.advance(A, 0, pack(now + 2000))
                state.tidy(now)
        assert picture(states[0]) == picture(states[1])
    assert taken["merge_run", True] and taken["merge_run", False]


class Incarnations:
    def is_former(self, pid, after_ms):
        return pid.creation != 2

    is_superseded = is_former


def service(name, node, stamp, *, owner=None, creation=2, tag=SERVICE_ENTRY):
    owner = owner or node
    return live_entry((name, owner), (tag, name, Pid(owner, 1, 0, creation), owner, {}), node, stamp)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds(6, for_release=300))
def test_names(seed, taken, monkeypatch):
    rng, alive = Random(seed), {A, B}
    options = {"alive": alive.__contains__, "incarnations": Incarnations(), "share": rng.choice([300_000, 1 << 26])}
    states = [RegistryState(HERE, NOW, **options) for _ in range(2)]
    oddities = (
        lambda e: service(e.key[0], e.node, e.stamp, owner=B),
        lambda e: service(e.key[0], e.node, e.stamp, creation=1),
        lambda e: service(e.key[0], e.node, e.stamp, tag=Atom("other")),
        lambda e: service((e.key[0], [1]), e.node, e.stamp),
        lambda e: live_entry(e.key[0], e.value, e.node, e.stamp),
        lambda e: live_entry((e.key[0], str(e.node)), e.value, e.node, e.stamp),
    )
    for step in range(STEPS):
        now, node, creation = NOW + 1000 * step, rng.choice([A, A, A, B, HERE]), rng.choice([2] * 9 + [1])
        entries = [service(f"{n}", node, pack(now, n + 3), creation=creation) for n in numbers_for(rng, step)]
        merge_both(*states, spoiled(rng, entries, *COMMON, *oddities), now, monkeypatch)
        if rng.random() < 0.1:
            alive ^= {B}
            event = NodeAlive(B) if B in alive else NodeDead(B)
            assert states[0].write(event, now) == states[1].write(event, now)
        bulk, single = (state.entries for state in states)
        assert picture(bulk.state) == picture(single.state) and vars(bulk._index) == vars(single._index)
    assert taken["merge_run", True] and taken["add_run", True]
