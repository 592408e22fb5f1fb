"""Erlang's ``io``: prints text to the group leader of the current process, on whatever node that is.

>>> await io.put_chars("stocktaking begins\\n")
>>> await io.format("~p of ~s left~n", [3, "apples"])

A process inherits its group leader from the process that spawned it. The default is the ``user`` of the node, which
writes to standard output. So a process that an Erlang node has spawned here prints on that node, and code that Python
spawns on an Erlang node prints here.

The messages are those of the chapter "The Erlang I/O Protocol" in the OTP documentation. ``distribution.user`` is the
server for them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from barrel_p2p.errors import CallError, NodeDown, NoProc
from barrel_p2p.process.api import monitor, receive, self_pid, send
from barrel_p2p.process.current import current_process
from barrel_p2p.process.reasons import DOWN, NOCONNECTION, NOPROC, is_word
from barrel_p2p.process.signals import Genuine
from barrel_p2p.support.futures import set_exception
from barrel_p2p.support.reason_text import reason_text
from barrel_p2p.support.shown import shown
from barrel_p2p.term.types import Atom, Pid, Reference

IO_REQUEST: Final = Atom("io_request")
IO_REPLY: Final = Atom("io_reply")
PUT_CHARS: Final = Atom("put_chars")
UNICODE: Final = Atom("unicode")
IO_LIB: Final = Atom("io_lib")


async def put_chars(text: str, device: Any = None) -> None:
    """Print a text and wait until the device has accepted it (``io:put_chars``).

    >>> await io.put_chars("ready\\n")

    Args:
        text: the text, which is printed as it is.
        device: an I/O server: a pid, a name or a ``(name, node)``. Default: the group leader.

    Raises:
        CallError: the device refused the text. ``NoProc`` and ``NodeDown`` mean that the device is gone.
    """
    await request((PUT_CHARS, UNICODE, text), device)


async def format(format: str, args: Sequence[Any] = (), device: Any = None) -> None:
    """Print terms by an Erlang format string (``io:format``).

    >>> await io.format("~p of ~s left~n", [3, "apples"])

    Args:
        format: a text with directives, such as ``~p`` for a term, ``~s`` for a text and ``~n`` for a new line. The
            device interprets them.
        args: the values for the directives.
        device: as for ``put_chars``.

    Raises:
        CallError: as for ``put_chars``.
    """
    await request((PUT_CHARS, UNICODE, IO_LIB, Atom("format"), [format, list(args)]), device)


async def get_line(prompt: str = "", device: Any = None) -> Any:
    """Read a line from the device (``io:get_line``).

    >>> name = await io.get_line("name: ")

    Args:
        prompt: the text to print first.
        device: as for ``put_chars``. The ``user`` of a Python node has no input.

    Returns:
        The line, or the atom ``eof`` at the end of the input.

    Raises:
        CallError: as for ``put_chars``.
    """
    return await request((Atom("get_line"), UNICODE, prompt), device)


async def request(request: Any, device: Any = None) -> Any:
    """Send any request of the I/O protocol and return the reply."""
    process = current_process()
    runtime = process.runtime
    to = runtime.group_leader_of(process) if device is None else device
    if isinstance(to, str):
        await runtime.time_slice.give_way()  # An unknown name fails without a wait.
        holder = runtime.find_name(to)
        if holder is None:
            raise NoProc(NOPROC, f"nobody is registered as {to!r}")
        to = holder.pid
    answer: asyncio.Future[Any] = runtime.loop.create_future()
    # in a process of its own, so that a late reply can't reach the caller's mailbox
    requester = runtime.spawn(_ask, (to, request, answer))
    runtime.watch(requester.pid, lambda _: set_exception(answer, _gone(to, NOPROC)))  # The node may stop first.
    reply = await answer
    if isinstance(reply, tuple) and len(reply) == 2 and is_word(reply[0], "error"):
        raise CallError(reply[1], f"the I/O server {to} refused: {shown(reply[1])}")
    return reply


async def _ask(device: Any, request: Any, answer: asyncio.Future[Any]) -> None:
    try:
        ref = monitor(device)
        send(device, Genuine((IO_REQUEST, self_pid(), ref, request)))
        message = await receive(match=lambda m: isinstance(m, tuple) and len(m) > 2 and _is(m[1], ref))
        if answer.done():
            return
        if is_word(message[0], DOWN):
            answer.set_exception(_gone(device, message[-1]))
        else:
            answer.set_result(message[2])
    except Exception as error:  # such as a request that isn't an Erlang term
        set_exception(answer, error)


def _is(term: Any, ref: Reference) -> bool:
    return isinstance(term, Reference) and term == ref


def _gone(device: Any, reason: Any) -> CallError:
    if is_word(reason, NOPROC):
        return NoProc(NOPROC, f"the I/O server {device} does not exist")
    if is_word(reason, NOCONNECTION):
        node = device.node if isinstance(device, Pid) else device[1]
        return NodeDown((Atom("nodedown"), node), f"{node}, the node of the I/O server, is not reachable")
    return CallError(Atom("terminated"), f"the I/O server {device} ended before it answered: {reason_text(reason)}")


def group_leader(leader: Pid | None = None, pid: Pid | None = None) -> Pid:
    """Get or set the group leader of a process.

    >>> leader = group_leader()
    >>> group_leader(leader, pid)        # the processes that pid spawns inherit it

    Args:
        leader: the new group leader. Without it, nothing changes.
        pid: the process that gets the new leader (default: the current process).

    Returns:
        The group leader.

    Raises:
        ValueError: the process is on another node.
    """
    process = current_process()
    if leader is None:
        return process.runtime.group_leader_of(process)
    if pid is not None and pid.node != process.runtime.name:
        raise ValueError(f"{pid!r} is on another node; only there can its group leader be changed")
    target = process if pid is None else process.runtime.find(pid)
    if target is not None:
        target.group_leader = leader
    return leader
