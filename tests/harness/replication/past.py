"""Gives simulated nodes the past of an old cluster, so that no test needs to live through it."""

from random import Random

from barrel_p2p.disk.store import Store
from barrel_p2p.replication.hlc import DAY, pack
from barrel_p2p.replication.service import Replication
from barrel_p2p.replication.vector_wire import write_past
from barrel_p2p.term.types import Atom
from harness.internals import service_of

DAY_S = 86_400
PODS_PER_DAY = 5
YEAR = 365 * PODS_PER_DAY  # past members


def past_members(count, wall_ms):
    """The rows of pods that have each lived for a day. The last ones have ended two days ago."""
    rng = Random(1)  # Regular names and times would compress better than real ones.
    for number in range(count):
        end = pack(wall_ms - rng.randrange(1000_000)) - 2 * DAY - number * DAY // PODS_PER_DAY
        start = end - DAY - pack(rng.randrange(1000_000))
        name = f"shop-{rng.randbytes(5).hex()}-{rng.randbytes(3).hex()}@10.1.{rng.randrange(256)}.{rng.randrange(256)}"
        yield Atom(name), (start, end), end


def states_with_past(host):
    """The states of a node's maps and of its reminders, by the names of their replicas."""
    replicas = service_of(host.node, Replication)._replicas
    states = {name: replica.machine._map for name, replica in replicas.items()}
    return {name: state for name, state in states.items() if state is not None and state.keeps_past}


def give_past(hosts, count=YEAR):
    """Put ``count`` past members into the version vectors of the maps that are open, and of the reminders."""
    rows = write_past(past_members(count, hosts[0].wall_ms()))
    for host in hosts:
        for state in states_with_past(host).values():
            state.merge_past_rows(rows, host.wall_ms())


def skip_time(world, seconds):
    """Set all wall clocks forward."""
    for host in world.hosts.values():
        host.jump_clock(seconds)


def new_host(world, name):
    """A host whose wall clock has made the same jumps as the others."""
    latest_ms = max((host.wall_ms() for host in world.hosts.values()), default=None)
    host = world.host(name)
    if latest_ms is not None:
        host.jump_clock((latest_ms - host.wall_ms()) / 1000)
    return host


def count_disk_writes(monkeypatch):
    """Return a list that gets the name and the size of each note and row that a store writes."""
    writes = []
    write = Store.write

    def counted(store, rows, *, notes=(), **options):
        rows = list(rows)
        writes.extend((name, len(data or b"")) for name, data in [*rows, *notes])
        write(store, rows, notes=notes, **options)

    monkeypatch.setattr(Store, "write", counted)
    return writes
