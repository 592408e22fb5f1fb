"""The current process. It is a context variable, so the tasks that a process starts inherit it."""

from __future__ import annotations

import asyncio
import threading
from _thread import get_ident
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, Protocol

from barrel_p2p.errors import NotInProcess
from barrel_p2p.support.threads import THREADS_INHERIT_CONTEXT, is_context_inherited

if TYPE_CHECKING:
    from barrel_p2p.process.process import Process
    from barrel_p2p.process.runtime import Runtime


class HasRuntime(Protocol):
    """The part of a ``Node`` that this layer needs."""

    @property
    def _runtime(self) -> Runtime: ...


current: ContextVar[Process | None] = ContextVar("barrel_p2p_process", default=None)

_NO_PROCESS = (
    "no current process: call this inside a spawned function, `async with Node(...)`, or `async with node.process()` "
    "in a web handler"
)
_INHERITED_NODE = (
    "the thread %r sends without node=, so it uses the node of the code that started it. Only free-threaded Python "
    "passes that on, and other builds raise NotInProcess. Give node=, or use asyncio.to_thread"
)


def current_process() -> Process:
    """The process that runs the calling code.

    Raises:
        NotInProcess: the code runs neither in a process nor in a task that a process started, or in another thread.
    """
    process = current.get()
    if process is None:
        raise NotInProcess(_NO_PROCESS)
    if get_ident() != process.runtime.thread:
        raise _wrong_thread(process.runtime)
    return process


def running_task() -> asyncio.Task[Any] | None:
    """The current task. A callback of the event loop has none, and neither has another thread."""
    try:
        return asyncio.current_task()
    except RuntimeError:
        return None


def is_worker_of_process() -> bool:
    """Whether a process has handed its context to the calling thread, as ``asyncio.to_thread`` does.

    A context that a new thread has merely inherited doesn't count, because only some builds of Python pass it on.
    """
    return current.get() is not None and not is_context_inherited()


def runtime_of(node: Any) -> Runtime:
    """The runtime of ``node``, which is a ``Node`` or a ``Runtime``. ``None`` means that of the current process.

    Raises:
        NotInProcess: there is no current process, or the calling thread is not that of the node.
    """
    process = current.get() if node is None else None
    runtime = runtime_anywhere(node) if process is None else process.runtime
    if get_ident() != runtime.thread:
        raise _wrong_thread(runtime)
    return runtime


def runtime_anywhere(node: Any) -> Runtime:
    """Like ``runtime_of``, for functions that may be called in any thread.

    Raises:
        TypeError: ``node`` is something else, such as the name of the node to call.
    """
    if node is None:
        process = current.get()
        if process is None:
            raise NotInProcess(f"{_NO_PROCESS}, or give node=")
        if THREADS_INHERIT_CONTEXT and get_ident() != process.runtime.thread and is_context_inherited():
            process.runtime.once.warning(_INHERITED_NODE, threading.current_thread().name)
        return process.runtime
    runtime: Runtime = getattr(node, "_runtime", node)
    if not hasattr(runtime, "thread"):
        raise TypeError(
            f"node= takes the Node object of this program, not {node!r:.80}. The address of a process on another node "
            "is (name, node), such as ('counter', 'bob@127.0.0.1')"
        )
    return runtime


def _wrong_thread(runtime: Runtime) -> NotInProcess:
    """``asyncio.to_thread`` copies the context, so code in a worker thread has a current process as well."""
    return NotInProcess(
        f"this thread does not run the event loop of {runtime.name}: only reads, send, cast, reply and "
        "pubsub.broadcast work in any thread. Send the result to a process, or return it from asyncio.to_thread. "
        "Blocking programs can pass a coroutine to the method run of barrel_p2p.sync.client()"
    )


def caller_in(runtime: Runtime) -> Process | None:
    """The current process if it belongs to ``runtime``, else ``None``."""
    process = current.get()
    return process if process is not None and process.runtime is runtime else None
