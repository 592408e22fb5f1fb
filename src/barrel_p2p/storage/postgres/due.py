"""Finds the records that are due by an index of PostgreSQL.

An index on the state itself would cost every save its HOT update. So a trigger copies the time into a column, which
only changes with the time. The index is thus right whoever writes, and a table works with or without it.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from operator import itemgetter
from typing import Any, Final

from barrel_p2p.storage.due import TIMED, Found
from barrel_p2p.storage.postgres.address import Address
from barrel_p2p.storage.postgres.sql import PAGE
from barrel_p2p.support.repeat_log import OnceLog

log = logging.getLogger("barrel_p2p.storage")

LARGEST_TABLE: Final = 256 << 20  # bytes; saves wait while the index is made, which takes about a second at this size

_IS_TIMED: Final = f"substring(%s FOR {len(TIMED)}) = decode('{TIMED.hex()}', 'hex')"

STEPS: Final = f"""\
ALTER TABLE barrel_entities ADD COLUMN IF NOT EXISTS due bigint;
CREATE OR REPLACE FUNCTION barrel_entities_due() RETURNS trigger LANGUAGE plpgsql AS $due$ BEGIN
    NEW.due := CASE WHEN {_IS_TIMED % "NEW.state"}
        THEN ('x' || encode(substring(NEW.state FROM {len(TIMED) + 1} FOR 8), 'hex'))::bit(64)::bigint END;
    RETURN NEW;
END $due$;
DROP TRIGGER IF EXISTS barrel_entities_due ON barrel_entities;
CREATE TRIGGER barrel_entities_due BEFORE INSERT OR UPDATE ON barrel_entities FOR EACH ROW
    WHEN (NEW.due IS NOT NULL OR {_IS_TIMED % "NEW.state"}) EXECUTE FUNCTION barrel_entities_due();
UPDATE barrel_entities SET due = 0 WHERE {_IS_TIMED % "state"};
CREATE INDEX %s barrel_entities_due ON barrel_entities (kind, due, head, hash) WHERE due IS NOT NULL;
"""

_EXISTS: Final = """EXISTS (SELECT FROM pg_index WHERE indexrelid = to_regclass('barrel_entities_due') AND indisvalid)
AND EXISTS (
    SELECT FROM pg_trigger WHERE tgrelid = 'barrel_entities'::regclass AND tgname = 'barrel_entities_due'
    AND tgenabled <> 'D'
)"""

HAS_INDEX: Final = f"SELECT ($1::bigint[])[1], {_EXISTS} AS has_index"

# A missing right or a lock of another program isn't an outage of the store.
MAKE_INDEX: Final = f"""DO $make$ BEGIN
PERFORM set_config('lock_timeout', '250ms', true);
IF pg_relation_size('barrel_entities') <= {LARGEST_TABLE} AND NOT ({_EXISTS}) THEN
{STEPS % "IF NOT EXISTS"}
END IF;
EXCEPTION WHEN OTHERS THEN NULL;
END $make$"""

FIND: Final = f"""
SELECT tag, page.due, page.head, page.hash, page.key
FROM unnest($1::bigint[], $2::text[], $3::bytea[], $4::bigint[], $5::bigint[], $6::bytea[], $7::bytea[])
    AS asked (tag, kind, parts, until, due, head, hash), LATERAL (
    SELECT due, head, hash, key FROM barrel_entities
    WHERE kind = asked.kind AND (due, head, hash) > (asked.due, asked.head, asked.hash) AND due <= asked.until
        AND position(substring(head FOR 1) IN asked.parts) > 0
    ORDER BY due, head, hash LIMIT {PAGE}
) AS page
"""


class TableIndex:
    """The ``DueIndex`` of a ``PostgresStore``. ``ask`` runs a statement with a new tag and these arguments."""

    def __init__(self, address: Address, ask: Callable[..., Awaitable[list[Any]]]) -> None:
        self._address = address
        self._ask = ask
        self._once = OnceLog(log)

    async def is_usable(self) -> bool:
        if await self._exists():
            return True
        await self._ask(MAKE_INDEX)
        if await self._exists():
            return True
        self._once.warning(
            "%s has no index of due reminders, so each host reads all its records every ten minutes. The table is "
            "large or locked, or this role doesn't own it. Let its owner run:\n%s",
            self._address,
            STEPS % "CONCURRENTLY",
        )
        return False

    async def _exists(self) -> bool:
        rows = await self._ask(HAS_INDEX)
        return bool(rows[0]["has_index"])

    async def find(self, kind: str, parts: bytes, until_ms: int, found: Found) -> None:
        position = itemgetter("due", "head", "hash")
        after = (-1, b"", b"")
        while True:
            rows = await self._ask(FIND, kind, parts, until_ms, *after)
            page = sorted(rows, key=position)
            for row in page:
                await found(row["key"], row["due"])
            if len(page) < PAGE:
                return
            after = position(page[-1])
