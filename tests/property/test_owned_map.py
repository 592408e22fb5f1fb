"""Whatever happens to a node during the review of its entries, users end up with the entries of its living run."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pytest import MonkeyPatch

from barrel_p2p.membership import owned_map
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead, NodeRestarted
from barrel_p2p.membership.owned_map import KEEP_DEAD_MS, OwnedMap, Reap
from barrel_p2p.term.types import Atom, Pid

pytestmark = pytest.mark.slow

HERE, OWNER = Atom("here@h"), Atom("owner@h")
SLICE = 2
NAMES = range(7)


class Observer:
    """A copy of the owner's table, and what its user was told."""

    def __init__(self):
        self.now = 1_795_337_344_000
        self.creation = 1
        self.is_alive = True
        self.heartbeat = self.now
        self.owner = self.table(OWNER)
        self.copy = self.table(HERE, alive=lambda _: self.is_alive, incarnations=self)
        self.later = []
        self.told = set()

    def table(self, node, **options):
        return OwnedMap(node, self.now, is_valid=lambda *_: True, pid_of=lambda entry: entry.value, **options)

    def is_former(self, pid, after_ms):
        return pid.creation != self.creation and self.heartbeat > after_ms

    def is_superseded(self, pid, after_ms):
        return False

    def take(self, applied):
        assert len(applied.changes) <= SLICE
        self.later += applied.later
        assert len(self.later) <= 1, "reviews don't pile up"
        for change in applied.changes:
            if change.how == "shown":
                assert self.copy.shown(change.name)[0].value.creation == self.creation
                self.told.add(change.name)
            else:
                self.told.remove(change.name)
        assert self.told == set(self.copy.names())

    def apply(self, operation):
        self.take(self.copy.apply(operation, self.now))

    def write(self, applied):
        for delta in applied.broadcast:
            self.take(self.copy.merge(delta, self.now))

    def step(self, what):
        self.now += 1
        match what:
            case ("put", name) if self.is_alive:
                self.write(self.owner.put(name, Pid(OWNER, name, 0, self.creation), self.now))
            case ("remove", name) if self.is_alive:
                self.write(self.owner.remove([name], self.now))
            case "lease ends":
                self.is_alive = False
                self.apply(NodeDead(OWNER))
            case "returns" | "restarts":
                if what == "restarts":
                    self.creation += 1
                    self.owner = self.table(OWNER)
                was_alive, self.is_alive, self.heartbeat = self.is_alive, True, self.now
                self.apply(NodeRestarted(OWNER) if was_alive else NodeAlive(OWNER))
            case "reaped":
                self.apply(Reap([OWNER]))
            case "an hour passes":
                self.now += KEEP_DEAD_MS
                self.take(self.copy.tidy(self.now))
            case "slice" if self.later:
                self.apply(self.later.pop())


EVENTS = st.sampled_from(["lease ends", "returns", "restarts", "reaped", "an hour passes", "slice"])
WRITES = st.tuples(st.sampled_from(["put", "remove"]), st.sampled_from(NAMES))


@given(st.lists(EVENTS | WRITES, max_size=25))
def test_reviews_in_slices_end_with_the_entries_of_the_living_run(steps):
    observer = Observer()
    with MonkeyPatch.context() as patch:
        patch.setattr(owned_map, "REVIEWED_AT_ONCE", SLICE)
        for step in [*(("put", name) for name in NAMES), *steps]:
            observer.step(step)
        while observer.later:
            observer.step("slice")
    entries = observer.copy.of_node(OWNER).values()
    living = {entry.key[0] for entry in entries if observer.is_alive and entry.value.creation == observer.creation}
    assert observer.told == living
    assert len(entries) == len(observer.copy)
    assert observer.copy.checksum(OWNER) == sum(entry.stamp for entry in entries)
