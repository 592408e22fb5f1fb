"""``members.db``, in which a seed keeps its former members. Its rows are JSON.

The file only speeds up a restart. So a disk that refuses it costs a warning, and the node goes on meanwhile.
"""

from __future__ import annotations

import contextlib
import logging
from typing import Final

import msgspec
from msgspec import Struct

from barrel_p2p.disk.disk import Disk
from barrel_p2p.disk.formats import Format
from barrel_p2p.errors import ConfigError, StoreError
from barrel_p2p.membership.joining.events import FormerMember
from barrel_p2p.net.discovery.lookup import checked_address
from barrel_p2p.term.node_name import validate_node_name

log = logging.getLogger("barrel_p2p.membership")

FILE: Final = "members.db"
FORMAT: Final = Format("former members", 1)
_ROW: Final = b"members"
_GUESSED_ROW: Final = b"guessed"


class Remembered(Struct, frozen=True):
    """``guessed`` are nodes that may have been members, at addresses that are unknown."""

    former: tuple[FormerMember, ...] = ()
    guessed: tuple[str, ...] = ()


class MembersFile:
    """The file in which a seed remembers its former members.

    The file is open only while it is read or written, because that is rare.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    def load(self) -> Remembered:
        """Raises ConfigError if a later release made the file, or if its version can't be read."""
        if not self._disk.exists(FILE):
            return Remembered()
        FORMAT.check(self._disk.directory / FILE, self._disk.version(FILE))
        try:
            with contextlib.closing(self._disk.open(FILE, FORMAT)) as store:
                former = msgspec.json.decode(store.get(_ROW) or b"[]", type=tuple[FormerMember, ...])
                guessed = msgspec.json.decode(store.get(_GUESSED_ROW) or b"[]", type=tuple[str, ...])
            for name in guessed:
                validate_node_name(name)
            for member in former:
                validate_node_name(member.name)
                if member.address is not None:
                    checked_address(member.name, member.address)
        except (ConfigError, StoreError, msgspec.DecodeError) as error:
            log.warning("can't read %s, so this node waits until its former members find it: %s", FILE, error)
            return Remembered()
        return Remembered(former, guessed)

    async def save(self, former: tuple[FormerMember, ...]) -> None:
        """Replace the content. Only one call may run at a time. Raises ConfigError or OSError."""
        with contextlib.closing(self._disk.worker()) as worker:
            await worker.run(self.write, Remembered(former))

    def write(self, remembered: Remembered) -> None:
        """Replace the content, and wait for the disk. Raises ConfigError or OSError."""
        if remembered == Remembered():
            self._disk.delete(FILE)
            return
        encode = msgspec.json.encode
        with contextlib.closing(self._disk.open(FILE, FORMAT)) as store:
            store.write([(_ROW, encode(remembered.former)), (_GUESSED_ROW, encode(remembered.guessed))])
