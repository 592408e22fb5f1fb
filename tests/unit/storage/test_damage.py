"""No flipped bit makes a replica answer with a wrong state, or with none."""

from contextlib import closing, suppress

import pytest

from barrel_p2p.disk.database import SqlError
from barrel_p2p.storage.embedded import schema, versions
from barrel_p2p.storage.embedded.orders import Restore
from barrel_p2p.storage.embedded.wire import DAMAGED_COPY, Get, Row, Write
from harness.storage.table import Table

pytestmark = pytest.mark.slow

KEYS = [b"\x07ann", b"\x07bob", b"\x07cat"]
VERSION = versions.version(3, 2, 0xBA22E1)
ROWS = [Row(key, 3, VERSION, b"", 3, b"tea") for key in KEYS]


def answers(table):
    try:
        return table.perform([Get(key) for key in KEYS])
    except SqlError:
        schema.rebuild_indexes(table)
        return table.perform([Get(key) for key in KEYS])


def test_each_bit_of_a_row_and_its_index_entries_is_harmless_or_noticed():
    with closing(Table()) as table:
        table.perform([Write(key, VERSION, b"", b"tea") for key in KEYS])
        whole = table.native.serialize()
    places = [at for at in range(len(whole)) if whole.startswith(KEYS[1], at)]
    assert len(places) == 3
    restored = 0
    for place in {at for start in places for at in range(start - 12, min(start + 45, len(whole)))}:
        for bit in range(8):
            with closing(Table()) as table, suppress(SqlError):  # such a file is set aside
                table.native.deserialize(whole[:place] + bytes([whole[place] ^ 1 << bit]) + whole[place + 1 :])
                for reply, row in zip(answers(table), ROWS, strict=True):
                    if reply is DAMAGED_COPY:
                        table.perform([Restore([row])])
                        (reply,), restored = table.perform([Get(row.key)]), restored + 1
                    assert reply.rows == (row,), (place, bit)
    assert restored > 8 * len(VERSION)
