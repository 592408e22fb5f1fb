"""Error messages for methods that newcomers expect of ``Node``, but that it lacks. Each names the right one."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

_RIGHT_FORMS: Final = {
    "spawn": "barrel_p2p.spawn(function, node=node)",
    "send": "barrel_p2p.send(to, message)",
    "broadcast": "node.gossip.broadcast(tag, payload), or node.pubsub.broadcast(topic, message)",
    "migrate": "await node.migrate_peer(name)",
    "jobs": "an Entity with a reminder, as in the guide's chapter on background jobs",
    "metrics": "barrel_p2p.metrics.prometheus_text(node)",
}


def missing_attribute(node: object, name: str) -> object:
    """Raise the error for an attribute that the usual lookup has not found."""
    if name in _RIGHT_FORMS and not hasattr(type(node), name):
        raise AttributeError(f"Node has no attribute {name!r}: use {_RIGHT_FORMS[name]}")
    return object.__getattribute__(node, name)  # raises the error of Python, or that of a property


def refuse_keywords(method: str, keywords: Collection[str]) -> None:
    """Erlang has no keyword arguments, so an rpc passes none on."""
    if keywords:
        raise TypeError(
            f"{method}() got an unexpected keyword argument {next(iter(keywords))!r}: pass the function's arguments by "
            f'position in a list, as in node.{method}(..., "math", "pow", [2.0, 3.0])'
        )
