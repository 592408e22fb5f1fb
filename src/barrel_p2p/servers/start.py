"""Starts a server, and waits until its ``init`` is done."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any

from barrel_p2p.errors import NameTaken, StartError
from barrel_p2p.process.api import demonitor
from barrel_p2p.process.current import current, current_process, runtime_of
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.process import EXITING, RUNNING, Process
from barrel_p2p.process.reasons import KILL, TIMEOUT, is_orderly, user_traceback
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.servers.mistakes import refuse_kept_keywords, refuse_unused_arguments
from barrel_p2p.servers.pooled import POOL, PooledLoop
from barrel_p2p.servers.server_loop import ALREADY_STARTED, ServerLoop, StartFailure
from barrel_p2p.support.reason_text import reason_text
from barrel_p2p.term.types import Atom, Pid

if TYPE_CHECKING:
    from barrel_p2p.servers.gen_server import GenServer

logger = logging.getLogger("barrel_p2p.process")


async def start_server(
    server: GenServer,
    args: tuple[Any, ...],
    options: dict[str, Any],
    *,
    name: Any,
    timeout: float | None = None,
    node: Any = None,
    link: bool = False,
    monitor: bool = False,
) -> tuple[Pid, Any]:
    """Start ``server`` as a process and wait until its ``init`` is done.

    The result is its pid, and with ``monitor`` a reference, else ``None``.
    """
    runtime = runtime_of(node)
    if args or options:
        refuse_unused_arguments(server)
    refuse_kept_keywords(type(server), len(args), name=name, timeout=timeout, node=node)
    caller = current_process() if link or monitor else current.get()
    parent = caller if link else None
    ref = runtime.reference() if monitor else None
    local, registered = _split_name(name)
    if local is not None and runtime.find_name(local) is not None:
        await runtime.time_slice.give_way()  # The start fails without a wait, and the caller may retry in a loop.
    loop: ServerLoop
    if registered is not None and registered.registry == POOL:
        loop = PooledLoop(server, registered, parent, runtime)
    else:
        loop = ServerLoop(server, registered, parent)
    server._loop = loop
    started = loop.started = runtime.loop.create_future()
    try:
        process = runtime.spawn(
            loop.run,
            (args, options),
            link_to=parent,
            monitor_by=(caller, ref) if caller is not None and ref is not None else None,
            name=local,
            max_mailbox=server.max_mailbox,
            when_full=server.when_full,
        )
    except NameTaken as error:
        raise _name_taken(runtime, local, error) from None
    process.label = server._title
    pid = process.pid
    watch = runtime.watch(pid, lambda reason: loop._finish_start(StartFailure(reason)))
    starter = caller if caller is not None and caller.status == RUNNING else None
    try:
        async with asyncio.timeout(timeout):
            outcome = await started
    except BaseException as error:
        is_cancelled = isinstance(error, asyncio.CancelledError)
        is_abandoned = is_cancelled and starter is not None and starter.status == EXITING
        if is_abandoned:
            _go_on_alone(loop, process)
        elif process.status == RUNNING:
            if parent is not None:
                runtime.unlink(process, parent.pid)
            runtime.exit_signal(process, pid, KILL, linked=False)
        if ref is not None:
            demonitor(ref)
        if isinstance(error, TimeoutError) or (is_cancelled and not is_abandoned):
            await runtime.wait_if_exiting(pid)  # its names and those of its children are free then, for another attempt
        if isinstance(error, TimeoutError):
            raise StartError(TIMEOUT, f"{server._title}.init was not done within {timeout} s") from None
        raise
    finally:
        runtime.end_monitor(watch)
    if outcome is None:
        return pid, ref
    if ref is not None:
        demonitor(ref, flush=True)
    why = reason_text(outcome.reason) if outcome.error is None else repr(outcome.error)
    raise StartError(outcome.reason, f"{server._title} did not start: {why}") from outcome.error


def _go_on_alone(loop: ServerLoop, process: Process) -> None:
    """The starter has got an exit signal. As in OTP, only their link tells the server, which then ends in order."""

    def report(started: asyncio.Future[StartFailure | None]) -> None:
        failure = started.result()
        if failure is not None and failure.error is not None and not is_orderly(failure.reason):
            text = "server %s did not start, and its starter has ended: %r"
            logger.error(text, process, failure.error, exc_info=user_traceback(failure.error))

    loop.started = process.runtime.loop.create_future()
    loop.started.add_done_callback(report)


def _split_name(name: Any) -> tuple[str | None, ServerName | None]:
    if name is None or isinstance(name, str):
        return name, None
    if isinstance(name, ServerName):
        return None, name
    if isinstance(name, tuple) and len(name) == 2 and name[0] == "local" and isinstance(name[1], str):
        return name[1], None
    raise TypeError(f"{name!r} is not a name for a server: use a str, ('local', str), global_(...) or via(...)")


def _name_taken(runtime: Runtime, name: str | None, error: NameTaken) -> StartError:
    holder = runtime.find_name(name) if name is not None else None
    reason = (ALREADY_STARTED, holder.pid) if holder is not None else Atom("badarg")
    return StartError(reason, str(error))
