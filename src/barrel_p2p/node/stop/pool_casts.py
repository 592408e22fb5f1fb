"""Finishes the casts that have arrived at the pools of a stopping node."""

from __future__ import annotations

import asyncio
from collections import Counter

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.node.stop.withdrawal import warn_of_unfinished
from barrel_p2p.pools.serving import Serving


async def finish_casts(kernel: Kernel, pools: Serving) -> None:
    """Nobody retries a cast. So only the deadline of the stop limits the servers that make progress."""

    def warn(why: str) -> None:
        counts = Counter({server.process: server.count_casts() for server in pools.servers()})
        warn_of_unfinished(kernel, "unfinished casts", counts, why)

    try:
        if not await pools.finish_casts(idle_timeout_s=kernel.options.drain_timeout_ms / 1000):
            warn("none has ended within drain_timeout_ms=%d")
    except asyncio.CancelledError:
        warn("its time is up with drain_timeout_ms=%d")
        raise
