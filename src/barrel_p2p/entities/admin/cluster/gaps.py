"""Checks whether a backup of a cluster would be incomplete.

Data that no living node offers may still exist, for example on a host that is down. So an incomplete backup is an
error, and never replaces an earlier backup file.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import ExitStack
from pathlib import Path

from barrel_p2p.entities.admin.cluster.archive import Archive, Manifest
from barrel_p2p.entities.admin.cluster.survey import Cluster
from barrel_p2p.entities.admin.files import open_unpacked
from barrel_p2p.errors import ConfigError, Refused
from barrel_p2p.maps.service import stored_name
from barrel_p2p.support.platform.shell import quoted


class Doubts:
    """The reasons why the nodes can't vouch for their data. Such data is still worth a new file, as in a rescue.

    Args:
        kept: The name of the file that the backup would replace, if there is one.
    """

    def __init__(self, kept: str | None) -> None:
        self._kept = kept
        self._reasons: list[str] = []

    def add(self, reason: str) -> None:
        """Raises Refused if the backup would replace a file."""
        if self._kept is not None:
            raise Refused(f"{self._kept} stays as it is, because {reason}. To save what there is, name a new file")
        self._reasons.append(reason)

    def require_none(self) -> None:
        if self._reasons:
            raise Refused(f"the backup is written, but may lack data, because {'. Also, '.join(self._reasons)}")


def require_readable(cluster: Cluster, without: Collection[str]) -> None:
    """Raises Refused if the cluster knows of data that no node offers."""
    for kind in cluster.all(lambda inventory: inventory.saved_kinds):
        if kind not in cluster.kinds and kind not in without:
            raise Refused(
                f"the kind {kind!r} has saved states, but no living node hosts it. Start its hosts. If your program no "
                f"longer has that kind, pass --without {quoted(kind)}"
            )
    settled = {stored_name(name) for name in (*cluster.maps, *without)}.union(without)
    for name, nodes in cluster.all(lambda inventory: inventory.closed_maps).items():
        if name not in settled:
            raise Refused(
                f"{nodes[0]} has a file of the map {name!r}, but no member has that map open with persist=True. Open "
                f"it. If your program no longer has that map, call node.maps.delete, or pass --without {quoted(name)}"
            )


def manifest_in(path: Path) -> Manifest | None:
    """None if nothing could be restored from the file. This blocks, and raises OSError."""
    with ExitStack() as opened:
        try:
            return Archive(open_unpacked(path, str(path), opened), str(path)).manifest
        except ConfigError:
            return None


def require_all_of(earlier: Manifest, file: str, cluster: Cluster, without: Collection[str]) -> None:
    """Raises Refused if the backup in ``file`` has a kind or a map that its successor would lack."""
    kinds = {*cluster.kinds, *without}
    maps = {*cluster.maps, *_deleted_maps(cluster), *without}
    missing = [("kind", name) for name in earlier.kinds if name not in kinds]
    missing += [("map", name) for name in earlier.maps if name not in maps]
    if missing:
        parts = ", ".join(f"the {what} {name!r}" for what, name in missing)
        flags = " ".join(f"--without {quoted(name)}" for _, name in missing)
        raise Refused(
            f"{file} stays as it is, because it has {parts}, which no living node has. Start the missing nodes. For "
            f"what your program no longer has, pass {flags}"
        )


def _deleted_maps(cluster: Cluster) -> set[str]:
    """The maps that the program has deleted, and of which no absent node is known to have a copy."""
    notes = [note for inventory in cluster.inventories.values() for note in inventory.deleted_maps.items()]
    elsewhere = {name for name, holders in notes if not all(holder in cluster.inventories for holder in holders)}
    return {name for name, _ in notes} - elsewhere
