"""Which step a voter proposes."""

from barrel_p2p.storage.embedded.roster import plan
from barrel_p2p.storage.embedded.roster.messages import Hello
from barrel_p2p.storage.embedded.roster.peers import SILENT_S, Peers
from harness.storage.rosters import name, roster, status

THREE = roster(1, 2, 3)
CHANGING = roster(1, 2, 3, number=5, next=(1, 4, 5))


def peers(*statuses):
    """What the first of these hosts knows."""
    own, *others = statuses
    known = Peers(name(own.voter_id), lambda _: False)
    known.set_hosts([name(one.voter_id) for one in statuses], 0.0)
    for other in others:
        known.heard(name(other.voter_id), 1, Hello(other, False, True))
    known.refresh(own)
    return known


def healthy(step, *voter_ids, **changes):
    return [status(voter_id, step, **changes) for voter_id in voter_ids]


def test_nothing_changes_while_all_is_well():
    assert plan.begin_change(THREE, peers(*healthy(THREE, 1, 2, 3)), {}) is None


def test_a_host_joins_once_its_identity_is_on_a_working_disk():
    def with_fourth(**changes):
        return plan.begin_change(THREE, peers(*healthy(THREE, 1, 2, 3), status(4, THREE, **changes)), {})

    assert with_fourth() == roster(1, 2, 3, number=5, next=(1, 2, 3, 4))
    assert with_fourth(has_unmerged_states=True).donors == (4,)
    assert with_fourth(is_stored=False) is with_fourth(is_failing=True) is with_fourth(leaves=True) is None


def test_one_of_three_keeps_its_vote_and_two_leave_unless_nobody_stays():
    one_leaves = peers(*healthy(THREE, 1, 2), status(3, THREE, leaves=True))
    assert plan.begin_change(THREE, one_leaves, {}) is None and plan.keeps_vote(THREE, one_leaves, 3)
    two_leave = peers(status(1, THREE), *healthy(THREE, 2, 3, leaves=True))
    assert plan.begin_change(THREE, two_leave, {}).next.voter_ids() == {1}
    assert plan.begin_change(THREE, peers(*healthy(THREE, 1, 2, 3, leaves=True)), {}) is None


def test_a_dead_voter_of_a_small_roster_stays_for_long():
    two = peers(*healthy(THREE, 1, 2))
    assert plan.begin_change(THREE, two, {3: plan.GONE_S - 1}) is None
    assert plan.begin_change(THREE, two, {3: plan.GONE_S + 1}).next.voter_ids() == {1, 2}
    six = roster(1, 2, 3, 4, 5, 6)
    assert plan.begin_change(six, peers(*healthy(six, 1, 2, 3, 4, 5)), {6: SILENT_S + 1}) is not None


def test_a_majority_of_the_voters_is_not_enough_if_it_lacks_a_partition():
    seven = roster(*range(1, 8))
    assert plan.can_change(seven, {1, 2, 3, 4, 5}) and not plan.can_change(seven, {1, 2, 3, 4})
    assert plan.begin_change(seven, peers(*healthy(seven, 1, 2, 3, 4)), {5: plan.GONE_S + 1}) is None


def test_a_change_is_completed_when_a_majority_of_the_next_voters_has_copied_and_nobody_copies():
    known = peers(*healthy(CHANGING, 1, 4, catch_up="done"), *healthy(CHANGING, 2, 3, 5))
    assert plan.end_change(CHANGING, known, idle_for=None) is None
    assert plan.end_change(CHANGING, known, idle_for=0.0) == roster(1, 4, 5, number=6)


def test_a_copy_for_another_step_does_not_count_and_a_stuck_change_is_called_off():
    known = peers(*healthy(CHANGING, 1, 2, 3, catch_up="done"), *healthy(THREE, 4, 5, catch_up="done"))
    assert plan.end_change(CHANGING, known, idle_for=0.0) is None
    assert plan.end_change(CHANGING, known, idle_for=plan.STUCK_S + 1) == roster(1, 2, 3, number=6)


def test_a_change_is_called_off_at_once_if_its_voters_have_died():
    assert plan.end_change(CHANGING, peers(*healthy(CHANGING, 1, 2, 3)), idle_for=None) == roster(1, 2, 3, number=6)


def test_a_roster_gets_zones_when_those_of_all_voters_are_known():
    six = roster(*range(1, 7))
    assert plan.begin_change(six, peers(*healthy(six, *range(1, 7), zone="a")), {}).next.zones == ("a",) * 6
    assert plan.begin_change(six, peers(*healthy(six, *range(1, 6), zone="a")), {6: 0.0}) is None


def test_a_silent_host_is_not_copying():
    known = peers(*healthy(CHANGING, 1, 4, catch_up="done"), status(5, CHANGING))
    known.asked(name(5), 10.0)
    assert plan.is_copying(CHANGING, known, age=9, now=10.0)
    assert not plan.is_copying(CHANGING, known, age=9, now=11.0 + SILENT_S)
