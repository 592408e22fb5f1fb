"""A batch of only writes and promises takes a shortcut. It must end as it would by the rules."""

from __future__ import annotations

from contextlib import closing
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p.storage.embedded import versions
from barrel_p2p.storage.embedded.orders import Doubt, Order
from barrel_p2p.storage.embedded.wire import Check, Promise, Row, Write
from harness.storage.table import Table

pytestmark = pytest.mark.slow

KEYS = st.sampled_from([b"\x07ann", b"\x07bob"])
SMALL = st.integers(1, 3)
VERSIONS = st.builds(versions.version, SMALL, SMALL, st.sampled_from([11, 12, 1 << 63]))
WRITES = st.builds(Write, KEYS, VERSIONS, st.just(b"") | VERSIONS, st.sampled_from([b"", b"tea", b"milk"]))
PROMISES = st.builds(Promise, KEYS, st.integers(0, 3), st.just(versions.NO_VERSION))
DAMAGE = st.builds(lambda key, version: Doubt([Row(key, 0, version, is_damaged=True)]), KEYS, VERSIONS)


def outcome(past: list[Order], writes: list[Order], *others: Order) -> list[Any]:
    with closing(Table()) as database:
        for order in past:
            database.perform([order, *others])
        replies = database.perform([*writes, *others])[: len(writes)]
        tables = [sorted(database.execute(f"SELECT * FROM {name}")) for name in ("states", "discarded")]
        return [replies, database.batch.discarded, database.batch.rows.has_written, tables]


@given(st.lists(WRITES | PROMISES | DAMAGE, max_size=4), st.lists(WRITES | PROMISES, max_size=3))
def test_writes_alone_end_as_they_do_beside_another_order(past: list[Order], writes: list[Order]) -> None:
    assert outcome(past, writes) == outcome(past, writes, Check(b"\x07eve", 1))
