"""One of two voters goes on alone only if the other one can't have done so."""

from random import Random

import pytest
from msgspec.structs import replace

from barrel_p2p.storage.embedded.roster import events
from barrel_p2p.storage.embedded.roster.machine import RosterMachine
from barrel_p2p.storage.embedded.roster.messages import Hello, Record
from harness.storage.rosters import name, roster, status, voters

BOTH = roster(1, 2)
ALONE = replace(roster(2), id=77, generation=1, parent=BOTH.id, number=0)  # what voter 2 bootstraps as the survivor


class Voter:
    """The machine of voter 1, with a disk that the test works."""

    def __init__(self, record=Record(1, BOTH), *, knows_hosts=True):  # noqa: B008
        self.ended = set()
        self.actions = []
        self.machine = RosterMachine(
            name(1),
            zone="10.0.0.1",
            replicas=5,
            serves_alone=False,
            rng=Random(1),
            wall_ms=lambda: 1_800_000_000_000,
            has_lease=lambda _: False,
            has_ended=lambda peer, creation: (peer, creation) in self.ended,
        )
        if knows_hosts:
            self.tell(events.Hosts([name(1), name(2)]))
        if record is not None:
            self.tell(events.Loaded(record, True))
            self.flush()

    def tell(self, event):
        actions = self.machine.handle(event, now=100.0)
        self.actions += actions
        return actions

    def flush(self):
        return self.tell(events.Stored([one for one in self.actions if isinstance(one, events.Persist)][-1].serial))

    def hear(self, theirs=BOTH, *, voter_id=2, knows_you=True, creation=5):
        self.tell(events.ConnectionChanged(name(2)))
        return self.tell(events.Heard(name(2), creation, Hello(status(voter_id, theirs), True, knows_you)))

    def lose(self, *, ended=5):
        self.ended.add((name(2), ended))
        self.tell(events.ConnectionChanged(name(2)))

    def bootstrapped(self):
        rosters = [one.record.roster for one in self.actions if isinstance(one, events.Persist)]
        return [one for one in rosters if one is not None and one.present == voters(1)]


def hellos(actions):
    return [one.message for one in actions if isinstance(one, events.Send) and isinstance(one.message, Hello)]


def test_it_goes_on_once_the_new_roster_is_on_its_disk():
    voter = Voter()
    voter.hear()
    voter.lose()
    (new,) = voter.bootstrapped()
    assert new.parent == BOTH.id and new.outranks(BOTH)
    assert voter.machine.roster is None
    assert hellos(voter.hear(creation=6)) == []
    assert {hello.status.roster for hello in hellos(voter.flush())} == {new}
    assert voter.machine.roster == new


@pytest.mark.parametrize(
    ("record", "heard", "ended"),
    [
        pytest.param(Record(1, BOTH), {}, 4, id="an earlier process has ended"),
        pytest.param(Record(1, BOTH), {"knows_you": False}, 5, id="it has not heard from us"),
        pytest.param(Record(1, BOTH), {"voter_id": 9}, 5, id="it had another disk"),
        pytest.param(Record(1, roster(1, 2, 3)), {"theirs": roster(1, 2, 3)}, 5, id="there is a third voter"),
        pytest.param(Record(1, BOTH, 1, 1, roster(2, 3, number=5)), {}, 5, id="other voters may have been chosen"),
    ],
)
def test_it_waits(record, heard, ended):
    voter = Voter(record)
    voter.hear(**heard)
    voter.lose(ended=ended)
    assert voter.bootstrapped() == []


def test_a_new_connection_ends_the_right_to_go_on():
    voter = Voter()
    voter.hear()
    voter.lose(ended=4)
    voter.hear(creation=6, knows_you=False)
    voter.lose(ended=5)
    assert voter.bootstrapped() == []


def test_it_waits_if_the_other_went_on_alone_and_ended_before_its_lease_was_known():
    voter = Voter(knows_hosts=False)
    voter.hear(ALONE)
    voter.lose()
    assert voter.bootstrapped() == []


def test_it_waits_if_the_other_went_on_alone_and_ended_while_our_disk_was_unreadable():
    voter = Voter(None)
    voter.tell(events.DiskFailed())
    voter.hear(ALONE)
    voter.lose()
    voter.tell(events.Loaded(Record(1, BOTH), True))
    assert voter.bootstrapped() == []


def test_the_other_may_not_go_on_while_a_failed_write_may_have_put_a_new_roster_on_our_disk():
    voter = Voter()
    voter.hear()
    voter.lose()
    voter.tell(events.ConnectionChanged(name(2)))
    voter.tell(events.DiskFailed())
    assert {hello.knows_you for hello in hellos(voter.hear(creation=6))} == {False}
    assert {hello.knows_you for hello in hellos(voter.flush())} == {True}
