"""Detects whether an atomic method has modified the attributes of its entity before it raised ``Refused``."""

from __future__ import annotations

import asyncio
import logging
from typing import Any, Final

from barrel_p2p.servers.gen_server import GenServer
from barrel_p2p.servers.handles import Handle
from barrel_p2p.term.codec import Codec

_OURS: Final = ("_loop", "key", "node")  # These attributes of an entity are the library's.
_TOOLS: Final = (logging.Logger, logging.LoggerAdapter, asyncio.Lock, asyncio.Condition, asyncio.Semaphore, Handle)


class Snapshot:
    """The attributes of an entity at one moment. A value is compared by its encoding, and a tool by its identity.

    Attributes:
        opaque: The attributes whose changes wouldn't show, because they can't be encoded.
    """

    def __init__(self, codec: Codec, server: GenServer) -> None:
        has_slots = any(vars(base).get("__slots__") for base in type(server).__mro__)
        self.opaque = ["__slots__"] if has_slots else []
        self._values: dict[str, object] = {}
        self._tools: list[object] = []  # While they live, no other object gets their ids.
        for name, value in vars(server).items():
            if name in _OURS:
                continue
            try:
                self._values[f"self.{name}"] = self._comparable(codec, value)
            except Exception:  # A ``dump`` is the program's.
                self.opaque.append(f"self.{name}")

    def _comparable(self, codec: Codec, value: Any) -> object:
        is_event = isinstance(value, asyncio.Event)
        if not (is_event or _is_tool(value)):
            return codec.encode(value)
        self._tools.append(value)
        return id(value), is_event and value.is_set()

    def differences(self, later: Snapshot) -> list[str]:
        """The attributes that may have changed."""
        names = self._values | later._values
        changed = [name for name in names if self._values.get(name) != later._values.get(name)]
        return list(dict.fromkeys([*changed, *self.opaque, *later.opaque]))


def _is_tool(value: object) -> bool:
    """Whether a value holds no state of the entity. The library's terms may."""
    module = type(value).__module__
    is_service = module.startswith("barrel_p2p.") and not module.startswith(("barrel_p2p.term.", "barrel_p2p._native"))
    return is_service or isinstance(value, _TOOLS)
