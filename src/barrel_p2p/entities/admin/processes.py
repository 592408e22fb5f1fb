"""Finds or restarts the process of a key. A key may be moving, so other hosts are asked if its owner doesn't run it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection

from barrel_p2p.term.types import Atom


async def find(owner: Atom | None, hosts: Collection[Atom], runs_on: Callable[[Atom], Awaitable[bool]]) -> Atom | None:
    """Return the host that says yes. If none does and one has failed, raise its error: the key may run there."""
    if owner is not None and await runs_on(owner):
        return owner
    others = sorted(host for host in hosts if host != owner)
    answers = await asyncio.gather(*map(runs_on, others), return_exceptions=True)
    for host, answer in zip(others, answers, strict=True):
        if answer is True:
            return host
    for answer in answers:
        if isinstance(answer, BaseException):
            raise answer
    return None
