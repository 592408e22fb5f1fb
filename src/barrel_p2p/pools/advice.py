"""The error for a pool that has no instance, whose name may be misspelt."""

from __future__ import annotations

from difflib import get_close_matches
from functools import lru_cache
from typing import Any, Final

from barrel_p2p.errors import NoProc
from barrel_p2p.process.names import via
from barrel_p2p.process.reasons import NOPROC
from barrel_p2p.registry.service import RegistryService
from barrel_p2p.registry.state import is_internal
from barrel_p2p.servers.pooled import POOL
from barrel_p2p.support.shown import name_text

MAX_COMPARED: Final = 100  # entries of the registry. During an outage, each call of the pool pays for listing them.
MAX_NAME: Final = 80  # characters that are compared


def no_instance(name: Any, registry: RegistryService, call: Any) -> NoProc:
    text = f"nobody is registered as {via(POOL, name)!r}: check the name, and that a worker has joined this cluster"
    entries = registry.state.entries
    if isinstance(name, str) and len(entries) <= MAX_COMPARED:
        others = [each for each in entries.names() if not is_internal(each)]
        text += _suggestion(name, tuple(name_text(each, MAX_NAME) for each in others))
    return NoProc(NOPROC, text, call=call)


@lru_cache(maxsize=64)
def _suggestion(name: str, known: tuple[str, ...]) -> str:
    match get_close_matches(name, known, n=1, cutoff=0.8):
        case [similar] if similar != name:
            return f". Did you mean {str(similar)!r}?"
    return ""
