"""Collects snapshots of a cluster through one of its nodes: first that node, then its neighbours, then theirs.

Requests travel only along existing connections (``observer``). So monitoring opens no new ones, and only the first node
has to accept the observer. Nodes that are not observable are known by name, from their neighbours.

Every answer is checked, because a node may run another version, or lie.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from math import isfinite
from types import FunctionType
from typing import Any, Final, cast

from msgspec import Struct, field

from barrel_p2p.distribution.remote.exports import OBSERVER
from barrel_p2p.errors import BarrelError, CallTimeout, NotConnected, RemoteError
from barrel_p2p.node.node import Node
from barrel_p2p.observe.findings import MAX_METERS, MAX_PROBLEMS, MAX_WHOLE_META
from barrel_p2p.observe.observer import (
    DIRECTORY,
    HOP_SECONDS,
    MAX_HOSTS,
    MAX_KEYS,
    MAX_KINDS,
    MAX_METADATA,
    MAX_PATH,
    MAX_PEERS,
    SNAPSHOT,
    Observer,
)
from barrel_p2p.process.reasons import is_word
from barrel_p2p.support.reason_text import reason_text
from barrel_p2p.support.shown import printable
from barrel_p2p.term.node_name import MAX_NAME, has_ephemeral_name, is_node_name
from barrel_p2p.term.types import Atom, Pid

MAX_AT_ONCE: Final = 16  # requests; enough to hide round trips, and little work for the first node
MAX_BUCKETS: Final = 64  # of a histogram
CLIENT: Final = "a client"  # why it has no snapshot; this is normal, unlike the other reasons
NOT_OBSERVABLE: Final = "not observable"
TIMED_OUT: Final = "it didn't answer in time: it hangs, is overloaded, or is cut off"

Snapshot = Mapping[Any, Any]


class Source(Struct, frozen=True):
    """The node through which a cluster is observed.

    Attributes:
        target: Its name.
        ask: Calls a function of the observer of the last node in a path. An empty path means the target itself.
        client: The temporary node that asks. The target lists it as a peer, but it is not part of the cluster.
    """

    target: Atom
    ask: Callable[[Atom, list[Atom]], Awaitable[Any]]
    client: Atom | None = None

    @classmethod
    def within(cls, node: Node) -> Source:
        """Observe the cluster of ``node`` from the node itself."""
        return cls(node.name, Observer(node).answer)

    @classmethod
    def through(cls, client: Node, target: Atom) -> Source:
        """Observe a cluster from a temporary node that is connected to ``target``."""

        async def ask(function: Atom, path: list[Atom]) -> Any:
            timeout = HOP_SECONDS * (len(path) + 2)
            return await client.rpc(target, OBSERVER, function, [path] if path else [], timeout=timeout)

        return cls(target, ask, client.name)


class Cluster(Struct):
    """The result of a crawl.

    Attributes:
        client: As in ``Source``.
        seen: Snapshots by node name, in the order in which the nodes were found.
        unseen: Nodes without a snapshot, and the reason.
        services: The services of the target's directory, if somebody has asked for it.
        metadata: That of the instances in that directory, with their services and nodes.
        members: The number of living nodes in that directory.
    """

    client: Atom | None
    seen: dict[Atom, Snapshot] = field(default_factory=dict)
    unseen: dict[Atom, str] = field(default_factory=dict)
    services: list[tuple[str, int, list[Atom]]] = field(default_factory=list)
    metadata: list[tuple[str, Atom, str]] = field(default_factory=list)
    members: int = 0

    def add_directory(self, directory: Snapshot) -> None:
        self.services = directory["services"]
        self.metadata = directory["metadata"]
        if whole := directory.get("whole_metadata"):
            self.metadata = [(name, node, text) for (name, node, _), text in zip(self.metadata, whole, strict=False)]
        self.members = directory["members"]

    def describe_unseen(self) -> list[str]:
        """How many nodes have no snapshot, such as ``["1 not observable", "2 clients"]``."""
        clients = sum(why == CLIENT for why in self.unseen.values())
        unobservable = sum(why == NOT_OBSERVABLE for why in self.unseen.values())
        counts = {
            "not answering": len(self.unseen) - unobservable - clients,
            NOT_OBSERVABLE: unobservable,
            "client" if clients == 1 else "clients": clients,
        }
        return [f"{count} {what}" for what, count in counts.items() if count]


async def fetch_snapshot(source: Source, path: list[Atom]) -> Snapshot:
    """Get the snapshot of the last node of ``path``, or of the target if it is empty. Raises BarrelError."""
    answer = await source.ask(SNAPSHOT, path)
    if not _fits(answer, _SNAPSHOT):
        name = path[-1] if path else source.target
        raise NotConnected(f"{name} sent an invalid snapshot: it may run another version of barrel_p2p")
    return cast("Snapshot", answer)


async def consult(source: Source) -> Snapshot:
    """Get what the target knows of its cluster: services, living nodes and recent events. Raises BarrelError."""
    answer = await source.ask(DIRECTORY, [])
    if not _fits(answer, _DIRECTORY):
        raise NotConnected(f"{source.target} sent an invalid directory: it may run another version of barrel_p2p")
    return cast("Snapshot", answer)


# --- the shapes of answers --------------------------------------------------------------------------------------------


class _ListOf(Struct, frozen=True):
    item: Any
    most: int = MAX_PEERS


class _Optional(Struct, frozen=True):
    """The value of a key that the previous release doesn't send."""

    shape: Any


