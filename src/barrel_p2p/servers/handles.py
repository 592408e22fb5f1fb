"""Handles: objects that have the marked methods of a class, and turn each use into a call."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import lru_cache, wraps
from types import MethodType
from typing import Any, ClassVar, NoReturn, ParamSpec

from msgspec.structs import replace

from barrel_p2p.process.call import GEN_CALL, address_text, call_one_way, gen_call
from barrel_p2p.process.current import runtime_anywhere, runtime_of
from barrel_p2p.process.names import ServerName
from barrel_p2p.process.traced import target_name
from barrel_p2p.servers.methods import Method, capacities_of, methods_of
from barrel_p2p.servers.parameters import Arguments
from barrel_p2p.servers.plain_values import plain_unless_copied
from barrel_p2p.servers.streamed import StreamedReply
from barrel_p2p.term import read_only

Parameters = ParamSpec("Parameters")


class Handle:
    """The address of a server. It has no public names of its own, so that a method may have any name."""

    __slots__ = ("_target",)  # one slot, because ``__getattr__`` slows each look-up

    _methods: ClassVar[dict[Callable[..., Any], Method]]  # by the function that the handle has for each
    _capacities: ClassVar[dict[str, int]]
    _request_id: Any = None

    def __init__(self, to: Any, node: Any, timeout: float | None) -> None:
        if timeout is not None and not isinstance(timeout, (float, int)):
            raise TypeError(f"timeout must be seconds or None, not {timeout!r}")
        if type(to) is ServerName and to._labels is not None and to._labels.limits is not self._capacities:
            labels = replace(to._labels, limits=self._capacities)
            to = ServerName(to.registry, to.name, to.is_idempotent, labels, to._is_hedged)
        self._target = (to, timeout, node)

    def __getattr__(self, name: str) -> NoReturn:
        offered = ", ".join(each for each in vars(type(self)) if not each.startswith("_")) or "none"
        raise AttributeError(
            f"{type(self).__name__} has no @method {name!r}, and a handle reaches nothing else. Its methods: {offered}"
        )

    def __repr__(self) -> str:
        return f"<handle of {type(self).__name__} at {address_text(self._target[0])}>"


def cast_method(
    method: Callable[Parameters, Awaitable[object]], /, *args: Parameters.args, **kwargs: Parameters.kwargs
) -> None:
    """Run a typed method, and wait for nothing. It has the guarantees of ``cast``, and works in any thread.

    >>> cast_method(Counter.at("counter").add, 3)

    The result is dropped, and the server logs a refusal or a crash. A missing server isn't an error.

    Args:
        method: a method of a handle from ``at`` or ``ref``. The other arguments are its own.

    Raises:
        TypeError: it isn't a method of a handle, it streams its reply, or the handle has a ``request_id``.
        EncodeError: the server is on another node, and an argument can't be sent. Nothing was sent.
    """
    if not isinstance(method, MethodType) or not isinstance(method.__self__, Handle):
        example = "cast_method(Counter.at(pid).add, 3)"
        raise TypeError(f"cast_method takes the method of a handle and then its arguments, as in {example}")
    handle = method.__self__
    marked = handle._methods[method.__func__]
    if marked.streams:
        raise TypeError(f"{marked.title} can't be cast, because it is a stream: read it with `async for`")
    if handle._request_id is not None:
        raise TypeError(f"a cast of {marked.title} would ignore the request_id: await the call instead")
    to, _, node = handle._target
    runtime = runtime_anywhere(node)
    request, names = marked.request_by_position(*_plain(to, runtime, args, kwargs))
    call_one_way(runtime, to, request, names)


def _plain(to: Any, runtime: Any, arguments: tuple[Any, ...], keywords: dict[str, Any]) -> Arguments:
    return plain_unless_copied(to, runtime, arguments), plain_unless_copied(to, runtime, keywords)


def _make_class(server: type) -> type[Any]:
    """The class of the handles of a class of servers."""
    callers: dict[str, Callable[..., Any]] = {
        name: wraps(each.function)(_caller(each)) for name, each in methods_of(server).items()
    }
    return subclass_with(callers, Handle, server)


def subclass_with(
    callers: dict[str, Callable[..., Any]], base: type, server: type, slots: tuple[str, ...] = ()
) -> type[Any]:
    """A class of handles that has these functions for the methods of a server."""
    methods = {callers[name]: method for name, method in methods_of(server).items()}
    fields = {"__slots__": slots, "_methods": methods, "_capacities": capacities_of(server)}
    return type(server.__name__, (base,), fields | callers)


handle_class: Callable[[type], type[Any]] = lru_cache(maxsize=1024)(_make_class)


def _caller(method: Method) -> Callable[..., Any]:
    """The node is looked up only when the call runs, so that another thread can hand the call to the event loop."""
    name = (method.name,)

    async def call(self: Handle, /, *arguments: Any, **keywords: Any) -> Any:
        to, timeout, node = self._target
        runtime = runtime_of(node)
        if read_only.Made.any_container:
            arguments, keywords = _plain(to, runtime, arguments, keywords)
        if keywords:
            request, names = method.request_by_position(arguments, keywords)
            calling = gen_call(GEN_CALL, to, request, timeout, runtime, names)
        else:
            calling = gen_call(GEN_CALL, to, name + arguments if arguments else name[0], timeout, runtime)
        if runtime.tracing.spans is not None:
            calling = runtime.tracing.calling(target_name(to, type(self).__name__), method.name, calling)
        reply = await calling
        if read_only.Made.any_container:
            reply = plain_unless_copied(to, runtime, reply)
        return reply if method.rebuild is None else method.rebuild(reply)

    async def idempotent_call(self: Handle, /, *arguments: Any, **keywords: Any) -> Any:
        to, timeout, node = self._target
        if type(to) is not ServerName or to.registry != "pool":
            return await call(self, *arguments, **keywords)
        pool = ServerName(to.registry, to.name, is_idempotent=True, _labels=to._labels, _is_hedged=method.hedged)
        return await call(type(self)(pool, node, timeout), *arguments, **keywords)

    def stream(self: Handle, /, *arguments: Any, **keywords: Any) -> AsyncIterator[Any]:
        to, timeout, node = self._target
        return StreamedReply(to, method.request(*_plain(to, None, arguments, keywords)), timeout, node, method)

    if method.streams:
        return stream
    return idempotent_call if method.idempotent else call
