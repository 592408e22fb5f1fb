"""Errors that lead from a method that a newcomer expects of ``Node`` to the real one.

A ``__getattr__`` would slow all attributes of a node, and would hide the ``AttributeError`` of a property.
"""

from __future__ import annotations

from inspect import getattr_static
from typing import Final

_RIGHT_FORMS: Final = {
    "spawn": "barrel_p2p.spawn(function, node=node)",
    "send": "barrel_p2p.send(to, message)",
    "broadcast": "node.gossip.broadcast(tag, payload), or node.pubsub.broadcast(topic, message)",
    "migrate": "await node.migrate_peer(name)",
    "metrics": "barrel_p2p.metrics.prometheus_text(node)",
}


class Hints:
    """Names that a node doesn't have. Neither completion nor type checkers see them."""

    def __dir__(self) -> list[str]:
        return [name for name in super().__dir__() if not isinstance(getattr_static(self, name, None), _Hint)]


class _Hint:
    """It has no ``__set__``, so a program may keep an attribute of the same name."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.__doc__ = f"Node has no attribute {name!r}: use {_RIGHT_FORMS[name]}"

    def __get__(self, node: Hints | None, kind: type[Hints]) -> object:
        mixins = super(Hints, kind) if node is None else super(Hints, node)
        if any(self._name in vars(base) for base in kind.__mro__ if base is not Hints):
            return getattr(mixins, self._name)
        raise AttributeError(self.__doc__)


for _name in _RIGHT_FORMS:
    setattr(Hints, _name, _Hint(_name))
