"""What atomic methods and reminders need of the process of an entity. ``EntityLoop`` describes the members."""

from __future__ import annotations

from collections.abc import Awaitable
from typing import Any, Protocol

from barrel_p2p.entities.atomic.running import Running, RunningEntity
from barrel_p2p.entities.record.lease import StateLease
from barrel_p2p.entities.record.record import Change
from barrel_p2p.process.gen_server import GenServer
from barrel_p2p.process.results import Stop


class EntityProcess(RunningEntity, Protocol):
    server: GenServer
    activity: Any  # It names the entity in messages.
    lease: StateLease
    is_starting: bool
    is_over: bool
    postponed: dict[str, tuple[float, bytes]]
    atomic: Running | None
    pins: dict[bytes, float] | None

    def change(self, change: Change) -> Awaitable[None]: ...
    async def write(self, change: Change) -> None: ...
    def discard(self) -> None: ...
    def start_again(self) -> None: ...
    def run_method(self, request: Any, from_: Any) -> Awaitable[Any]: ...
    def has_wrong_arguments(self, request: Any, from_: Any) -> bool: ...
    def crash(self, callback: str, function: Any, about: Any, raised: BaseException) -> Stop: ...
    async def _callback(self, callback: str, *arguments: Any) -> Any: ...