def _fits(value: Any, shape: Any) -> bool:
    """Whether a value has a shape, and no more than an honest node sends. More could block the event loop.

    A shape is a type, a function that checks the value, a ``_ListOf``, an ``_Optional``, or a dict or a tuple of
    shapes.
    """
    match shape:
        case dict():
            return isinstance(value, dict) and all(_fits(value.get(key, _MISSING), shape[key]) for key in shape)
        case _Optional(inner):
            return value is _MISSING or _fits(value, inner)
        case tuple():
            return isinstance(value, tuple) and len(value) == len(shape) and all(map(_fits, value, shape))
        case _ListOf(item, most):
            return isinstance(value, list) and len(value) <= most and all(_fits(each, item) for each in value)
        case FunctionType():
            return bool(shape(value))
    if (isinstance(value, int) and value.bit_length() > 64) or (isinstance(value, float) and not isfinite(value)):
        return False
    return isinstance(value, shape) and not (isinstance(value, _TEXT) and len(value) > MAX_NAME)


def _is_name(value: Any) -> bool:
    return isinstance(value, Atom) and is_node_name(value)


def _is_meta(value: Any) -> bool:
    return isinstance(value, _TEXT) and len(value) <= MAX_WHOLE_META


def _are_counts(value: Any) -> bool:
    return isinstance(value, dict) and len(value) <= MAX_PEERS and all(_fits(one, (Atom, int)) for one in value.items())


def _is_schedule(value: Any) -> bool:
    return _fits(value, _SCHEDULE) and ("at" not in value or _fits(value, {"at": _TEXT, "wait": _NUMBER}))


