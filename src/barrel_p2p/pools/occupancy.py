"""Tells from this node's own open calls at which instances a further call would wait. Only ``prefer`` needs that.

Moves alone can't make a full zone overflow: with thousands of calls per second, each has begun before anybody asks
about it. The calls of other nodes aren't counted here. A call that waits behind those moves.

An instance tells its limits once. Until then, and if it can't, the class of the caller's handle gives them. That class
may be an interface without any.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final
from weakref import WeakValueDictionary

from msgspec import Struct

from barrel_p2p.pools.index import Index
from barrel_p2p.pools.instance import Instance
from barrel_p2p.pools.picker import PLAIN
from barrel_p2p.pools.wire import ASK_LIMITS, LIMITS, Wire
from barrel_p2p.process.call import NamedCall
from barrel_p2p.servers.method_calls import name_in
from barrel_p2p.support.tables import add_count, remove_inner
from barrel_p2p.term.types import Atom, Pid


class _Permit(Struct, frozen=True):
    index: Index
    method: str
    limit: int


class Occupancy:
    """Keeps ``Index.full`` up to date."""

    def __init__(self, wire: Wire) -> None:
        self._wire = wire
        self._permits: Final[dict[Instance, dict[NamedCall, _Permit]]] = {}  # until their calls end
        self._counts: Final[dict[tuple[Instance, str], int]] = {}  # of the permits, by method
        # An entry stays until the answer comes, the connection changes, or the instance is forgotten.
        self._asked: Final[WeakValueDictionary[Pid, Instance]] = WeakValueDictionary()
        wire.listen(self._received, LIMITS)

    def begin(self, call: NamedCall, index: Index, instance: Instance) -> None:
        if instance.limits is None:
            self._ask(instance)
        limits = _limits_for(call, instance)
        if limits is None:
            return
        name = name_in(call.request)
        permit = _Permit(index, name, limits[name]) if name in limits else _Permit(index, PLAIN, 1)
        self._permits.setdefault(instance, {})[call] = permit
        self._count(instance, permit, 1)

    def end(self, call: NamedCall, instance: Instance) -> None:
        permit = self._permits.get(instance, {}).get(call)
        if permit is not None:
            remove_inner(self._permits, instance, call)
            self._count(instance, permit, -1)

    def connection_changed(self, node: Atom) -> None:
        """A question may have been lost."""
        for pid in [pid for pid in self._asked if pid.node == node]:
            self._asked.pop(pid, None)

    def _count(self, instance: Instance, permit: _Permit, by: int) -> None:
        add_count(self._counts, (instance, permit.method), by)
        if self._counts.get((instance, permit.method), 0) >= permit.limit:
            permit.index.full.include(permit.method, instance.bit)
        else:
            permit.index.full.exclude(permit.method, instance.bit)

    def _ask(self, instance: Instance) -> None:
        if self._asked.get(instance.pid) is not instance and self._wire.reaches(instance.node):
            self._asked[instance.pid] = instance
            self._wire.send(instance.node, ASK_LIMITS, instance.pid, [])

    def _received(self, node: Atom, what: Atom, pid: Pid, body: Any) -> None:
        instance = self._asked.pop(pid, None) if pid.node == node and type(body) is list else None
        if instance is None:
            return
        instance.limits = _read_limits(body)
        for call, permit in list(self._permits.get(instance, {}).items()):
            self.end(call, instance)
            self.begin(call, permit.index, instance)


def _limits_for(call: NamedCall, instance: Instance) -> Mapping[str, int] | None:
    """None if nothing tells whether the call keeps others waiting."""
    if instance.limits is not None:
        return instance.limits
    return None if call.to._labels is None else call.to._labels.limits


def _read_limits(items: list[Any]) -> dict[str, int]:
    limits: dict[str, int] = {}
    for item in items:
        match item:
            case (Atom() as method, int(limit)) if limit > 0:
                limits[method] = limit
    return limits
