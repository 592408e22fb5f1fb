"""Logs when the clock of this host can't be right. Other nodes then refuse our writes, and nobody here would notice.

Three things depend on the wall time:

- Nodes refuse each other when they connect if their clocks differ by more than a minute.
- Writes to maps and the registry are stamped with it. Stamps that are more than a day ahead are refused.
- A node that says it is alive is ignored if its clock is too far ahead.

Stamps only grow. So a clock that was far ahead for a while has an effect even after it was set right.
"""

from __future__ import annotations

import logging
from datetime import UTC, datetime, timedelta
from typing import Final

from barrel_p2p.replication import hlc
from barrel_p2p.replication.wire import MAX_AHEAD_MS
from barrel_p2p.term.types import Atom

log = logging.getLogger("barrel_p2p.clock")

JUMP_MS: Final = hlc.MAX_AHEAD_MS  # The threshold for a clock jump: a minute, like the skew allowed between nodes.


class ClockWatch:
    """Compares the clocks of this node whenever ``check`` is called.

    Args:
        name: The name of this node.
        clock: Stamps our writes.
    """

    def __init__(self, name: Atom, clock: hlc.Clock) -> None:
        self._name = name
        self._clock = clock
        self._offset_ms: int | None = None  # of wall time from the monotonic one, at the last check
        self._ahead = False  # which was logged

    def check(self, *, monotonic_s: float, wall_ms: int) -> None:
        offset_ms = wall_ms - int(monotonic_s * 1000)
        moved_ms = 0 if self._offset_ms is None else offset_ms - self._offset_ms
        self._offset_ms = offset_ms
        if abs(moved_ms) > JUMP_MS:
            log.warning(
                "the clock of this machine moved %s by %s: it was set, or the machine slept. Nodes whose clocks differ "
                "by more than a minute refuse each other: see that it is right, and that NTP keeps it so",
                "ahead" if moved_ms > 0 else "back",
                _span(abs(moved_ms)),
            )
        ahead_ms = hlc.wall_ms(self._clock.last) - wall_ms
        if ahead_ms <= MAX_AHEAD_MS:
            self._ahead = False
        elif not self._ahead:
            self._ahead = True
            until = f"{datetime.fromtimestamp((wall_ms + ahead_ms - MAX_AHEAD_MS) / 1000, UTC):%Y-%m-%d %H:%M}"
            log.error(
                "the stamps of %s are %s ahead of this machine's clock, which was wrong before or is wrong now: until "
                "%s UTC other nodes refuse what is written here to maps and the registry. If the clock is right now, "
                "stop the node, delete the files in maps/ of its data_dir, and start it: its maps come back from the "
                "other nodes, without what was written here while the clock was wrong",
                self._name,
                _span(ahead_ms),
                until,
            )


def _span(ms: int) -> str:
    return str(timedelta(seconds=ms // 1000))
