"""``reminders.db``: the file of a map, with a note of the nodes that have other copies."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from typing import Final

import msgspec

from barrel_p2p.disk.formats import Format
from barrel_p2p.errors import ConfigError
from barrel_p2p.maps.disk import MapFile
from barrel_p2p.term.node_name import validate_node_name
from barrel_p2p.term.types import Atom

FILE: Final = "reminders.db"
REMINDER_FORMAT: Final = Format("reminders", version=1)
MEMBERS_NOTE: Final = "members"  # JSON; a file may lack it


class ReminderFile(MapFile):
    def members(self) -> list[Atom] | None:
        """The nodes of the last ``note_members``. None if the file doesn't tell."""
        with contextlib.suppress(ConfigError, msgspec.DecodeError):
            names = msgspec.json.decode(self._store.note(MEMBERS_NOTE) or b"", type=list[str])
            return [validate_node_name(name) for name in names]
        return None

    def note_members(self, members: Sequence[Atom]) -> None:
        """Raises StoreError."""
        self._write((), notes=[(MEMBERS_NOTE, msgspec.json.encode([str(member) for member in members]))])
