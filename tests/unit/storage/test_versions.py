"""The order and the ancestry of versions."""

from barrel_p2p.storage.embedded.versions import (
    MAX_ANCESTRY,
    NO_VERSION,
    descends,
    epoch_of,
    extended,
    is_ahead,
    lineage,
    version,
)

FIRST, SECOND = 0xBA22E1, 0x0C0FFE


def test_the_epoch_counts_before_the_write_and_the_write_before_the_roster():
    assert NO_VERSION < version(1, 255, FIRST) < version(1, 256, SECOND) < version(2, 1, SECOND)


def test_versions_of_releases_without_rosters_are_one_lineage_and_leave_room_for_epochs():
    assert lineage(version(3, 1, FIRST)) == FIRST
    assert lineage(version(3, 1, 0x9E3779B97F4A7C15)) == 0
    assert epoch_of(b"\xff" * 24) < 1 << 62


def test_a_longer_history_of_another_roster_is_ahead():
    ours = version(2, 5, SECOND)
    assert is_ahead(version(2, 6, FIRST), ours, b"")
    assert not is_ahead(version(2, 4, FIRST), ours, b"") and not is_ahead(version(2, 6, SECOND), ours, b"")


def test_an_equally_long_history_that_would_win_is_ahead_unless_it_is_our_own():
    ours, theirs = sorted([version(2, 5, FIRST), version(2, 5, SECOND)])
    assert is_ahead(theirs, ours, b"")
    assert not is_ahead(theirs, ours, theirs)


def test_a_state_descends_from_another_roster_up_to_where_it_left():
    later, ancestry = version(9, 1, SECOND), extended(b"", version(2, 5, FIRST))
    assert descends(later, b"", version(2, 6, SECOND))
    assert descends(later, ancestry, version(2, 5, FIRST))
    assert not descends(later, ancestry, version(2, 6, FIRST))


def test_an_ancestry_forgets_its_oldest_part():
    ancestry = extended(b"", NO_VERSION)
    assert ancestry == b""
    for number in range(1, 20):
        ancestry = extended(ancestry, version(number, 1, number))
    assert len(ancestry) == MAX_ANCESTRY
    assert descends(version(30, 1, FIRST), ancestry, version(19, 1, 19))
    assert not descends(version(30, 1, FIRST), ancestry, version(1, 1, 1))
