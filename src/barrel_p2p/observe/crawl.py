"""Collects snapshots of a cluster through one of its nodes: first that node, then its neighbours, then theirs.

Requests travel only along existing connections (``observer``). So monitoring opens no new ones, and only the first node
has to accept the observer. Nodes that are not observable are known by name, from their neighbours.

Every answer is checked, because a node may run another version, or lie.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from math import isfinite
from typing import Any, Final

from msgspec import Struct, field

from barrel_p2p.errors import BarrelError, NotConnected, RemoteError
from barrel_p2p.node.node import Node
from barrel_p2p.observe.findings import MAX_PROBLEMS
from barrel_p2p.observe.observer import (
    DIRECTORY,
    HOP_SECONDS,
    MAX_HOSTS,
    MAX_KEYS,
    MAX_KINDS,
    MAX_PATH,
    MAX_PEERS,
    MODULE,
    SNAPSHOT,
    Observer,
)
from barrel_p2p.support.shown import printable
from barrel_p2p.term.node_name import MAX_NAME, is_node_name, is_visitor
from barrel_p2p.term.types import Atom, Pid

MAX_AT_ONCE: Final = 16  # requests; not measured: enough to hide round trips, and little work for the first node
MAX_BUCKETS: Final = 64  # of a histogram
CLIENT: Final = "a client"  # why it has no snapshot; this is normal, unlike the other reasons
NOT_OBSERVABLE: Final = "not observable"

Snapshot = Mapping[Any, Any]


class Source(Struct, frozen=True):
    """The node through which a cluster is observed.

    Attributes:
        target: Its name.
        ask: Calls a function of the observer of the last node in a path. An empty path means the target itself.
        visitor: The temporary node that asks. The target lists it as a peer, but it is not part of the cluster.
    """

    target: Atom
    ask: Callable[[Atom, list[Atom]], Awaitable[Any]]
    visitor: Atom | None = None

    @classmethod
    def within(cls, node: Node) -> Source:
        """Observe the cluster of ``node`` from the node itself."""
        return cls(node.name, Observer(node).answer)

    @classmethod
    def through(cls, visitor: Node, target: Atom) -> Source:
        """Observe a cluster from a temporary node that is connected to ``target``."""

        async def ask(function: Atom, path: list[Atom]) -> Any:
            timeout = HOP_SECONDS * (len(path) + 2)
            return await visitor.rpc(target, MODULE, function, [path] if path else [], timeout=timeout)

        return cls(target, ask, visitor.name)


class Cluster(Struct):
    """The result of a crawl.

    Attributes:
        visitor: As in ``Source``.
        seen: Snapshots by node name, in the order in which the nodes were found.
        unseen: Nodes without a snapshot, and the reason.
    """

    visitor: Atom | None
    seen: dict[Atom, Snapshot] = field(default_factory=dict)
    unseen: dict[Atom, str] = field(default_factory=dict)

    def describe_unseen(self) -> list[str]:
        """How many nodes have no snapshot, such as ``["1 not observable", "2 clients"]``."""
        clients = sum(why == CLIENT for why in self.unseen.values())
        counts = {"not observable": len(self.unseen) - clients, "client" if clients == 1 else "clients": clients}
        return [f"{count} {what}" for what, count in counts.items() if count]


async def look(source: Source, path: list[Atom]) -> Snapshot:
    """Get the snapshot of the last node of ``path``, or of the target if it is empty. Raises BarrelError."""
    answer = await source.ask(SNAPSHOT, path)
    if not _is_snapshot(answer):
        name = path[-1] if path else source.target
        raise NotConnected(f"{name} sent an invalid snapshot: it may run another version of barrel_p2p")
    snapshot: Snapshot = answer
    return snapshot


async def consult(source: Source) -> Snapshot:
    """Get what the target knows of its cluster: services, living nodes and recent events. Raises BarrelError."""
    answer = await source.ask(DIRECTORY, [])
    if not _is_directory(answer):
        raise NotConnected(f"{source.target} sent an invalid directory: it may run another version of barrel_p2p")
    directory: Snapshot = answer
    return directory


_NUMBER: Final = (int, float)
_TEXT: Final = (str, bytes)
_NODE: Final[dict[str, Any]] = {
    "node": Atom, "version": _TEXT, "carrier": Atom, "seconds": _NUMBER, "up": _NUMBER, "processes": int,
    "waiting": int, "longest": int, "lag_ms": _NUMBER, "active": list, "passive": list, "eager": list, "lazy": list,
    "missing": int, "dropped": int, "idle_closed": int, "replicas": dict, "entities": dict, "peers": list, "top": list,
}  # fmt: skip
_PEER: Final[dict[str, Any]] = {
    "node": Atom, "kind": Atom, "hidden": bool, "sent": int, "received": int, "sent_bytes": int,
    "received_bytes": int, "queued": int, "busy": bool, "round_trip_ms": (int, float, type(None)),
}  # fmt: skip
_PROCESS: Final[dict[str, Any]] = {"pid": Pid, "name": _TEXT, "mailbox": int, "wakes": int, "state": Atom}
_DIRECTORY: Final[dict[str, Any]] = {"members": int, "service_count": int, "services": list, "events": list}
_SCHEDULE: Final[dict[str, Any]] = {"name": _TEXT, "when": _TEXT, "node": Atom}
_NEXT_RUN: Final[dict[str, Any]] = {"at": _TEXT, "wait": _NUMBER}
_PROBLEM: Final[dict[str, Any]] = {
    "what": _TEXT, "detail": _TEXT, "kind": _TEXT, "subject": _TEXT, "method": _TEXT, "age": (*_NUMBER, type(None)),
    "quiet": _NUMBER, "count": int,
}  # fmt: skip
_WORK: Final[dict[str, Any]] = {
    "kind": Atom, "calls": int, "errors": int, "seconds": _NUMBER, "buckets": list, "busiest": list,
}  # fmt: skip
_VIEWS: Final = ("active", "passive", "eager", "lazy")


def _is_snapshot(answer: Any) -> bool:
    return (
        _fits(answer, _NODE)
        and all(_is_name(name) for view in _VIEWS for name in answer[view])
        and all(_are_counts(answer[what]) for what in ("replicas", "entities"))
        and all(_fits(peer, _PEER) and _is_name(peer["node"]) for peer in answer["peers"])
        and all(_fits(process, _PROCESS) for process in answer["top"])
        and all(_is(answer.get(what, []), list) for what in ("kinds", "schedules"))  # 88e6931 sends neither
        and len(answer.get("kinds", ())) <= MAX_KINDS
        and all(map(_is_kind, answer.get("kinds", ())))
        and all(map(_is_schedule, answer.get("schedules", ())))
        and _is_list(answer.get("problems", []), MAX_PROBLEMS, _is_problem)  # 0.2.0 sends neither
        and _is_list(answer.get("work", []), MAX_KINDS, _is_work)
    )


def _is_list(items: Any, most: int, is_item: Callable[[Any], bool]) -> bool:
    return isinstance(items, list) and len(items) <= most and all(map(is_item, items))


def _is_problem(problem: Any) -> bool:
    return _fits(problem, _PROBLEM) and "age" in problem


def _is_work(work: Any) -> bool:
    return (
        _fits(work, _WORK)
        and _is(work.get("rejected", 0), int)  # 0.3.0 doesn't send it
        and _is_list(work["buckets"], MAX_BUCKETS, lambda count: _is(count, int))
        and _is_list(work["busiest"], MAX_KEYS, lambda key: _are(key, (_TEXT, _NUMBER)))
    )


def _is_kind(kind: Any) -> bool:
    return (
        _are(kind, (Atom, list, list))
        and len(kind[1]) <= MAX_KEYS
        and len(kind[2]) <= MAX_HOSTS
        and all(_is(key, _TEXT) for key in kind[1])
        and all(_are(host, (Atom, Atom, bool)) and _is_name(host[0]) for host in kind[2])
    )


def _is_schedule(one: Any) -> bool:
    return _fits(one, _SCHEDULE) and _is_name(one["node"]) and ("at" not in one or _fits(one, _NEXT_RUN))


def _is_directory(answer: Any) -> bool:
    return (
        _fits(answer, _DIRECTORY)
        and all(_are(service, (str, int, list)) and all(map(_is_name, service[2])) for service in answer["services"])
        and all(_are(event, (_NUMBER, Atom, Atom, str, str)) and _is_name(event[2]) for event in answer["events"])
    )


def _are_counts(value: dict[Any, Any]) -> bool:
    return all(isinstance(name, Atom) and _is(size, int) for name, size in value.items())


def _are(values: Any, kinds: tuple[Any, ...]) -> bool:
    return isinstance(values, tuple) and len(values) == len(kinds) and all(map(_is, values, kinds))


def _fits(value: Any, shape: dict[str, Any]) -> bool:
    return isinstance(value, dict) and all(_is(value.get(key), kind) for key, kind in shape.items())


def _is(value: Any, kind: Any) -> bool:
    """Whether a value has the right type and no more than an honest node sends. More could block the event loop."""
    if (isinstance(value, int) and value.bit_length() > 64) or (isinstance(value, float) and not isfinite(value)):
        return False
    most = MAX_NAME if isinstance(value, (str, bytes)) else MAX_PEERS
    return isinstance(value, kind) and not (hasattr(value, "__len__") and len(value) > most)


def _is_name(value: Any) -> bool:
    return isinstance(value, Atom) and is_node_name(value)


async def crawl(source: Source, max_nodes: int) -> Cluster:
    """Collect up to ``max_nodes`` snapshots, nearest nodes first. Raises BarrelError if the target gives none."""
    cluster = Cluster(source.visitor)
    try:
        cluster.seen[source.target] = await look(source, [])
    except RemoteError as error:
        raise BarrelError(_refusal(error, source.target)) from error
    limit = asyncio.Semaphore(MAX_AT_ONCE)
    paths: dict[Atom, list[Atom]] = {source.target: []}
    edge = [source.target]
    while edge:
        found = _neighbours(cluster, edge, paths, max_nodes)
        answers = await asyncio.gather(*(_ask(source, path, limit) for path in found.values()))
        edge = []
        for (name, path), answer in zip(found.items(), answers, strict=True):
            paths[name] = path
            if isinstance(answer, str):
                cluster.unseen[name] = answer
            else:
                cluster.seen[name] = answer
                edge.append(name)
    return cluster


def _neighbours(
    cluster: Cluster, edge: list[Atom], paths: dict[Atom, list[Atom]], max_nodes: int
) -> dict[Atom, list[Atom]]:
    """Nodes that are connected to one at the edge and were not asked yet, each with the path to it."""
    found: dict[Atom, list[Atom]] = {}
    for name in edge:
        for peer in linked(cluster.seen[name]):
            path = [*paths[name], peer]
            known = peer in paths or peer in found or peer == cluster.visitor
            if not known and len(path) <= MAX_PATH and len(paths) + len(found) < max_nodes:
                found[peer] = path
    return found


def linked(snapshot: Snapshot) -> dict[Atom, None]:
    """The nodes that a node is connected to, neighbours first. Temporary ones like this command's are left out."""
    others = [peer["node"] for peer in snapshot["peers"] if not peer["hidden"]]
    connected = {peer["node"] for peer in snapshot["peers"]}
    return dict.fromkeys([*(peer for peer in snapshot["active"] if peer in connected), *others])


async def _ask(source: Source, path: list[Atom], limit: asyncio.Semaphore) -> Snapshot | str:
    async with limit:
        try:
            return await look(source, path)
        except RemoteError as error:
            if not _is_undefined(error):
                return "a connection on the way to it was lost"
            return CLIENT if is_visitor(path[-1]) else NOT_OBSERVABLE
        except BarrelError as error:
            return printable(str(error))


def _is_undefined(error: RemoteError) -> bool:
    """Whether the node exports no observer."""
    return error.kind == "error" and error.reason == "undef"


def _refusal(error: RemoteError, target: Atom) -> str:
    """The error message when the target itself gives no snapshot."""
    if _is_undefined(error):
        return (
            f"{target} is not observable: start it with `barrel start --observable`, or call export_observer(node) in "
            "its program"
        )
    return f"{target} could not report its state: {error}"
