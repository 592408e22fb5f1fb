"""One request to the servers with the same name on many nodes: ``gen_server:multi_call`` and ``abcast``."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from threading import get_ident
from typing import Any

from barrel_p2p.errors import ChannelOverflow
from barrel_p2p.process.call import cast
from barrel_p2p.process.current import current, runtime_anywhere, runtime_of
from barrel_p2p.process.requests import Request, answer_of, send_request, wait_for
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.term.node_name import has_ephemeral_name
from barrel_p2p.term.types import Atom


async def multi_call(
    nodes: Iterable[str], name: str, request: Any, timeout: float | None = None, *, node: Any = None
) -> tuple[list[tuple[Atom, Any]], list[Atom]]:
    """Call the servers with the same name on several nodes at once (``gen_server:multi_call``).

    >>> replies, bad_nodes = await multi_call(node.members(), "counter", "inc", 5.0)
    >>> replies, bad_nodes
    ([('alice@127.0.0.1', 7), ('bob@127.0.0.1', 3)], ['carol@127.0.0.1'])

    Args:
        nodes: names of nodes. This node may be among them. Missing connections are made.
        name: the registered name of the servers.
        request: any value. ``handle_call`` of the servers gets it.
        timeout: seconds to wait for all replies together. ``None`` (as in OTP) waits for ever.
        node: the ``Node`` to call from. Only code outside of any process needs it.

    Returns:
        The replies as ``(node, reply)``, and the nodes without a reply. Both lists have the order of ``nodes``. A node
        gives no reply if it can't be reached or is lost, or if its server doesn't exist, ends or takes too long. Late
        replies are dropped. Without a timeout, a process that calls itself counts as a node without a reply, because it
        would wait for ever. The reply of a server that refuses the request is a ``Refused``.

    Raises:
        EncodeError: the request isn't an Erlang term. Some of the nodes may have got it.
        TypeError: ``nodes`` is a single name, or ``name`` isn't a ``str``.
    """
    runtime = runtime_of(node)
    asked: list[tuple[Atom, Request | None]] = []
    try:
        for each in _names(runtime, nodes, name):
            myself = timeout is None and each == runtime.name and _is_caller(name, runtime)
            sent = None
            if not myself:
                with suppress(ChannelOverflow):  # that node is lost, which is logged, but the others can reply
                    sent = send_request((name, each), request, node=runtime)
            asked.append((each, sent))
        requests = [sent for _, sent in asked if sent is not None]
        if requests:
            await wait_for(requests, timeout)
        else:
            await runtime.time_slice.give_way()
    finally:
        for _, sent in asked:
            if sent is not None:
                sent.abandon()
    answers = [(each, None if sent is None else answer_of(sent)) for each, sent in asked]
    replies = [(each, answer[0]) for each, answer in answers if answer is not None]
    return replies, [each for each, answer in answers if answer is None]


def abcast(nodes: Iterable[str], name: str, request: Any, *, node: Any = None) -> None:
    """Send a request that needs no reply to the servers with the same name on several nodes (``gen_server:abcast``).

    >>> abcast(node.members(), "counter", "reset")

    Missing nodes and servers aren't errors. The arguments are those of ``multi_call``.

    Raises:
        EncodeError: the request isn't an Erlang term. Some of the nodes may have got it.
        TypeError: ``nodes`` is a single name, or ``name`` isn't a ``str``.
    """
    for each in _names(runtime_anywhere(node), nodes, name):
        with suppress(ChannelOverflow):  # that node is lost, which is logged, but the others get the request
            cast((name, each), request, node=node)


def warn_of_missed_members(runtime: Runtime, names: list[Atom]) -> None:
    """Warn once if a client addresses exactly its connected nodes, and the cluster has further members."""
    node = runtime.node
    if node is None or not has_ephemeral_name(runtime.name) or get_ident() != runtime.thread:
        return
    others = set(names) - {runtime.name}
    if others != set(node.nodes()):
        return
    missed = set(node.members()) - others
    if missed:
        text = (
            "a request of %s goes to its connected nodes, and leaves out %d of the members. To reach the whole "
            "cluster, pass node.members() instead of node.nodes()"
        )
        runtime.once.warning(text, runtime.name, len(missed))


def _names(runtime: Runtime, nodes: Iterable[str], name: str) -> list[Atom]:
    if isinstance(nodes, str) or not isinstance(name, str):
        raise TypeError(f"give a list of node names and the name of the servers, not {nodes!r} and {name!r}")
    names = [Atom(each) for each in nodes]
    warn_of_missed_members(runtime, names)
    return names


def _is_caller(name: str, runtime: Runtime) -> bool:
    caller = current.get()
    return caller is not None and runtime.find_name(name) is caller and asyncio.current_task() is caller.task
