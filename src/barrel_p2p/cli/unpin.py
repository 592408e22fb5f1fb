"""``barrel keys unpin NODE --on PEER``: removes a pin from running nodes. In strict mode they disconnect NODE."""

from __future__ import annotations

import argparse
import sys
from typing import Final

from barrel_p2p import Atom, BarrelError, ConfigError, Refused, receive, self_pid, send
from barrel_p2p.cli.client import open_client
from barrel_p2p.cli.exits import FAILED, OK
from barrel_p2p.node.key_admin import SERVICE
from barrel_p2p.process.reasons import is_signal
from barrel_p2p.support.shown import printable
from barrel_p2p.term.node_name import validate_node_name

ANSWER_S: Final = 30.0  # The node waits for its disk.


async def unpin_on(peers: list[str], arguments: argparse.Namespace) -> int:
    """Ask each peer, even if an earlier one has failed."""
    name = validate_node_name(arguments.node)
    missed: list[Atom] = []
    for peer in [validate_node_name(peer) for peer in peers]:
        try:
            was_pinned = await _ask(argparse.Namespace(**vars(arguments) | {"node": peer}), name)
        except ConfigError:
            raise
        except BarrelError as error:
            print(f"barrel: {peer}: {printable(str(error))}", file=sys.stderr)
            missed.append(peer)
        else:
            print(f"{name} is unpinned on {peer}" if was_pinned else f"{name} was not pinned on {peer}")
    if missed:
        sys.stdout.flush()
        print(f"barrel: {name} may still reach {', '.join(missed)}", file=sys.stderr)
    return FAILED if missed else OK


async def _ask(arguments: argparse.Namespace, name: Atom) -> bool:
    async with open_client(arguments) as client:
        channel = client.node._kernel.channel(client.target)
        if channel is not None and not channel.is_python:
            raise Refused("it is an Erlang node, which can't remove a pin while it runs: stop it, and use --data-dir")
        send((SERVICE, client.target), (self_pid(), name))
        try:
            _, answer = await receive(lambda message: is_signal(message, SERVICE, 2), timeout=ANSWER_S)
        except TimeoutError:
            raise Refused(f"it has not answered within {ANSWER_S:g} s. It is safe to repeat the command") from None
    if not isinstance(answer, bool):
        raise Refused(str(answer))
    return answer
