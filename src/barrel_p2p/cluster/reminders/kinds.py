"""How reminders look in the replicated map: ``Key => {AtMs, Payload, Version}``.

A node of the Erlang library gives each due reminder to its subscribers, and removes it. So a reminder of
a function is *parked*: its time in the map is 200 years after its real time. These nodes store it, pass it on, replace
it and cancel it, but they never find it due.

=============================  ===========================================  ==========================================
key                            real time                                    payload
=============================  ===========================================  ==========================================
``{Kind, ...}``                when it is due                               the user's
``{MARK, Kind}``               until when the kind belongs to functions     none
``{SCHEDULE + Name, SinceMs}`` the next run                                 see ``progress``
``{RUNNING | FAILED, ...}``    when it expires                              see ``ledger``
``{ENTITY + Kind, Key, Name}`` when it is due                               see ``migrations.entity_reminders``
=============================  ===========================================  ==========================================
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from barrel_p2p.cluster.placement.rendezvous import partition
from barrel_p2p.replication import hlc
from barrel_p2p.replication.entry import Entry

OURS: Final = "$barrel_p2p_"
MARK: Final = f"{OURS}kind"
SCHEDULE: Final = f"{OURS}schedule:"
RUNNING: Final = f"{OURS}running"
FAILED: Final = f"{OURS}failed"

YEAR_MS: Final = 365 * 86_400_000
PARKED_MS: Final = 200 * YEAR_MS


def token(entry: Entry) -> int:
    """The number by which a receiver recognises a repetition."""
    stamp = hlc.from_term(entry.value[2])
    assert stamp is not None
    return stamp


def is_value(value: Any) -> bool:
    return type(value) is tuple and len(value) == 3 and type(value[0]) is int and hlc.from_term(value[2]) is not None


def check(entry: Entry, partition_of: Callable[[Entry], int] = lambda entry: partition(entry.key)) -> str | None:
    """Say why a reminder of another node is refused, if it is."""
    partition_of(entry)  # raises ValueError if the key has no owner, which refuses the entry as well
    return None if entry.node is None or is_value(entry.value) else "invalid_value"


def kind_of(key: Any) -> str | None:
    """The first element of a tuple, if it is a text, an atom or a binary."""
    first = key[0] if isinstance(key, tuple) and key else None
    if isinstance(first, bytes):
        return first.decode(errors="replace")
    return str(first) if isinstance(first, str) else None


def parked(at_ms: int, wall_ms: int) -> int:
    """The time to write into the map."""
    return max(at_ms, wall_ms) + PARKED_MS


def is_parked(entry: Entry) -> bool:
    """The time is compared with that of the write, so an ordinary reminder can be up to 199 years ahead."""
    return bool(entry.value[0] >= hlc.wall_ms(entry.stamp) + PARKED_MS - YEAR_MS)


def due_ms(entry: Entry) -> int:
    """The real time of a live entry."""
    return int(entry.value[0] - PARKED_MS if is_parked(entry) else entry.value[0])
