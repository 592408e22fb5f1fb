"""``node.maps``: the replicated maps that a node has opened."""

from __future__ import annotations

import asyncio
from typing import Any, Never

from barrel_p2p.errors import MapClosed
from barrel_p2p.maps.map import PREFIX, ReplicatedMap
from barrel_p2p.maps.service import ANTI_ENTROPY_MS, MAX_VALUE_BYTES, MapOptions, MapsService, Validator
from barrel_p2p.process.current import runtime_of
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.threads import loop_only
from barrel_p2p.process.time_slice import cooperative
from barrel_p2p.replication.map_state import MAX_ENTRIES, TOMBSTONE_TTL_MS
from barrel_p2p.replication.ormap import MAX_BYTES
from barrel_p2p.replication.service import check_name
from barrel_p2p.term.types import Atom


@loop_only("_runtime", but="names open")
@cooperative("_runtime")
class Maps:
    """``node.maps``: maps that are shared by all nodes that open them, also by Erlang nodes.

    ::

        prices = await node.maps.aopen("prices")
        prices["apple"] = 3
    """

    def __init__(self, runtime: Runtime, service: MapsService) -> None:
        self._runtime = runtime
        self._service = service

    def open(
        self,
        name: str,
        *misplaced: Never,
        validator: Validator | None = None,
        persist: bool = False,
        ttl_ms: int | None = None,
        prune_on_peer_down: bool = False,
        tombstone_ttl_ms: int = TOMBSTONE_TTL_MS,
        anti_entropy_ms: int = ANTI_ENTROPY_MS,
        max_entries: int = MAX_ENTRIES,
        max_value_bytes: int = MAX_VALUE_BYTES,
        max_bytes: int = MAX_BYTES,
    ) -> ReplicatedMap:
        """Open a map on this node without waiting for its data. Prefer ``aopen`` wherever you can await.

        ::

            sessions = node.maps.open("sessions", persist=True, validator=lambda value: isinstance(value, dict))

        The map has at once what is on disk. The entries of other nodes arrive later. If the map is open already, the
        same object is returned, in any thread.

        Args:
            name: Nodes that open the same name share the map. At most 232 characters; an atom on the wire.
            validator: Called with each value, also with those of other nodes. Only True lets the value in. The function
                must be quick and always give the same answer.
            persist: Keep the map on disk, in ``data_dir/maps``. A write that returned survives the death of the
                process.
            ttl_ms: A key expires this long after its last write, which is at most a century. Each member uses its own
                value. A client without one takes the longest of the members.
            prune_on_peer_down: When a node is dead (its lease has ended), forget here the keys that only it wrote.
                Other nodes keep their copies unless they do the same. The keys also go if the node restarts within
                its lease, unless its file has them.
            tombstone_ttl_ms: How long a removal is remembered at least. The default is that of the Erlang library.
            anti_entropy_ms: Time between two comparisons with a random neighbour, give or take a quarter. 0 turns them
                off. The default is that of the Erlang library.
            max_entries: Keys and remembered removals together. A full map refuses new keys.
            max_value_bytes: Size of the largest value, encoded.
            max_bytes: Memory for keys, values and remembered removals, roughly. A full map refuses what needs more.

        Returns:
            The map, which is a ``MutableMapping``.

        Raises:
            ConfigError: The name or an option is invalid, the map is open with other options, or its file can't be
                opened. The file of a later release is refused, and stays unchanged.
            NotConnected: The node has stopped.
        """
        _refuse_positional(misplaced)
        atom = _map_name(name)
        options = MapOptions(
            validator,
            persist,
            prune_on_peer_down,
            tombstone_ttl_ms,
            anti_entropy_ms,
            max_entries,
            max_value_bytes,
            max_bytes,
            ttl_ms,
        )
        known = self._service.opened.get(atom)
        if known is not None and options in (known[1], MapOptions()):  # a read, which any thread may make
            return known[0]
        runtime_of(self._runtime)  # checks the thread
        self._service.open_now(atom, options)
        return self._service.opened[atom][0]

    async def aopen(self, name: str, *misplaced: Never, **options: Any) -> ReplicatedMap:
        """Open a map as ``open`` does, and wait until it has caught up with the cluster.

        ::

            sessions = await node.maps.aopen("sessions", persist=True)

        It returns at the latest ten seconds after the map was opened, so a node that is cut off goes on with the data
        that it has. ``synced`` waits without a limit. The event loop doesn't wait for the disk. If the caller is
        cancelled meanwhile, the map opens nevertheless.

        Raises:
            ConfigError: As for ``open``.
            NotConnected: The node has stopped, or is a client without contacts or connections.
            MapClosed: The map was closed meanwhile.
        """
        _refuse_positional(misplaced)
        atom = _map_name(name)
        if self._service.is_stopped:
            await asyncio.sleep(0)  # A loop that retries must not hold the event loop.
        checked = MapOptions(**options)
        if not self._service.is_stopped:
            await self._service.syncing.joining.on_demand.require_and_wait(f"it can't get the map {atom}")
        await self._service.open(atom, checked)
        await self._service.await_catch_up(atom)
        if atom not in self._service.opened:
            raise MapClosed(f"the map {atom} was closed while it was being opened")
        return self._service.opened[atom][0]

    def close(self, name: str) -> None:
        """Close a map on this node. Other nodes go on, and a copy on disk stays.

        The node delivers the map's last writes in the background. Nothing happens if the map is not open.
        """
        self._service.close(_map_name(name))

    def delete(self, name: str) -> bool:
        """Close a map on this node and delete its file. Returns False if there was none.

        The keys are not removed from the map. Other nodes keep them, and send them when the map is opened again.
        """
        return self._service.delete(_map_name(name))

    def names(self) -> list[Atom]:
        """Return the names of the maps that are open on this node."""
        return list(self._service.opened)


def _refuse_positional(misplaced: tuple[object, ...]) -> None:
    if misplaced:
        raise TypeError(
            "a map takes only its name by position. Give its types in an annotation, as in "
            '`prices: ReplicatedMap[str, Price] = node.maps.open("prices")`, and check its values with validator='
        )


def _map_name(name: str) -> Atom:
    return check_name("map", name, PREFIX)
