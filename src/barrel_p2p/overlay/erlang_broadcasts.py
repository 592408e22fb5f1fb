"""Gets a client the broadcasts of an Erlang contact that has no place for it.

The Erlang library takes a client for a member. To insist on a place would push a member out, and a few clients could
cut their contact off. So the client tells only the contact's Plumtree that it is a neighbour, with the events that the
contact's membership would send.

Plumtree dials each of its neighbours for each broadcast. So a process on the Erlang node takes the client back when
their connection ends, however it ends.
"""

from __future__ import annotations

import logging
from typing import Final

from barrel_p2p.distribution.context import ServiceContext
from barrel_p2p.errors import BarrelError
from barrel_p2p.overlay.plumtree.wire import PROCESS as PLUMTREE
from barrel_p2p.term.types import Atom, Export

log = logging.getLogger("barrel_p2p.membership")

EVENT: Final = Atom("barrel_p2p_event")
ERLANG: Final = Atom("erlang")
APPLY: Final = Export(ERLANG, Atom("apply"), 3)


async def follow(context: ServiceContext, contact: Atom) -> None:
    """Let ``contact`` send its broadcasts to this node for as long as they are connected."""
    up = EVENT, (Atom("peer_up"), context.name)
    down = EVENT, (Atom("peer_down"), context.name, Atom("nodedown"))
    steps = {
        Atom("monitor_node"): [context.name, True],
        Atom("send"): [PLUMTREE, up],
        Atom("hibernate"): [ERLANG, Atom("send"), [PLUMTREE, down]],  # until the monitor's message comes
    }
    # Python can't send Erlang code, so ``lists:zipwith3`` applies the steps in turn.
    in_turn = [APPLY, [ERLANG] * len(steps), list(steps), list(steps.values())]
    try:
        await context.rpc(contact, "erlang", "spawn", [Atom("lists"), Atom("zipwith3"), in_turn], None)
    except BarrelError as error:
        log.debug("can't follow the broadcasts of %s: %s", contact, error, extra={"peer": contact})
