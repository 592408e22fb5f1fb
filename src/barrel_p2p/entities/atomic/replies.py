"""Which replies a record keeps.

A reply is *pinned* while its caller may repeat the call. That time is counted on the monotonic clock of the process,
and begins again in the next process. The wall clock only ends it an hour later, so hosts may disagree by that much.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from barrel_p2p.entities.atomic.running import Terms
from barrel_p2p.entities.record.record import Reply

SKEW_MS: Final = 3_600_000
OUTSIDE_MS: Final = 86_400_000  # An id from outside is remembered for so long,
MAX_OUTSIDE: Final = 256  # if it is among so many last ones of its key,
MAX_BYTES: Final = 512 << 10  # and if their replies have at most this size together.
MAX_PINNED: Final = 1024  # Further calls of a key have to wait. So they do if the pinned replies exceed MAX_BYTES.
MAX_CALLERS: Final = 8  # A reply knows so many tickets. With more callers, it stays pinned until their timeouts.
_OTHERS: Final = b"*"  # Nobody acknowledges this ticket.


def new_reply(terms: Terms, value: bytes, wall_ms: int) -> Reply:
    kept_ms = max(terms.pinned_s * 1000 + SKEW_MS, OUTSIDE_MS if terms.is_outside else 0)
    callers = (terms.ticket,) if terms.ticket else ()
    return Reply(value, terms.arguments, terms.is_outside, terms.pinned_s, wall_ms + kept_ms, callers)


def with_caller(
    replies: Mapping[bytes, Reply], terms: Terms, pins: dict[bytes, float], now: float, wall_ms: int
) -> dict[bytes, Reply]:
    """The replies that stay when a further caller pins the stored reply to its id."""
    old = replies[terms.id]
    pins[terms.id] = max(pins.get(terms.id, now + old.pinned_s), now + terms.pinned_s)
    callers = (*old.callers, terms.ticket) if len(old.callers) < MAX_CALLERS else (_OTHERS, terms.ticket)
    until_ms = max(old.until_ms, wall_ms + terms.pinned_s * 1000 + SKEW_MS)
    new = replace(old, pinned_s=max(old.pinned_s, terms.pinned_s), until_ms=until_ms, callers=callers)
    pinned = {**replies, terms.id: new}
    return with_room(pinned, replace(terms, is_outside=False), pins, now, wall_ms) or pinned


def with_room(
    replies: Mapping[bytes, Reply], terms: Terms, pins: dict[bytes, float], now: float, wall_ms: int
) -> dict[bytes, Reply] | None:
    """The replies that stay when a call adds its own. None if too many are pinned. ``pins`` says until when."""
    kept: list[tuple[bytes, Reply]] = []
    done = set(terms.done)
    outside, outside_size, pinned, pinned_size = int(terms.is_outside), 0, 0, 0
    for id_, reply in reversed(list(replies.items())):
        if reply.until_ms <= wall_ms:
            continue
        if reply.is_outside:
            outside, outside_size = outside + 1, outside_size + len(reply.value)
        is_done = done.issuperset(reply.callers) if reply.callers else id_ in done
        if reply.pinned_s and not is_done and pins.setdefault(id_, now + reply.pinned_s) > now:
            pinned, pinned_size = pinned + 1, pinned_size + len(reply.value)
            if len(reply.callers) > 1:
                reply = replace(reply, callers=tuple(one for one in reply.callers if one not in done))
            kept.append((id_, reply))
        elif reply.is_outside and outside <= MAX_OUTSIDE and outside_size <= MAX_BYTES:
            kept.append((id_, replace(reply, pinned_s=0, callers=()) if reply.pinned_s else reply))
    if len(pins) > 2 * pinned + 8:
        for id_ in pins.keys() - replies.keys():
            del pins[id_]
    return dict(reversed(kept)) if pinned < MAX_PINNED and pinned_size <= MAX_BYTES else None
