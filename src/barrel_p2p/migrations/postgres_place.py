"""Finds the tables that releases up to 0.3.0 have made at asyncpg's own reading of a URL, the *old place*.

Today the store reads a URL as psql does. For most URLs both are the same place. Otherwise the store first looks at the
old place, and stays there if it has tables. New tables would say of every key that it has no state.

A host records in the mark of each kind that the old place had none, and never looks there again.
"""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.storage.contract import ONE_PLACE
from barrel_p2p.storage.postgres.session import Outage, Session, sqlstate

_NO_ENTRY: Final = ("28", "3D", "42501")  # Starts of SQLSTATE codes: the server has no such login or database.


class _NoTables(Exception):
    """The old place has never been used."""


class SessionAtOldPlace(Session):
    """A session whose address begins at the old place, and follows psql if that place is vacant."""

    @property
    def _may_leave(self) -> bool:
        return not (self._address.psql_reads_alike or self._seen_tables)

    def leave(self) -> None:
        if self._may_leave:
            self.close()
            self._address.follow_psql()

    async def _create_tables(self, connection: Any) -> None:
        if self._may_leave:
            raise _NoTables
        await super()._create_tables(connection)

    async def _failed_to_open(self, error: Exception) -> Outage | None:
        is_vacant = isinstance(error, _NoTables) or sqlstate(error).startswith(_NO_ENTRY)
        if is_vacant and self._may_leave:
            self.leave()
            return await self.open()
        return await super()._failed_to_open(error)

    def _give_up(self, text: str, *, in_doubt: bool = False) -> Outage:
        if not self._address.psql_reads_alike:
            text += f". The parameters of the URL name another place, but this one may have the states. {ONE_PLACE}"
        return super()._give_up(text, in_doubt=in_doubt)
