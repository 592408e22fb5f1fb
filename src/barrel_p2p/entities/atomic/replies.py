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
MAX_BYTES: Final = 512 << 10  # and if all replies have at most this size together.
MAX_PINNED: Final = 1024  # Further calls of a key have to wait.


def new_reply(terms: Terms, value: bytes, wall_ms: int) -> Reply:
    kept_ms = max(terms.pinned_s * 1000 + SKEW_MS, OUTSIDE_MS if terms.is_outside else 0)
    return Reply(value, terms.arguments, terms.is_outside, terms.pinned_s, wall_ms + kept_ms)


def with_room(
    replies: Mapping[bytes, Reply], terms: Terms, pins: dict[bytes, float], now: float, wall_ms: int
) -> dict[bytes, Reply] | None:
    """The replies that stay when a call adds its own. None if too many are pinned. ``pins`` says until when."""
    kept: dict[bytes, Reply] = {}
    done, is_crowded = set(terms.done), len(replies) >= MAX_PINNED
    outside, pinned, size = int(terms.is_outside), 0, 0
    for id_, reply in replies.items():
        if reply.until_ms <= wall_ms:
            continue
        if reply.pinned_s and (
            id_ in done
            or pins.setdefault(id_, now + reply.pinned_s) <= now
            or (is_crowded and reply.until_ms - SKEW_MS <= wall_ms)  # The key restarts too often for its own count.
        ):
            if not reply.is_outside:
                continue
            reply = replace(reply, pinned_s=0)
        kept[id_] = reply
        outside += reply.is_outside
        pinned += reply.pinned_s > 0
        size += len(reply.value)
    if outside > MAX_OUTSIDE or size > MAX_BYTES:
        for id_ in [id_ for id_, reply in kept.items() if not reply.pinned_s]:
            outside, size = outside - 1, size - len(kept.pop(id_).value)
            if outside <= MAX_OUTSIDE and size <= MAX_BYTES:
                break
    if len(pins) > 2 * pinned + 8:
        for id_ in pins.keys() - kept.keys():
            del pins[id_]
    return kept if pinned < MAX_PINNED and size <= MAX_BYTES else None
