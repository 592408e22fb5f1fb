"""The timeout of a call that this node makes on behalf of an Erlang process."""

from __future__ import annotations

from typing import Final

from barrel_p2p.errors import Refused
from barrel_p2p.support.shown import shown
from barrel_p2p.term.types import Atom

DEFAULT_TIMEOUT_MS: Final = 5_000  # that of gen_server:call


def seconds_of(timeout_ms: object) -> float | None:
    """None means ``infinity``. Raises ``Refused`` for a value that Erlang would reject."""
    if isinstance(timeout_ms, Atom) and timeout_ms == "infinity":
        return None
    if type(timeout_ms) is int and 0 <= timeout_ms < 1 << 32:
        return timeout_ms / 1000
    raise Refused(f"the timeout is a number of milliseconds or infinity, not {shown(timeout_ms, 100)}")