_MISSING: Final = object()
_NUMBER: Final = int | float
_TEXT: Final = str | bytes
_NAMES: Final = _ListOf(_is_name)
_KIND: Final = (Atom, _ListOf(_TEXT, MAX_KEYS), _ListOf((_is_name, Atom, bool), MAX_HOSTS))
_SCHEDULE: Final = {"name": _TEXT, "when": _TEXT, "node": _is_name}
_PROCESS: Final = {"pid": Pid, "name": _TEXT, "mailbox": int, "wakes": int, "state": Atom}
_PEER: Final = {
    "node": _is_name, "kind": Atom, "hidden": bool, "sent": int, "received": int, "sent_bytes": int,
    "received_bytes": int, "queued": int, "busy": bool, "round_trip_ms": _NUMBER | None,
}  # fmt: skip
_PROBLEM: Final = {
    "what": _TEXT, "detail": _TEXT, "kind": _TEXT, "subject": _TEXT, "method": _TEXT, "age": _NUMBER | None,
    "quiet": _NUMBER, "count": int, "has_ended": _Optional(bool),
}  # fmt: skip
_WORK: Final = {
    "kind": Atom, "calls": int, "errors": int, "seconds": _NUMBER, "buckets": _ListOf(int, MAX_BUCKETS),
    "rejected": int, "busiest": _ListOf((_TEXT, _NUMBER), MAX_KEYS), "reminders": (int, int, _NUMBER),
}  # fmt: skip
_INSTANCE: Final = {
    "name": _TEXT, "calls": int, "errors": int, "rejected": int, "seconds": _NUMBER,
    "buckets": _ListOf(int, MAX_BUCKETS), "mailbox": int, "busy_seconds": _NUMBER, "meta": _TEXT,
    "whole_meta": _Optional(_is_meta),
}  # fmt: skip
_SNAPSHOT: Final = {
    "node": Atom, "version": _TEXT, "carrier": Atom, "seconds": _NUMBER, "up": _NUMBER, "processes": int,
    "waiting": int, "longest": int, "lag_ms": _NUMBER, "missing": int, "dropped": int, "idle_closed": int,
    "active": _NAMES, "passive": _NAMES, "eager": _NAMES, "lazy": _NAMES, "peers": _ListOf(_PEER),
    "top": _ListOf(_PROCESS), "replicas": _are_counts, "entities": _are_counts, "kinds": _ListOf(_KIND, MAX_KINDS),
    "work": _ListOf(_WORK, MAX_KINDS), "problems": _ListOf(_PROBLEM, MAX_PROBLEMS),
    "schedules": _ListOf(_is_schedule), "services": _ListOf(_INSTANCE, MAX_METERS), "long_dead": _NAMES,
}  # fmt: skip
_DIRECTORY: Final = {
    "members": int,
    "service_count": int,
    "services": _ListOf((str, int, _NAMES)),
    "metadata": _ListOf((_TEXT, _is_name, _TEXT), MAX_METADATA),
    "whole_metadata": _Optional(_ListOf(_is_meta, MAX_METADATA)),
    "events": _ListOf((_NUMBER, Atom, _is_name, str, str)),
}


# --- crawling ---------------------------------------------------------------------------------------------------------


async def crawl(source: Source, max_nodes: int) -> Cluster:
    """Collect up to ``max_nodes`` snapshots, nearest nodes first. Raises BarrelError if the target gives none."""
    cluster = Cluster(source.client)
    try:
        cluster.seen[source.target] = await fetch_snapshot(source, [])
    except RemoteError as error:
        if not _is_undefined(error):
            raise BarrelError(f"{source.target} could not report its state: {error}") from error
        advice = "start it with `barrel start --observable`, or call export_observer(node) in its program"
        raise BarrelError(f"{source.target} is not observable: {advice}") from error
    limit = asyncio.Semaphore(MAX_AT_ONCE)
    paths: dict[Atom, list[Atom]] = {source.target: []}
    edge = [source.target]
    while edge:
        found = []
        for name in edge:
            for peer in linked(cluster.seen[name]):
                is_new = peer not in paths and peer != source.client
                if is_new and len(paths[name]) < MAX_PATH and len(paths) < max_nodes:
                    paths[peer] = [*paths[name], peer]
                    found.append(peer)
        answers = await asyncio.gather(*(_ask(source, paths[name], limit) for name in found))
        edge = []
        for name, answer in zip(found, answers, strict=True):
            if isinstance(answer, str):
                cluster.unseen[name] = answer
            else:
                cluster.seen[name] = answer
                edge.append(name)
    return cluster


def linked(snapshot: Snapshot) -> dict[Atom, None]:
    """The nodes that a node is connected to, neighbours first. Temporary ones like this command's are left out."""
    others = [peer["node"] for peer in snapshot["peers"] if not peer["hidden"]]
    connected = {peer["node"] for peer in snapshot["peers"]}
    return dict.fromkeys([*(peer for peer in snapshot["active"] if peer in connected), *others])


async def _ask(source: Source, path: list[Atom], limit: asyncio.Semaphore) -> Snapshot | str:
    async with limit:
        try:
            return await fetch_snapshot(source, path)
        except RemoteError as error:
            if _is_undefined(error):
                return CLIENT if has_ephemeral_name(path[-1]) else NOT_OBSERVABLE
            if is_word(error.reason, "timeout"):
                return TIMED_OUT
            return f"the request failed: {printable(reason_text(error.reason))}"
        except CallTimeout:
            return TIMED_OUT
        except BarrelError as error:
            return printable(str(error))


def _is_undefined(error: RemoteError) -> bool:
    """Whether the node exports no observer."""
    return error.kind == "error" and error.reason == "undef"
