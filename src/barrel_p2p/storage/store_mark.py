"""A file that says that the states of a kind are in a database, so that a host can't go back to its disk by mistake.

The disk has outdated states or none. Only the existence of the file counts, so an operator can delete it.
"""

from __future__ import annotations

import logging
from contextlib import closing
from typing import Final

from barrel_p2p.disk.disk import Disk
from barrel_p2p.disk.formats import Format
from barrel_p2p.errors import ConfigError, StoreError

log = logging.getLogger("barrel_p2p.storage")

FORMAT: Final = Format("marks of other stores", version=1)


def refuse_marked(disk: Disk, kind: str) -> None:
    if disk.exists(_name(kind)):
        raise ConfigError(
            f"this node has kept the states of {kind!r} in a database or another store, but now none is named. Its own "
            "disk has outdated states or none. Set the option entity_store, or pass store= to register. To go back to "
            f"the disks on purpose, delete {_name(kind)} in each host's data directory, and restore a backup"
        )


async def mark(disk: Disk, kind: str) -> None:
    """A failure is only logged, because the host needs no disk for its work."""
    if disk.exists(_name(kind)):
        return
    try:
        with closing(disk.worker()) as worker:
            await worker.run(_write, disk, kind)
    except (StoreError, ConfigError) as error:
        log.error("this node won't notice if it starts without the store of %r: %s", kind, error)


def _write(disk: Disk, kind: str) -> None:
    with closing(disk.open(_name(kind), FORMAT)) as file:
        file.flush_each_write()
        file.write([(b"kind", kind.encode())])


def _name(kind: str) -> str:
    return f"entities/{kind}.store"
