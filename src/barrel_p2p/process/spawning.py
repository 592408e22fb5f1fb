"""``spawn``, ``spawn_link`` and ``spawn_monitor`` start processes on this node and on others."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Generator
from typing import Any, TypedDict, Unpack, overload

from barrel_p2p.errors import NotConnected
from barrel_p2p.process.bounded import WhenFull
from barrel_p2p.process.current import HasRuntime, current_process, runtime_of
from barrel_p2p.process.signals import SpawnOptions
from barrel_p2p.support import fast
from barrel_p2p.term.types import Atom, Pid, Reference

Function = Callable[..., Coroutine[Any, Any, Any]] | Coroutine[Any, Any, Any]


class _Options(TypedDict, total=False):
    name: str | None
    max_mailbox: int | None
    when_full: WhenFull


@overload
def spawn(func: Function, *args: Any, node: HasRuntime | None = None, **options: Unpack[_Options]) -> Pid: ...
@overload
def spawn(func: Any, *args: Any, node: str, **options: Unpack[_Options]) -> Awaitable[Pid]: ...
def spawn(
    func: Any,
    *args: Any,
    node: Any = None,
    name: str | None = None,
    max_mailbox: int | None = None,
    when_full: WhenFull = "wait",
) -> Any:
    """Start a process that runs ``func(*args)``.

    >>> pid = spawn(worker, 1, name="worker")
    >>> pid = await spawn(worker, 1, node="other@127.0.0.1")     # worker must be exported there

    Args:
        func: an async function, or a coroutine.
        node: the name of the node to start the process on. A ``Node`` object starts it on that node of this OS
            process. Only code outside of any process needs the object.
        name: the name to register the process as, before it runs.
        max_mailbox: the bound of the mailbox in messages (default: no bound), see ``docs/concepts/processes.md``.
        when_full: what happens to a message past the bound. ``wait`` suspends the sender at its next await point,
            ``drop`` discards the message, ``exit`` ends the process.

    Returns:
        The pid. With the name of a node, await the result. The name may be that of this node.

    Raises:
        NameTaken: the name is in use. Nothing was started.
        NotInProcess: called outside of any process and without a ``Node``.
        NotSupported: the other node can't apply ``max_mailbox``. It is an Erlang node.
    """
    if node is None and name is None and max_mailbox is None and (pid := fast.spawn(func, args)) is not None:
        return pid
    if isinstance(node, str):
        if node != current_process().runtime.name:
            return _spawn_remote(node, func, args, SpawnOptions(name, max_mailbox, when_full))
        node, func = None, _exported(func)
    return runtime_of(node).spawn(func, args, name=name, max_mailbox=max_mailbox, when_full=when_full).pid


@overload
def spawn_link(func: Function, *args: Any, node: None = None, **options: Unpack[_Options]) -> Pid: ...
@overload
def spawn_link(func: Any, *args: Any, node: str, **options: Unpack[_Options]) -> Awaitable[Pid]: ...
def spawn_link(
    func: Any,
    *args: Any,
    node: str | None = None,
    name: str | None = None,
    max_mailbox: int | None = None,
    when_full: WhenFull = "wait",
) -> Any:
    """Start a process that is linked with the current one from its first moment.

    >>> pid = spawn_link(worker, 1)
    >>> pid = await spawn_link(worker, 1, node="other@127.0.0.1")

    Arguments and errors are those of ``spawn``.
    """
    process = current_process()
    if node is not None:
        if node != process.runtime.name:
            return _spawn_remote(node, func, args, SpawnOptions(name, max_mailbox, when_full, link=True))
        func = _exported(func)
    return process.runtime.spawn(
        func, args, link_to=process, name=name, max_mailbox=max_mailbox, when_full=when_full
    ).pid


@overload
def spawn_monitor(
    func: Function, *args: Any, node: None = None, **options: Unpack[_Options]
) -> tuple[Pid, Reference]: ...
@overload
def spawn_monitor(
    func: Any, *args: Any, node: str, **options: Unpack[_Options]
) -> Awaitable[tuple[Pid, Reference]]: ...
def spawn_monitor(
    func: Any,
    *args: Any,
    node: str | None = None,
    name: str | None = None,
    max_mailbox: int | None = None,
    when_full: WhenFull = "wait",
) -> Any:
    """Start a process that the current one monitors from its first moment.

    >>> pid, ref = spawn_monitor(worker, 1)
    >>> pid, ref = await spawn_monitor(worker, 1, node="other@127.0.0.1")

    Arguments and errors are those of ``spawn``.

    Returns:
        The pid and the reference of the monitor. With the name of a node, await the result.
    """
    process = current_process()
    ref = process.runtime.reference()
    if node is not None:
        if node != process.runtime.name:
            options = SpawnOptions(name, max_mailbox, when_full, monitor=ref)
            return _monitored(ref, _spawn_remote(node, func, args, options))
        func = _exported(func)
    spawned = process.runtime.spawn(
        func, args, monitor_by=(process, ref), name=name, max_mailbox=max_mailbox, when_full=when_full
    )
    return (spawned.pid, ref) if node is None else _Monitored((spawned.pid, ref))


class _Monitored(tuple[Pid, Reference]):
    """The result of ``spawn_monitor`` with the name of this node. Like a pid, it may be awaited."""

    __slots__ = ()

    def __await__(self) -> Generator[Any, None, tuple[Pid, Reference]]:
        yield from ()
        return self[0], self[1]


def _exported(func: Any) -> Any:
    """With the name of this node, ``"module:function"`` means the same as with the name of another one."""
    remote = current_process().runtime.remote
    if remote is None or not isinstance(func, str | tuple):
        return func
    return lambda *args: remote.run_exported(func, args)


def _spawn_remote(node: str, func: Any, args: tuple[Any, ...], options: SpawnOptions) -> Awaitable[Pid]:
    process = current_process()
    if process.runtime.remote is None:
        raise NotConnected(f"can't spawn on {node}: this runtime has no network")
    return process.runtime.remote.spawn_request(process, Atom(node), func, args, options)


async def _monitored(ref: Reference, spawned: Awaitable[Pid]) -> tuple[Pid, Reference]:
    return await spawned, ref
