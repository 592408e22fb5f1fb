"""One connection to the database, which is made again when it fails. No error of the driver leaves this file.

A pooler may give each transaction another session of the server, and lend that session to other programs. So behind a
pooler nothing outlives a transaction: there are no settings of the session, and no named statements.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import secrets
from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.errors import ConfigError
from barrel_p2p.net.discovery.dns import RESOLVE_TIMEOUT, HostResolver
from barrel_p2p.storage.contract import ONE_PLACE
from barrel_p2p.storage.postgres import sql
from barrel_p2p.storage.postgres.address import Address
from barrel_p2p.storage.postgres.resolving import ResolvingLoop
from barrel_p2p.term.hints import signature_of

log = logging.getLogger("barrel_p2p.storage")

# Seconds for a connection, and for an answer. Both fit into the timeout of a request, so a failover can succeed.
CONNECT_S: Final = 5.0
ANSWER_S: Final = 4.0
SLOWEST_ANSWER_S: Final = 12.0  # for the attempt after a timeout, because the database may only be slow

# Starts of SQLSTATE codes; see "PostgreSQL Error Codes" in the manual.
_BUSY: Final = ("55P03", "40")  # a lock timeout; a deadlock with another program
# Errors of the connection, the rights, the tables or the server's resources. Any other error may be that of one row.
_GENERAL: Final = ("08", "0A", "25", "26", "28", "3D", "3F", "42", "53", "55", "57", "58")


class Outage(Struct, frozen=True):
    """No request can succeed now. ``in_doubt`` says that the statement may have been committed."""

    text: str
    in_doubt: bool = False


class Refusal(Struct, frozen=True):
    """The statement was rolled back because of some of its requests."""

    text: str
    is_retryable: bool


class _Server(Struct, frozen=True):
    """The columns of ``sql.INSPECT``."""

    pid: int
    is_writable: bool
    has_tables: bool
    flushes: bool
    has_tables_in_first_schema: bool
    has_comment: bool


class _Unusable(Exception):
    """The server or its tables are not those that the store needs."""


class Session:
    """Runs one statement at a time.

    Attributes:
        resolving: The host name that it is looking up.
    """

    def __init__(self, address: Address) -> None:
        try:
            import asyncpg
        except ImportError:
            raise ConfigError("the PostgreSQL store needs its driver: pip install asyncpg") from None
        if address.has_service and "service" not in signature_of(asyncpg.connect).parameters:
            raise ConfigError("the URL of the PostgreSQL store has the parameter service, which needs a newer asyncpg")
        self._driver = asyncpg
        self._address = address
        self._resolver = HostResolver()
        self.resolving: str | None = None
        self._name = f"barrel_p2p {secrets.token_hex(8)}"
        self._connection: Any = None
        self._is_pooled = False
        self._statements: dict[str, Any] = {}  # These are prepared for the connection.
        self._seen_tables = False
        self._identity: bytes | None = None
        self._slow = False
        self._unreplicated = False

    async def open(self) -> Outage | None:
        """Connect, unless there is a connection."""
        if self._connection is not None and not self._connection.is_closed():
            return None
        self._statements.clear()
        limit = self._address.connect_timeout or CONNECT_S
        try:
            async with asyncio.timeout(limit) as login:
                self._connection = await self._driver.connect(
                    self._address.url(),
                    loop=ResolvingLoop(partial(self._resolve, login), trusts_system=self._address.trusts_system),
                    target_session_attrs="read-write",  # a replica would answer with old states
                    statement_cache_size=0,
                    timeout=None,
                )
            # As in libpq, the limit is for the login. Each round trip here takes a turn, and a busy host's are long.
            async with asyncio.timeout(limit):
                await self._prepare(self._connection)
        except TimeoutError:
            self._address.rotate()
            return self._give_up(f"it accepted no connection within {limit:g} s")
        except Exception as error:  # the driver raises many kinds, of sockets, TLS and its parser
            return await self._failed_to_open(error)
        return None

    async def _resolve(self, login: asyncio.Timeout, host: str) -> list[str]:
        """The time of the login stands still meanwhile, because one silent name server would use all of it."""
        loop = asyncio.get_running_loop()
        left = (login.when() or 0.0) - loop.time()
        login.reschedule(None)
        self.resolving = host
        try:
            async with asyncio.timeout(RESOLVE_TIMEOUT):
                return await self._resolver(host)
        except TimeoutError:
            raise OSError(f"DNS has not resolved {host} within {RESOLVE_TIMEOUT:g} s") from None
        except OSError as error:
            raise OSError(f"DNS can't resolve {host}: {error}") from None
        finally:
            self.resolving = None
            login.reschedule(loop.time() + left)

    async def _failed_to_open(self, error: Exception) -> Outage | None:
        self._address.rotate()
        return self._give_up(self._address.describe(error))

    async def fetch(self, statement: str, arguments: Iterable[object]) -> list[Any] | Outage | Refusal:
        """Run a statement in a transaction of its own. Call ``open`` first."""
        self._unreplicated = False
        loop = asyncio.get_running_loop()
        began = loop.time()
        limit = SLOWEST_ANSWER_S if self._slow else ANSWER_S
        # Not the driver's timeout: that cancels the statement over a second connection, which may be silent too.
        timer = loop.call_later(limit, self.close)
        try:
            if statement not in self._statements:
                self._statements[statement] = await self._parse(self._connection, statement)
            rows: list[Any] = await self._statements[statement].fetch(*arguments)
        except Exception as error:
            if self._connection is None:
                self._slow = True
                return Outage(f"it did not answer within {limit:g} s", in_doubt=True)
            if statement not in self._statements:  # a transaction may still be open
                return self._give_up(self._address.describe(error))
            return self._classify(error)
        finally:
            timer.cancel()
        self._slow = loop.time() - began > ANSWER_S / 2
        if self._unreplicated:
            return Outage("no synchronous replica has confirmed a commit", in_doubt=True)
        if statement == sql.IDENTIFY:
            self._identity = self._identity or rows[0]["state"]
        return rows

    def close(self) -> None:
        """Drop the connection without waiting for the server."""
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.terminate()

    async def _prepare(self, connection: Any) -> None:
        connection.add_log_listener(self._notice)
        server = _Server(*await connection.fetchrow(sql.INSPECT))
        if not server.is_writable:  # the driver has asked at the login, which a pooler answers from memory
            raise _Unusable("it accepts no writes")
        self._is_pooled = server.pid != connection.get_server_pid()  # a pooler makes up the pid of its login message
        if not self._is_pooled:
            await self._configure(connection)
        if not server.has_tables:
            await self._create_tables(connection)
        await self._check_tables(connection)
        if not self._seen_tables:
            self._review_setup(server)
        self._seen_tables = True

    async def _configure(self, connection: Any) -> None:
        # The name is not in the login, because PgBouncer would leave it to the next program that has none.
        await connection.execute(f"{sql.SETTINGS}; SET application_name = '{self._name}'")
        # The server may not know that we gave a session up. That session would keep its locks and its slot.
        with contextlib.suppress(self._driver.InsufficientPrivilegeError):
            await connection.execute(sql.END_EARLIER_SESSIONS, self._name)

    async def _create_tables(self, connection: Any) -> None:
        if self._seen_tables:  # new tables would say of every key that it has no state
            raise _Unusable("its tables have disappeared. Restore them, or restart the node to begin with none")
        asyncpg = self._driver
        lost_race = (asyncpg.UniqueViolationError, asyncpg.DuplicateTableError, asyncpg.DuplicateObjectError)
        try:
            with contextlib.suppress(*lost_race):
                await connection.execute(sql.CREATE)
        except (asyncpg.InsufficientPrivilegeError, asyncpg.InvalidSchemaNameError):
            grant = await connection.fetchval(sql.GET_GRANT)
            raise _Unusable(
                "it has no tables of barrel_p2p, and this role may not create them in its search_path. Let the "
                f"owner of the database run: {grant}"
            ) from None

    async def _check_tables(self, connection: Any) -> None:
        version = await connection.fetchval(sql.GET_VERSION)
        if version != sql.VERSION:
            raise _Unusable(
                f"its table barrel_entities has version {version}, and this release of barrel_p2p knows only "
                f"version {sql.VERSION}. Upgrade this node"
            )
        if self._identity is not None and await connection.fetchval(sql.GET_IDENTITY) != self._identity:
            raise _Unusable("it is another database than before, or it was emptied. Bring the earlier database back")

    def _review_setup(self, server: _Server) -> None:
        if not server.flushes:
            log.warning("%s runs with fsync=off. A power failure can lose saved states.", self._address)
        if server.has_tables and not (self._address.psql_reads_alike and server.has_tables_in_first_schema):
            self._address.is_foreign = server.has_comment
            log.warning(
                "%s: the store uses existing tables, but psql would make them elsewhere. %s.", self._address, ONE_PLACE
            )

    async def _parse(self, connection: Any, statement: str) -> Any:
        if not self._is_pooled:
            return await connection.prepare(statement, name=f"barrel_p2p_{len(self._statements)}")
        # The driver turns jit off for the session while it looks up types. The rollback confines that.
        await connection.execute("BEGIN")
        # Without its cache, the driver sends the text of an unnamed statement with each request, in one round trip.
        prepared = await connection.prepare(statement, name="")
        await connection.execute("ROLLBACK")
        return prepared

    def _notice(self, _connection: object, message: Any) -> None:
        # If somebody cancels the wait for a synchronous replica, the commit succeeds with only this warning.
        if message.server_source_function == "SyncRepWaitForLSN":
            self._unreplicated = True

    def _classify(self, error: Exception) -> Outage | Refusal:
        text = self._address.describe(error)
        code = sqlstate(error)
        if code and not self._connection.is_closed():
            if code.startswith(_BUSY):
                return Refusal(text, is_retryable=True)
            if not code.startswith(_GENERAL):
                return Refusal(text, is_retryable=False)
        # An ERROR rolls the transaction back. A FATAL error or a broken connection may come after the commit.
        return self._give_up(text, in_doubt=getattr(error, "severity_en", None) != "ERROR")

    def _give_up(self, text: str, *, in_doubt: bool = False) -> Outage:
        self.close()
        return Outage(text, in_doubt)


def sqlstate(error: Exception) -> str:
    return getattr(error, "sqlstate", None) or ""
