"""The handles of entities, whose atomic methods retry."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from typing import Any

from barrel_p2p.entities.atomic.caller import AtomicCalls
from barrel_p2p.entities.keys import Key
from barrel_p2p.process.current import runtime_of
from barrel_p2p.process.traced import target_name
from barrel_p2p.servers.handles import handle_class, subclass_with
from barrel_p2p.servers.methods import Method, methods_of


def checked_request_id(request_id: Any) -> Any:
    if isinstance(request_id, (str, bytes)) and not request_id:
        raise ValueError("a request_id can't be empty, or all such calls would count as one: pass None instead")
    try:
        return Key(request_id).term
    except ValueError as error:
        raise ValueError(f"a request_id is a value that could be the key of an entity, but {error}") from None


def atomic_handle_class(server: type, has_id: bool) -> type[Any]:
    """Make the class of the handles that ``Entity.ref`` returns."""
    members: dict[str, Callable[..., Any]] = {}
    plain = handle_class(server)
    for name, method in methods_of(server).items():
        if method.atomic or has_id:
            members[name] = wraps(method.function)(_caller(method) if method.atomic else _refuser(method))
        else:
            members[name] = vars(plain)[name]
    return subclass_with(members, plain, server, slots=("_request_id",) if has_id else ())


def _caller(method: Method) -> Callable[..., Any]:
    async def call(self: Any, /, *arguments: Any, **keywords: Any) -> Any:
        to, timeout, node = self._target
        request, names = method.request_by_position(arguments, keywords)
        runtime = runtime_of(node)
        calls: AtomicCalls = to.resolver(runtime).atomic
        calling = calls.call(to, request, names, timeout, self._request_id)
        if runtime.tracing.spans is not None:
            calling = runtime.tracing.calling(target_name(to), method.name, calling)
        reply = await calling
        return reply if method.rebuild is None else method.rebuild(reply)

    return call


def _refuser(method: Method) -> Callable[..., Any]:
    def refuse(*_: Any, **__: Any) -> Any:
        raise TypeError(f"{method.title} would ignore the request_id: mark it with @method(atomic=True)")

    return refuse
