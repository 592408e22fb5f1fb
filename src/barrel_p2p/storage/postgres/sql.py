"""The table, and the statements on it.

A row has the state of a key and its claim. Three columns decide whether a write counts:

- ``epoch`` grows with each take.
- ``holder`` is a random number of the take. A repeated take recognizes itself by this number. It also tells two claims
  apart if an epoch is given twice, after the database was restored from a backup.
- ``serial`` is the number of the claim's newest write. A write that was delayed has a lower number and changes nothing.

So every statement is idempotent, and a retry resolves a commit whose answer was lost.

Rows without a state are collected. That ends their claims, so a replaced process can't bring a state back. Only a claim
that knows of no state may make its row again, since it is as good as a new one.

A statement serves a batch of requests. Each parameter is an array with one element for each request. The first
parameter is a tag, and the first column of a result is the tag of its request.
"""

from __future__ import annotations

import hashlib
from typing import Final, NamedTuple

VERSION: Final = 1
HEAD_BYTES: Final = 512  # an entry of a B-tree has at most 2,704 bytes, and a kind up to 1,020
PAGE: Final = 500  # keys in one answer: at most 2 MB


class PrimaryKey(NamedTuple):
    """The index has the start of a key, which gives the order, and a hash of the key if it is longer."""

    kind: str
    head: bytes
    hash: bytes


def primary_key(kind: str, key: bytes) -> PrimaryKey:
    digest = hashlib.sha256(key).digest() if len(key) > HEAD_BYTES else b""
    return PrimaryKey(kind, key[:HEAD_BYTES], digest)


# These are only for a session of our own. A pooler would pass them on to other programs.
# A lock that lasts is not a commit of another node, so the batch is split instead of waiting.
# The planner may only walk the index, so a plan that was cached for an empty table stays good.
# The TCP settings make the server drop the session of a node that has vanished.
SETTINGS: Final = """
SET default_transaction_isolation = 'read committed';
SET lock_timeout = '250ms';
SET enable_seqscan = off;
SET enable_bitmapscan = off;
SET enable_sort = off;
SET jit = off;
SET tcp_keepalives_idle = 10;
SET tcp_keepalives_interval = 5;
SET tcp_keepalives_count = 3
"""

END_EARLIER_SESSIONS: Final = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity
WHERE application_name = $1 AND usename = session_user AND pid <> pg_backend_pid()
"""

# Tables with this comment were made where psql would make them. A URL that psql reads otherwise is not that of their
# cluster. Tables without it may have been made from such a URL by an earlier release.
_COMMENT: Final = "'The saved states of one barrel_p2p cluster'"

INSPECT: Final = f"""
SELECT pg_backend_pid(), current_setting('transaction_read_only') = 'off',
    to_regclass('barrel_entities_version') IS NOT NULL, current_setting('fsync') = 'on',
    to_regclass(quote_ident(current_schema()) || '.barrel_entities_version') IS NOT NULL,
    obj_description(to_regclass('barrel_entities'), 'pg_class') IS NOT DISTINCT FROM {_COMMENT}
"""

# These hold for one transaction, so neither a pooler nor a reload of the configuration affects them.
# The store needs warnings, because only a warning tells of a commit that no synchronous replica has.
_DURABLY: Final = """
SELECT set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)
    || set_config('lock_timeout', '250ms', true) || set_config('client_min_messages', 'warning', true)
"""

# One message is one transaction. The free space in each page lets a save leave the index alone (a HOT update).
CREATE: Final = f"""
{_DURABLY};
CREATE TABLE barrel_entities_version (version integer NOT NULL);
INSERT INTO barrel_entities_version VALUES ({VERSION});
CREATE TABLE barrel_entities (
    epoch bigint NOT NULL,
    holder bigint NOT NULL,
    serial bigint NOT NULL,
    kind text COLLATE "C" NOT NULL,
    head bytea NOT NULL,
    hash bytea NOT NULL,
    key bytea NOT NULL,
    state bytea,
    PRIMARY KEY (kind, head, hash)
) WITH (fillfactor = 80);
COMMENT ON TABLE barrel_entities IS {_COMMENT}
"""

GET_GRANT: Final = """
SELECT format('GRANT USAGE, CREATE ON SCHEMA %I TO %I', coalesce(current_schema(), 'SCHEMA_NAME'), current_user)
"""

GET_VERSION: Final = "SELECT max(version) FROM barrel_entities_version"

# Takes have the serial 0, and writes a greater one. A write that gets no row back is stale.
#
# - Rows are locked in the order of the arrays. All nodes sort them in the same way, so they can't deadlock.
# - A repeated request updates its row again, so that its commit waits for the disk and for synchronous replicas.
# - The result has no states. It is sent before the commit, so a node that stops reading would keep the locks.
CHANGE: Final = f"""
INSERT INTO barrel_entities AS stored (holder, kind, head, hash, key, epoch, serial, state)
SELECT holder, kind, head, hash, key, epoch, serial, state
FROM unnest($1::bigint[], $2::text[], $3::bytea[], $4::bytea[], $5::bytea[], $6::bigint[], $7::bigint[], $8::bytea[])
    WITH ORDINALITY AS asked (holder, kind, head, hash, key, epoch, serial, state, place)
