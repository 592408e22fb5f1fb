"""Opens and closes the replicated maps of a node."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from hashlib import sha256
from typing import Any, Final
from urllib.parse import quote

from msgspec import Struct

from barrel_p2p.distribution.context import NodeService, ServiceContext
from barrel_p2p.errors import ConfigError
from barrel_p2p.maps.disk import MAP_FORMAT, MapFile
from barrel_p2p.maps.map import ReplicatedMap
from barrel_p2p.membership.joining.service import JoiningService
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.service import Membership
from barrel_p2p.replication.map_state import MAX_ENTRIES, TOMBSTONE_TTL_MS, MapState, Prune
from barrel_p2p.replication.ormap import MAX_BYTES
from barrel_p2p.replication.replica_events import MemberArrived
from barrel_p2p.replication.service import Replication, check_anti_entropy
from barrel_p2p.replication.wire import Rules
from barrel_p2p.term.node_name import is_visitor
from barrel_p2p.term.types import Atom

ANTI_ENTROPY_MS: Final = 30_000  # as in the Erlang library
MAX_VALUE_BYTES: Final = 1 << 20  # each value travels through every node in one piece

Validator = Callable[[Any], bool]


class MapOptions(Struct, frozen=True):
    validator: Validator | None = None
    persist: bool = False
    prune_on_peer_down: bool = False
    tombstone_ttl_ms: int = TOMBSTONE_TTL_MS
    anti_entropy_ms: int = ANTI_ENTROPY_MS
    max_entries: int = MAX_ENTRIES
    max_value_bytes: int = MAX_VALUE_BYTES
    max_bytes: int = MAX_BYTES

    def __post_init__(self) -> None:
        if self.validator is not None and not callable(self.validator):  # else each write would be refused later
            raise ConfigError(f"validator must be a function of a value, not {self.validator!r}", "validator")
        for name in ("persist", "prune_on_peer_down"):
            if getattr(self, name).__class__ is not bool:
                raise ConfigError(f"{name} must be True or False, not {getattr(self, name)!r}", name)
        for name in ("tombstone_ttl_ms", "max_entries", "max_value_bytes", "max_bytes"):
            value = getattr(self, name)
            if value.__class__ is not int or value <= 0:
                raise ConfigError(f"{name} must be a whole number above 0, not {value!r}", name)
        check_anti_entropy(self.anti_entropy_ms)


class MapsService(NodeService):
    def __init__(
        self, context: ServiceContext, replication: Replication, membership: Membership, joining: JoiningService
    ) -> None:
        self._table = membership.table
        self._joining = joining
        self._context = context
        self._replication = replication
        self.opened: dict[Atom, tuple[ReplicatedMap, MapOptions]] = {}
        self._opening: dict[Atom, tuple[Generator[None, None, None], MapOptions]] = {}  # with their remaining steps
        membership.watch(self._lease_changed)

    def steps_to_open(self, name: Atom, options: MapOptions) -> Iterable[None]:
        """Callers that open a map at the same time share its steps."""
        known = self.opened.get(name) or self._opening.get(name)
        if known is None:
            self._opening[name] = self._make(name, options), options
        elif options not in (known[1], MapOptions()):
            raise ConfigError(f"the map {name} is open with other options: close it first")
        return self._opening[name][0] if name in self._opening else ()

    def _make(self, name: Atom, options: MapOptions) -> Generator[None, None, None]:
        try:
            state = MapState(
                self._context.name,
                self._context.wall_ms(),
                clock=self._replication.clock,
                validator=options.validator,
                rules=Rules(max_value_bytes=options.max_value_bytes),
                tombstone_ttl_ms=options.tombstone_ttl_ms,
                max_entries=options.max_entries,
                max_bytes=options.max_bytes,
                check_size=self._context.check_size,
                adjustable=True,
            )
            file = None
            if options.persist:
                file = MapFile(self._context, _file_name(name), MAP_FORMAT, state)
                yield from file.load()
            opened = ReplicatedMap(
                self._context, name, state, self._replication, file, options.anti_entropy_ms, self._peers
            )
            self.opened[name] = opened, options
        finally:
            del self._opening[name]

    def _peers(self) -> list[Atom] | None:
        """The neighbours, and then the other members. None: this node is not in its cluster."""
        name, neighbours = self._context.name, self._replication.neighbours
        members = [node for node in self._table.members() if node != name]
        is_lost_client = is_visitor(name) and self._context.options.contact_nodes and not neighbours
        if not self._joining.ready or is_lost_client:
            return None
        return list(dict.fromkeys([*sorted(neighbours, key=is_visitor), *members]))

    def close(self, name: Atom) -> None:
        if name in self._opening:
            self._opening[name][0].close()
        known = self.opened.pop(name, None)
        if known is not None:
            known[0]._close()

    def delete(self, name: Atom) -> bool:
        self.close(name)
        return self._context.disk.delete(_file_name(name))

    def _lease_changed(self, what: NodeAlive | NodeDead) -> None:
        if isinstance(what, NodeDead):
            for opened, options in list(self.opened.values()):
                if options.prune_on_peer_down:
                    opened._replica.write(Prune(what.node))
        elif not is_visitor(what.node):
            for opened, _ in list(self.opened.values()):
                opened._replica.tell(MemberArrived())

    def stop(self) -> None:
        for name in [*self.opened, *self._opening]:
            self.close(name)


def _file_name(name: Atom) -> str:
    safe = quote(name, safe="")
    if len(safe) > 200:  # a file name has at most 255 bytes
        safe = f"{safe[:100]}-{sha256(name.encode()).hexdigest()}"
    return f"maps/{safe}.db"
