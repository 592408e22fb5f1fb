"""The jobs of the server, in pure Python."""

from __future__ import annotations

from typing import Any, Final

STEPS: Final = 200_000
ROW_COUNT: Final = 50_000

Row = dict[str, Any]


def compute(steps: int) -> int:
    """A long job that shares nothing with other threads."""
    table: dict[int, int] = {}
    for step in range(steps):
        table[step % 97] = table.get(step % 89, 0) + step * step % 7
    return len(table)


def new_rows() -> list[Row]:
    return [{"price": number, "count": number % 5, "name": f"row {number}"} for number in range(ROW_COUNT)]


def total(rows: list[Row]) -> int:
    """A job that reads the server's state. A thread shares the rows, and ``offload`` pickles them."""
    return sum(row["price"] * row["count"] for row in rows)