WHERE ({_DURABLY}) IS NOT NULL AND (
    serial = 0 OR (SELECT true FROM barrel_entities WHERE (kind, head, hash) = (asked.kind, asked.head, asked.hash))
)
ORDER BY place
ON CONFLICT (kind, head, hash) DO UPDATE SET
    holder = excluded.holder,
    epoch = CASE WHEN stored.holder = excluded.holder THEN stored.epoch ELSE stored.epoch + 1 END,
    serial = CASE WHEN stored.holder = excluded.holder THEN greatest(stored.serial, excluded.serial) ELSE 0 END,
    state = CASE WHEN excluded.serial > stored.serial THEN excluded.state ELSE stored.state END
WHERE excluded.serial = 0 OR (stored.holder, stored.epoch) = (excluded.holder, excluded.epoch)
RETURNING holder, epoch, octet_length(state) AS size
"""

# The identity is the state of a row whose kind no entity can have. So it needs no new table and no further right.
# All requests name this one row, so a batch has one request.
IDENTITY_ROW: Final = primary_key("", b"identity")
IDENTIFY: Final = f"""
INSERT INTO barrel_entities AS stored (holder, kind, head, hash, key, epoch, serial, state)
SELECT 0, '', 'identity', '', 'identity', 0, 0, ($2::bytea[])[1] WHERE ({_DURABLY}) IS NOT NULL
ON CONFLICT (kind, head, hash) DO UPDATE SET state = coalesce(stored.state, excluded.state)
RETURNING ($1::bigint[])[1], state, (
    SELECT true FROM barrel_entities WHERE kind = ($3::text[])[1] ORDER BY head LIMIT 1
) IS NULL AS is_unused
"""

GET_IDENTITY: Final = "SELECT state FROM barrel_entities WHERE (kind, head, hash) = ('', 'identity', '')"

# The LIMIT keeps the planner from making a join that reads the whole index.
LOOK_UP: Final = """
SELECT tag, holder, epoch, CASE WHEN with_state THEN state END AS state
FROM unnest($1::bigint[], $2::text[], $3::bytea[], $4::bytea[], $5::boolean[])
    AS asked (tag, kind, head, hash, with_state), LATERAL (
    SELECT holder, epoch, state FROM barrel_entities
    WHERE (kind, head, hash) = (asked.kind, asked.head, asked.hash) LIMIT 1
) AS stored
"""

LIST: Final = f"""
SELECT tag, page.key
FROM unnest($1::bigint[], $2::text[], $3::bytea[], $4::bytea[]) AS asked (tag, kind, head, key), LATERAL (
    SELECT key FROM barrel_entities
    WHERE kind = asked.kind AND head >= asked.head AND key >= asked.key AND state IS NOT NULL
    ORDER BY head, key LIMIT {PAGE}
) AS page
"""

MAY_DELETE: Final = "SELECT ($1::bigint[])[1], has_table_privilege('barrel_entities', 'DELETE') AS may"

# It deletes the rows without a state in one page, and returns the last row of that page. It waits for no lock.
COLLECT: Final = f"""
WITH page AS (
    SELECT ctid, head, hash, state IS NULL AND key <> ($5::bytea[])[1] AS is_garbage FROM barrel_entities
    WHERE kind = ($2::text[])[1] AND (head, hash) > (($3::bytea[])[1], ($4::bytea[])[1])
    ORDER BY head, hash LIMIT {PAGE}
), deleted AS (
    DELETE FROM barrel_entities WHERE state IS NULL AND ctid = ANY (ARRAY(
        SELECT ctid FROM barrel_entities WHERE ctid = ANY (ARRAY(SELECT ctid FROM page WHERE is_garbage))
        FOR UPDATE SKIP LOCKED
    ))
)
SELECT ($1::bigint[])[1], head, hash FROM page ORDER BY head DESC, hash DESC LIMIT 1
"""

# It makes the row of a claim again, unless somebody else has. The write that follows waits for the disk.
RENEW: Final = """
INSERT INTO barrel_entities (holder, kind, head, hash, key, epoch, serial)
SELECT holder, kind, head, hash, key, epoch, serial
FROM unnest($1::bigint[], $2::text[], $3::bytea[], $4::bytea[], $5::bytea[], $6::bigint[], $7::bigint[])
    WITH ORDINALITY AS asked (holder, kind, head, hash, key, epoch, serial, place)
WHERE set_config('lock_timeout', '250ms', true) IS NOT NULL
ORDER BY place
ON CONFLICT (kind, head, hash) DO UPDATE SET serial = barrel_entities.serial
WHERE (barrel_entities.holder, barrel_entities.epoch) = (excluded.holder, excluded.epoch)
RETURNING holder
"""
