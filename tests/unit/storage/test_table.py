"""The rules by which a replica changes its rows."""

from contextlib import closing

import pytest

from barrel_p2p.storage.contract import MAX_STATE
from barrel_p2p.storage.embedded import versions
from barrel_p2p.storage.embedded.orders import Compare, DropParts, Merge
from barrel_p2p.storage.embedded.rows import INLINE
from barrel_p2p.storage.embedded.table import SLICE
from barrel_p2p.storage.embedded.versions import NO_VERSION
from barrel_p2p.storage.embedded.wire import DAMAGED_COPY, PAGE, Check, Copy, Get, List, Promise, Row, Write
from harness.storage.table import Table

ANN = b"\x07ann"
OURS, THEIRS = 0xBA22E1, 0x0C0FFE


@pytest.fixture
def database():
    with closing(Table()) as database:
        yield database


@pytest.fixture(params=["together", "apart"])
def grants(request, database):
    """Orders have the same effect in one transaction as in one each."""

    def perform(*orders):
        batches = [orders] if request.param == "together" else [[order] for order in orders]
        return [reply.grants for batch in batches for reply in database.perform(batch)]

    return perform


def write(epoch, number, data, key=ANN):
    return Write(key, versions.version(epoch, number, OURS), b"", data)


def row(epoch, data, *, promise=0, roster=OURS, ancestry=b""):
    return Row(ANN, promise, versions.version(epoch, 1, roster), ancestry, len(data), data)


def rows(database, order):
    return database.perform([order])[0].rows


def stored(database):
    return rows(database, Get(ANN))[0]


def test_an_epoch_is_promised_once(grants):
    assert grants(*(Promise(ANN, epoch, NO_VERSION) for epoch in (2, 2, 1, 3))) == [True, False, False, True]


def test_a_promise_refuses_earlier_epochs(grants, database):
    orders = write(1, 1, b"tea"), Promise(ANN, 2, NO_VERSION), write(1, 2, b"jam"), Check(ANN, 1), Check(ANN, 2)
    assert grants(*orders) == [True, True, False, False, True]
    assert stored(database).data == b"tea"


def test_a_write_is_a_promise_too(grants):
    assert grants(write(3, 1, b"tea"), Promise(ANN, 3, NO_VERSION), write(2, 9, b"jam")) == [True, False, False]


def test_a_late_write_changes_nothing_even_after_a_deletion(grants, database):
    assert grants(write(1, 2, b""), write(1, 1, b"tea")) == [True, True]
    assert stored(database).size == 0


def test_a_catch_up_takes_over_promises_and_wants_only_newer_states(grants, database):
    grants(write(2, 1, b"tea"))
    assert rows(database, Compare([row(1, b"old", promise=5)])) == ()
    assert stored(database).promise == 5
    newer = row(3, b"jam", promise=3)
    assert rows(database, Compare([newer])) == (newer,)
    grants(Merge([newer]), Merge([row(1, b"old")]))
    assert stored(database) == row(3, b"jam", promise=5)


@pytest.mark.parametrize("step", [1, -1])
def test_the_shorter_of_two_histories_is_kept_aside(grants, database, step):
    grants(*[Merge([row(2, b"tea")]), Merge([row(3, b"jam", roster=THEIRS)])][::step])
    assert stored(database).data == b"jam"
    assert database.execute("SELECT data FROM discarded") == [(b"tea",)]


def test_an_ancestor_is_no_other_history(grants, database):
    parent = row(2, b"tea")
    grants(Merge([parent]), Merge([row(3, b"jam", roster=THEIRS, ancestry=parent.version)]))
    assert database.execute("SELECT data FROM discarded") == []


def test_a_damaged_state_is_not_empty_and_a_write_mends_it(grants, database):
    grants(write(1, 1, b"tea"))
    database.execute("UPDATE states SET data = x'746562'")
    assert database.perform([Get(ANN), Promise(ANN, 2, NO_VERSION)]) == [DAMAGED_COPY] * 2
    grants(write(2, 1, b"tea"))
    assert stored(database).data == b"tea"


def test_lists_and_drops_keep_to_their_partitions(grants, database):
    keys = [bytes((part,)) + b"%03d" % number for part in (6, 7, 9) for number in range(200)]
    grants(*(write(1, 1, b"tea", key) for key in keys))
    assert [one.key for one in rows(database, List(b"", bytes((9, 6))))] == (keys[:200] + keys[400:])[:PAGE]
    grants(DropParts([6, 9]))
    assert [one.key for one in rows(database, List(keys[0], bytes(range(256))))] == keys[200:400]


@pytest.mark.parametrize("read", [Get(ANN), Copy([ANN])])
def test_small_requests_for_a_large_state_fill_no_memory(database, read):
    database.perform([write(1, 1, bytes(MAX_STATE))])
    *replies, promise, written = database.perform([read] * 200 + [Promise(ANN, 2, NO_VERSION), write(1, 2, b"")])
    assert 0 < sum(len(one.data) for reply in replies for one in reply.rows) <= 64 * MAX_STATE
    assert replies[-1].failure and promise.failure and written.grants


@pytest.mark.parametrize("size", [INLINE, INLINE + 1])
def test_a_read_sees_the_writes_before_it_in_its_slice_and_in_earlier_slices(database, size):
    database.perform([write(1, 1, bytes(size))])
    orders = [
        Get(ANN),
        write(1, 2, b"t" * size),
        Get(ANN),
        *[Check(ANN, 1)] * SLICE,
        Get(ANN),
        DropParts([7]),
        Get(ANN),
    ]
    found = [one.data for reply in database.perform(orders) for one in reply.rows]
    assert found == [bytes(size), b"t" * size, b"t" * size, None]


def test_a_batch_takes_one_script_or_two_if_it_writes_after_reading(database):
    keys = [b"\x07%d" % number for number in range(100)]
    for orders, scripts in [
        ([Promise(key, 1, NO_VERSION) for key in keys], 1),
        ([write(1, 1, b"tea", key) for key in keys], 1),
        ([Get(key) for key in keys], 1),
        ([Copy(keys)], 1),
        ([List(b"", bytes(range(1, 256, 2)))], 1),
        ([order for key in keys for order in (Promise(key, 2, NO_VERSION), write(2, 1, b"jam", key), Get(key))], 2),
    ]:
        assert all(reply.grants for reply in database.perform(orders))
        assert len(database.scripts) == scripts


def test_a_large_batch_runs_in_slices_and_commits_once(database):
    orders = [write(1, 1, b"tea", b"\x07%d" % number) for number in range(3 * SLICE)]
    database.perform([Promise(order.key, 1, NO_VERSION) for order in orders])
    orders[SLICE + 5] = write(0, 1, b"late", orders[0].key)
    assert [reply.grants for reply in database.perform(orders)] == [place != SLICE + 5 for place in range(3 * SLICE)]
    statements = [statement for script in database.scripts for statement in script]
    assert max(len(statement.parameters) for statement in statements) == SLICE
    assert [statement.sql for statement in statements].count("COMMIT") == 1
    assert database.execute("SELECT count(*) FROM states WHERE length(data)") == [(3 * SLICE - 1,)]
