"""Holds back the writes of one key while a backup reads the cluster. ``hosting/pause.py`` says why."""

from __future__ import annotations

import asyncio


class Freeze:
    """Writers leave in the order in which they came, also the one that comes just after the end.

    Each has its state encoded already, so an overtaken writer would store an old state over a newer one.
    """

    def __init__(self) -> None:
        self._ended = asyncio.Event()
        self._turn = asyncio.Lock()

    def begin(self) -> None:
        self._ended.clear()

    def end(self) -> None:
        self._ended.set()

    async def wait(self) -> None:
        async with self._turn:
            while not self._ended.is_set():
                await self._ended.wait()
