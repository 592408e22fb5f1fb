"""Looks at the rows on a simulated disk and flips their bits, unnoticed by the node."""

from __future__ import annotations

from random import Random

from barrel_p2p.disk.database import Statement

COLUMNS = ("promise", "promise_copy", "version", "ancestry", "sum", "seal", "data")
PAGE_SIZE_AT = 16
TABLE_LEAF, INDEX_LEAF = 13, 10


def query(file, sql: str, *parameters):
    """Run a statement even if the disk is full or unreadable."""
    return file.native.run([Statement(sql, [parameters])])[0][0]


def copy_of(file, key: bytes):
    """What all whole and current copies of a state have in common, beginning with the state. None: there is no row."""
    blobs = ", ".join(f"CAST({name} AS BLOB)" for name in ("data", "version", "ancestry"))  # as the store reads them
    sql = f"SELECT {blobs}, sum, seal, promise = promise_copy FROM states NOT INDEXED WHERE id = ?"
    return next(iter(query(file, sql, key)), None)


def flipped(content: bytes, bit: int) -> bytes:
    at = bit // 8
    return content[:at] + bytes([content[at] ^ 1 << bit % 8]) + content[at + 1 :]


def flip_value(file, key: bytes, rng: Random) -> None:
    """Flip one bit in one column of a row. No transaction may be open."""
    (row,) = query(file, f"SELECT {', '.join(COLUMNS)} FROM states WHERE id = ?", key)
    column, value = rng.choice([pair for pair in zip(COLUMNS, row, strict=True) if pair[1] != b""])
    value = value ^ 1 << rng.randrange(32) if type(value) is int else flipped(value, rng.randrange(8 * len(value)))
    query(file, f"UPDATE states SET {column} = ? WHERE id = ?", value, key)
    file.flush()


def bits_of(file, key: bytes) -> list[int]:
    """The places in a small file of all bits of a row and of its index entries (https://sqlite.org/fileformat.html)."""
    content, bits = file.native.serialize(), []
    size = int.from_bytes(content[PAGE_SIZE_AT : PAGE_SIZE_AT + 2])
    sql = "SELECT rootpage FROM sqlite_schema WHERE tbl_name = 'states' AND name IN ('states', 'keys', 'spare_keys')"
    for (number,) in query(file, sql):
        page = (number - 1) * size
        assert content[page] in (TABLE_LEAF, INDEX_LEAF)
        cells = []
        for pointer in range(int.from_bytes(content[page + 3 : page + 5])):
            start = page + int.from_bytes(content[page + 8 + 2 * pointer :][:2])
            header = 2 if content[page] == TABLE_LEAF else 1  # the length, and in a table the row id
            assert max(content[start : start + header]) < 128
            cells.append((start, start + header + content[start]))
        ((start, end),) = [cell for cell in cells if key in content[slice(*cell)]]
        bits += range(8 * start, 8 * end)
    return bits
