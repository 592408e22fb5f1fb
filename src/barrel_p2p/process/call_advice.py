"""What the errors of a call advise, whether it went to a server, a pool or an entity."""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.process.reasons import EXCEPTION, is_word
from barrel_p2p.support.reason_text import reason_text

LONGER_TIMEOUT: Final = "To wait longer, pass timeout=SECONDS to at(), ref() or call()"
USE_REFUSED: Final = "If callers should catch this error, raise barrel_p2p.Refused in the method instead"
#: A pool avoids a worker that raises. With the other advice, a broken worker would refuse its calls instead.
IN_A_POOL: Final = (
    "In a pool, raise barrel_p2p.Refused for a mistake of the caller, and any other exception for a fault of the worker"
)
_OF_STORES: Final = ("StoreError", "StaleEpoch")  # The method has not chosen to raise these.


def crash_text(reason: Any, advice: str = USE_REFUSED) -> str:
    """Why a call has failed. Its caller may have expected to catch the method's own exception."""
    match reason:
        case tuple((tuple((tag, name, _)), _)) if is_word(tag, EXCEPTION) and not is_word(name, *_OF_STORES):
            return f"{reason_text(reason)}. {advice}"
    return reason_text(reason)
