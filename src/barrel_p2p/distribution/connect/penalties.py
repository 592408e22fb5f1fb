"""Delays for peers that broke the protocol.

Each offence closes the peer's channel. The peer then has to stay away for 1 s, and twice as long after each further
offence, up to a minute. Ten minutes without an offence clear its record. A faulty or hostile peer can therefore not
keep this node busy with handshakes.

Peers are known by their proven names. Before that, the budget of their address limits them (``rust/src/budget.rs``).
"""

from __future__ import annotations

from msgspec import Struct

from barrel_p2p.support.backoff import Backoff
from barrel_p2p.support.bounded import put_newest

DELAY = Backoff(1.0, 60.0)  # None of these times was measured.
CLEAN_AFTER = 600.0
MAX_PEERS = 1024  # a few hundred bytes each


class _Record(Struct):
    offences: int
    last: float
    until: float


class Penalties:
    """The delay of each peer that has broken the protocol.

    ``now`` is in monotonic seconds. When the table is full, it forgets the peer with the oldest offence.
    """

    def __init__(self) -> None:
        # An entry stays until the peer returns after ``CLEAN_AFTER``, or ``MAX_PEERS`` others have followed.
        self._records: dict[str, _Record] = {}

    def offended(self, name: str, *, now: float) -> float:
        """Record an offence. Return for how many seconds the peer has to stay away."""
        record = self._records.pop(name, None)
        offences = 1 if record is None or now - record.last > CLEAN_AFTER else record.offences + 1
        delay = DELAY.nth(offences - 1)
        put_newest(self._records, name, _Record(offences, now, now + delay), MAX_PEERS)
        return delay

    def wait(self, name: str, *, now: float) -> float:
        """Return for how many more seconds the peer has to stay away."""
        record = self._records.get(name)
        if record is None:
            return 0.0
        if now - record.last > CLEAN_AFTER:
            del self._records[name]
        return max(0.0, record.until - now)
