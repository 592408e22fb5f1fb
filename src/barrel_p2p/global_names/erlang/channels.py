"""Keeps the Erlang nodes connected to each other, because ``global`` splits without their channels.

The Erlang library closes each channel to a node that isn't a neighbour after five minutes, and never dials again. Among
Python members, even two Erlang nodes needn't be neighbours. Its collector spares a channel whose age it doesn't know.
"""

from __future__ import annotations

from typing import Final

from barrel_p2p.global_names.core import Core
from barrel_p2p.membership.erlang.channels import COLLECTOR
from barrel_p2p.term.types import Atom

AGES: Final = Atom("barrel_p2p_dist_gc_ages")  # the collector's public table, by node


async def keep_connected(core: Core) -> None:
    """Exempt the present channels between the joined nodes. A later channel causes another join."""
    nodes = core.joined
    if len(nodes) < 2:
        return
    await core.apply(nodes, "sys", "get_state", COLLECTOR)  # The collector has then recorded each new channel.
    for node in nodes:
        await core.apply(nodes, "ets", "delete", AGES, node)
