"""The requests to the joined Erlang nodes when a name changes. The caller holds their lock."""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.global_names.core import CALL_SECONDS, Core
from barrel_p2p.global_names.erlang.internals import INFO, server_state
from barrel_p2p.global_names.wire import SERVER, WITHDRAW
from barrel_p2p.term.types import Atom, Pid

RELAY_MS: Final = round(CALL_SECONDS * 1000 / 2)  # so that a relayed call ends before ours


async def other_holders(core: Core, name: Any) -> dict[Pid, Atom]:
    """The processes of other nodes that have a name, each with an Erlang node that lists it."""
    listed = await core.apply(core.joined, "global", "whereis_name", name)
    return {pid: node for node, pid in listed.items() if isinstance(pid, Pid) and pid.node != core.me}


async def displace(core: Core, name: Any, pid: Pid, erlang: Atom) -> None:
    """Tell Python nodes that ``pid`` has lost the name.

    An Erlang node relays that, because it has a channel to each. A wave would come after the lock, and could cross
    the next change.
    """
    replies = await core.call([erlang], INFO)
    state = server_state(replies.get(erlang))
    if state is not None:
        others = [node for node in state.python_nodes if node != core.me]
        if pid.node not in core.erlang:
            others = [node for node in others if node == pid.node]
        await core.apply([erlang], "gen_server", "multi_call", others, SERVER, (WITHDRAW, name, pid), RELAY_MS)


async def withdraw(core: Core, name: Any, pid: Pid) -> None:
    """Remove a name from the Erlang nodes on which ``pid`` still has it."""
    listed = await core.apply(core.joined, "global", "whereis_name", name)
    outdated = [node for node, holder in listed.items() if holder == pid]
    await core.call(outdated, (Atom("unregister"), name))
