"""The store in PostgreSQL, beyond the contract: its table, its batches, and a database that fails."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import socket
import subprocess
import sys
import threading
import traceback
from collections.abc import AsyncIterator, Callable, Iterator

import asyncpg
import pytest

from barrel_p2p.errors import ConfigError, StaleEpoch, StateUnavailable
from barrel_p2p.storage import Claim, PostgresStore
from barrel_p2p.storage.postgres import batches, session
from barrel_p2p.storage.postgres import store as store_module
from barrel_p2p.support.backoff import Backoff
from harness.async_tests import async_fixture
from harness.net.discovery import resolving
from harness.net.wire import Wire, skip_without_namespaces
from harness.storage.postgres import PASSWORD, USER, Postgres, programs
from harness.storage.relay import Link, Relay
from harness.waiting import until

pytestmark = pytest.mark.slow

NewStore = Callable[..., PostgresStore]
USUAL = "connect_timeout=30&keepalives=1&keepalives_idle=30&channel_binding=prefer&gssencmode=disable"


@pytest.fixture(scope="module")
def server() -> Iterator[Postgres]:
    """A server with defaults that would harm a store which relied on them."""
    careless = {"synchronous_commit": "off", "wal_writer_delay": "10s", "default_transaction_isolation": "serializable"}
    with Postgres(settings=careless) as server:
        yield server


@pytest.fixture
def url(server: Postgres, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(store_module, "REQUEST_TIMEOUT_S", 60.0)  # for a busy machine
    monkeypatch.setattr(batches, "RETRY", Backoff(0.05, 0.2))
    server.start()
    return server.new_schema()


@async_fixture
async def new_store(url: str) -> AsyncIterator[NewStore]:
    stores: list[PostgresStore] = []

    def make(url: str = url) -> PostgresStore:
        stores.append(PostgresStore(url))
        return stores[-1]

    yield make
    for store in stores:
        await store.close()


@async_fixture
async def operator(url: str) -> AsyncIterator[asyncpg.Connection]:
    connection = await asyncpg.connect(url, server_settings={"default_transaction_isolation": "read committed"})
    yield connection
    connection.terminate()


@async_fixture
async def relay(server: Postgres) -> AsyncIterator[Relay]:
    async with Relay(server.port) as relay:
        yield relay


@async_fixture
async def relayed(server: Postgres, url: str, relay: Relay, new_store: NewStore) -> AsyncIterator[PostgresStore]:
    yield new_store(url.replace(f":{server.port}/", f":{relay.port}/"))


async def claims_of(store: PostgresStore, count: int) -> list[Claim]:
    return [claim for claim, _ in await asyncio.gather(*(store.take("cart", b"%d" % n) for n in range(count)))]


async def error_of(store: PostgresStore, cause: str, claim: Claim | None = None) -> StateUnavailable:
    """Wait until the store names a cause, and return the error of a request that then times out."""
    waiting = asyncio.create_task(store.take("cart", b"other"))
    await until(lambda: cause in store.obstacle("cart", b"other"))
    waiting.cancel()
    with pytest.MonkeyPatch.context() as patch, pytest.raises(StateUnavailable, match=cause) as caught:
        patch.setattr(store_module, "REQUEST_TIMEOUT_S", 0.01)
        await (store.write(claim, b"milk") if claim else store.read("cart", b"ann"))
    return caught.value


def everything_about(error: BaseException) -> str:
    """A traceback as an error tracker records it, with the variables of the library's frames."""
    assert error.__traceback__ is not None
    report = traceback.TracebackException(type(error), error, error.__traceback__, capture_locals=True)
    report.stack[:] = [frame for frame in report.stack if frame.filename != __file__]
    return "".join(report.format()) + repr(error) + repr(error.__context__)


# --- the URL and the driver


@pytest.mark.parametrize(
    "bad",
    [
        "mysql://shop:sesame@127.0.0.1/shop",
        "host=127.0.0.1 password=sesame",
        b"postgresql://shop:sesame@127.0.0.1/shop",
        "postgresql://shop:sesame/shop",
        "postgresql://shop:sesame@127.0.0.1:65536/shop",
        "postgresql://shop:sesame@127.0.0.1,/shop",
        "postgresql://shop:open@sesame@127.0.0.1/shop",
        "postgresql://shop:1/sesame@127.0.0.1/shop",
        "postgresql://shop:1?sesame=@127.0.0.1/shop",
        "postgresql://shop:1#sesame@127.0.0.1/shop",
        "postgresql://shop:[sesame@127.0.0.1/shop",
        "postgresql://127.0.0.1/shop?password=open&sesame",
    ],
)
def test_a_bad_url_is_refused_and_not_quoted(bad: str) -> None:
    with pytest.raises(ConfigError, match="the URL of the PostgreSQL store") as caught:
        PostgresStore(bad)
    assert "sesame" not in everything_about(caught.value)


@pytest.mark.parametrize(
    "good",
    [
        "postgres://shop:open%40sesame@[::1]:5433/shop",
        "postgresql://shop:sesame@db1,db2:5433/shop?sslmode=require",
        "postgresql:///shop?host=/run/postgresql&password=sesame",
    ],
)
def test_a_new_store_needs_no_database_and_hides_its_password(good: str) -> None:
    store = PostgresStore(good)
    assert "sesame" not in repr(store) + repr(vars(store)) + store.obstacle("cart", b"ann")


@pytest.mark.parametrize(
    "parameter",
    [
        *("channel_binding=sesame", "gssencmode=require", "require_auth=sesame", "sslcertmode=require", "sslsni=0"),
        *("connect_timeout=sesame", "hostaddr=127.0.0.1", "replication=database", "scram_client_key=sesame"),
    ],
)
def test_a_parameter_that_cannot_be_honoured_is_refused_by_name(parameter: str) -> None:
    with pytest.raises(ConfigError, match=parameter.partition("=")[0]) as caught:
        PostgresStore(f"postgresql://shop:sesame@127.0.0.1/shop?{parameter}")
    assert "sesame" not in everything_about(caught.value)


async def test_the_parameters_of_psql_and_settings_of_the_server_work(
    server: Postgres, url: str, new_store: NewStore
) -> None:
    await new_store().write((await new_store().take("cart", b"ann"))[0], b"tea")
    schema = url.rpartition("=")[2]
    for same in (
        f"{url}&{USUAL}&tcp_user_timeout=9000&client_encoding=auto&sslsni=1&statement_timeout=9s",
        f"{server.url('postgres')}?options=-c%20search_path%3D{schema}&application_name=shop",
        f"postgresql://shop:{PASSWORD}@/postgres?hostaddr=127.0.0.1&port={server.port}&search_path={schema}",
    ):
        assert await new_store(same).read("cart", b"ann") == b"tea"


@pytest.mark.parametrize(
    "demand",
    ["ssl=true", "requiressl=1", "channel_binding=require", "sslrootcert=system"],
)
async def test_a_demand_for_tls_is_kept(url: str, new_store: NewStore, demand: str) -> None:
    await error_of(new_store(f"{url}&{demand}"), "rejected SSL upgrade")


@pytest.mark.parametrize(
    "form",
    [
        "shop:{password}@{server}/?dbname={database}",
        "shop:{password}@{server}/",
        "shop:{password}@{server}/template1?dbname={database}",
        "nobody:wrong@{server}/{database}?user=shop&password={password}",
        "shop:{password}@{server}/{database}?port={port}",
    ],
)
async def test_new_tables_are_where_psql_finds_them(server, new_store, relay, monkeypatch, form) -> None:
    database = server.new_database().rpartition("/")[2]
    if "{database}" not in form:
        monkeypatch.setenv("PGDATABASE", database)
    first = f"127.0.0.1:{relay.port if '{port}' in form else server.port}"
    url = "postgresql://" + form.format(password=PASSWORD, server=first, database=database, port=server.port)
    assert not (await new_store(url).identify("cart")).is_foreign
    query = [programs() / "psql", "-XAt", url, "-c", "SELECT current_database(), version FROM barrel_entities_version"]
    assert await asyncio.to_thread(subprocess.check_output, query, text=True) == f"{database}|1\n"


async def test_a_server_that_may_have_the_tables_is_not_passed_over(server, url, new_store) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        away = url.replace(f":{server.port}/", f":{closed.getsockname()[1]}/")
        await error_of(new_store(f"{away}&port={server.port}"), "name one place")


def test_only_a_store_needs_the_driver() -> None:
    code = "import sys; sys.modules['asyncpg'] = None; import barrel_p2p.storage as s; s.PostgresStore('postgres://')"
    last = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True).stderr.splitlines()[-1]
    assert "ConfigError" in last and last.endswith("pip install asyncpg")


async def test_a_wrong_password_is_reported_and_not_shown(
    url: str, new_store: NewStore, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    error = await error_of(new_store(url.replace(PASSWORD, "sesame")), "password authentication failed")
    assert caplog.text.count("password authentication failed") == 1
    assert "sesame" not in everything_about(error) + caplog.text


# --- the table


async def test_many_nodes_make_the_table_at_once(new_store: NewStore, operator: asyncpg.Connection) -> None:
    taken = await asyncio.gather(*(new_store().take("cart", b"ann") for _ in range(8)))
    assert len({claim.epoch for claim, _ in taken}) == 8
    assert await operator.fetchval("SELECT array_agg(version) FROM barrel_entities_version") == [1]


async def test_a_later_version_is_refused(new_store: NewStore, operator: asyncpg.Connection) -> None:
    await new_store().take("cart", b"ann")
    await operator.execute("UPDATE barrel_entities_version SET version = 2")
    await error_of(new_store(), "has version 2")
    assert await operator.fetchval("SELECT count(*) FROM barrel_entities") == 1


async def test_lost_tables_are_not_an_empty_store(new_store: NewStore, operator: asyncpg.Connection) -> None:
    store = new_store()
    await store.take("cart", b"ann")
    await operator.execute("DROP TABLE barrel_entities, barrel_entities_version")
    await error_of(store, "tables have disappeared")


async def test_all_nodes_get_one_identity_and_another_database_gets_another(
    server: Postgres, new_store: NewStore
) -> None:
    (identity,) = set(await asyncio.gather(*(new_store().identify("cart") for _ in range(4))))
    store = new_store()
    await store.take("cart", b"ann")
    cart, order = await asyncio.gather(store.identify("cart"), store.identify("order"))
    assert identity.is_unused and order == identity and cart.id == identity.id and not cart.is_unused
    assert (await new_store(server.new_schema()).identify("cart")).id != identity.id


async def test_a_new_connection_must_reach_the_same_database(
    relay: Relay, relayed: PostgresStore, operator: asyncpg.Connection
) -> None:
    await relayed.identify("cart")
    await operator.execute("TRUNCATE barrel_entities")
    relay.links[-1].client.close()
    await error_of(relayed, "another database than before")


async def test_a_role_that_may_not_create_tables_is_told_what_to_run(server: Postgres, new_store: NewStore) -> None:
    server.sql(f"CREATE ROLE guest LOGIN PASSWORD '{PASSWORD}'; REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    store = new_store(server.url("postgres").replace("//shop:", "//guest:"))
    error = await error_of(store, "run: GRANT")
    server.sql(str(error).partition("run: ")[2].partition(".")[0])
    assert (await store.identify("cart")).is_unused


async def test_the_documented_rights_suffice(server: Postgres, url: str, new_store: NewStore) -> None:
    await new_store().take("cart", b"ann")
    schema = url.rpartition("=")[2]
    server.sql(
        f"CREATE ROLE clerk LOGIN PASSWORD '{PASSWORD}'; GRANT USAGE ON SCHEMA {schema} TO clerk;"
        f"GRANT SELECT, INSERT, UPDATE ON {schema}.barrel_entities TO clerk;"
        f"GRANT SELECT ON {schema}.barrel_entities_version TO clerk"
    )
    store = new_store(url.replace("//shop:", "//clerk:"))
    await store.identify("cart")
    claim, _ = await store.take("cart", b"ann")
    await store.write(claim, b"tea")
    assert [key async for key in store.keys("cart")] == [b"ann"]
    await store.delete(claim)


async def test_a_claim_ends_with_its_row_even_if_its_epoch_returns(
    new_store: NewStore, operator: asyncpg.Connection
) -> None:
    store = new_store()
    old, _ = await store.take("cart", b"ann")
    await store.write(old, b"milk")
    await operator.execute("DELETE FROM barrel_entities")  # as if an older backup was restored
    with pytest.raises(StaleEpoch):
        await store.write(old, b"tea")
    new, _ = await store.take("cart", b"ann")
    assert new.epoch == old.epoch and not await store.holds(old)
    with pytest.raises(StaleEpoch):
        await store.write(old, b"tea")


# --- batches


async def test_concurrent_takes_and_saves_share_a_commit(new_store: NewStore, operator: asyncpg.Connection) -> None:
    store = new_store()
    claims = await claims_of(store, 50)
    await asyncio.gather(store.take("cart", b"new"), *(store.write(claim, b"tea") for claim in claims))
    counts = await operator.fetchrow("SELECT count(state), count(DISTINCT xmin::text) FROM barrel_entities")
    assert tuple(counts) == (50, 1)


async def test_a_batch_locks_its_rows_in_one_order_whatever_the_order_of_requests(
    new_store: NewStore, operator: asyncpg.Connection
) -> None:
    store, keys = new_store(), [b"%d" % number for number in range(50)]
    random.Random(1).shuffle(keys)
    await asyncio.gather(*(store.take("cart", key) for key in keys))
    assert await operator.fetchval("SELECT array_agg(key ORDER BY ctid) FROM barrel_entities") == sorted(keys)


async def test_bad_requests_fail_alone(new_store: NewStore, operator: asyncpg.Connection) -> None:
    store = new_store()
    refused, mistyped, stale, *good = await claims_of(store, 12)
    await store.take("cart", stale.key)
    await operator.execute("ALTER TABLE barrel_entities ADD CHECK (state <> 'poison')")
    results = await asyncio.gather(
        store.write(refused, b"poison"),
        store.write(mistyped, "text"),
        store.take("nul\0", b"ann"),
        store.take("surrogate\ud800", b"ann"),
        store.write(stale, b"tea"),
        store.take("cart", "text"),
        *(store.write(claim, b"tea") for claim in good),
        return_exceptions=True,
    )
    assert [type(result) for result in results[:6]] == [*[StateUnavailable] * 4, StaleEpoch, TypeError]
    assert "check constraint" in str(results[0]) and "Nothing was stored" in str(results[0])
    assert results[6:] == [None] * len(good)
    assert await operator.fetchval("SELECT count(state) FROM barrel_entities") == len(good)


async def test_a_locked_row_holds_up_only_its_key(new_store: NewStore, operator: asyncpg.Connection) -> None:
    store = new_store()
    locked, *free = await claims_of(store, 3)
    async with operator.transaction():
        await operator.execute("SELECT FROM barrel_entities WHERE key = $1 FOR UPDATE", locked.key)
        waiting = asyncio.create_task(store.write(locked, b"tea"))
        await asyncio.gather(*(store.write(claim, b"tea") for claim in free))
        await until(lambda: "has locked this state" in store.obstacle("cart", locked.key))
        assert not waiting.done()
    await store.write(locked, b"milk")
    await waiting
    assert await store.read("cart", locked.key) == b"milk"


async def round_trips_of_saves(relay: Relay, store: PostgresStore) -> int:
    (claim,) = await claims_of(store, 1)
    before = relay.links[-1].round_trips
    for _ in range(10):
        await store.write(claim, b"tea")
    return relay.links[-1].round_trips - before


async def test_a_save_takes_one_round_trip(relay: Relay, relayed: PostgresStore) -> None:
    assert await round_trips_of_saves(relay, relayed) == 10


# --- PgBouncer in transaction mode


@pytest.fixture(scope="module")
def pooler(server: Postgres) -> Iterator[int]:
    with server.pooler(sessions=2) as port:
        yield port


@pytest.fixture
def pooled(server: Postgres, pooler: int, url: str) -> str:
    return server.new_database().replace(f":{server.port}/", f":{pooler}/")


async def sessions_of(pooled: str) -> dict[int, set[tuple[str, str, str]]]:
    """What another program finds in both sessions of the pool."""
    query = "SELECT name, setting, source FROM pg_settings UNION SELECT name, statement, '' FROM pg_prepared_statements"
    connections = [await asyncpg.connect(pooled, statement_cache_size=0) for _ in range(2)]
    for connection in connections:
        await connection.execute("BEGIN")
    found = {
        await connection.fetchval("SELECT pg_backend_pid()"): set(map(tuple, await connection.fetch(query)))
        for connection in connections
    }
    for connection in connections:
        await connection.execute("COMMIT")
        await connection.close()
    return found


async def test_stores_share_a_pool_and_leave_its_sessions_as_they_were(pooled: str, new_store: NewStore) -> None:
    async def work(store: PostgresStore, kind: str) -> None:
        await store.identify(kind)
        claim, _ = await store.take(kind, b"ann")
        for state in (b"tea", b"milk", b"rice"):
            await store.write(claim, state)
            assert await store.read(kind, b"ann") == state
        assert [key async for key in store.keys(kind)] == [b"ann"]

    before = await sessions_of(pooled)
    await asyncio.gather(*(work(new_store(f"{pooled}?{USUAL}"), f"kind{number}") for number in range(4)))
    assert await sessions_of(pooled) == before


async def test_a_save_through_a_pooler_takes_one_round_trip(pooler: int, pooled: str, new_store: NewStore) -> None:
    async with Relay(pooler) as relay:
        assert await round_trips_of_saves(relay, new_store(pooled.replace(f":{pooler}/", f":{relay.port}/"))) == 10


async def test_a_locked_row_holds_up_only_its_key_behind_a_pooler(pooled: str, new_store: NewStore) -> None:
    store = new_store(pooled)
    locked, free = await claims_of(store, 2)
    other = await asyncpg.connect(pooled, statement_cache_size=0)
    async with other.transaction():
        await other.execute("SELECT FROM barrel_entities WHERE key = $1 FOR UPDATE", locked.key)
        waiting = asyncio.create_task(store.write(locked, b"tea"))
        await store.write(free, b"tea")
        await until(lambda: "has locked this state" in store.obstacle("cart", locked.key))
    await waiting
    await other.close()


# --- a database that fails


async def test_acknowledged_saves_survive_a_kill(server: Postgres, new_store: NewStore) -> None:
    store = new_store()
    (claim,) = await claims_of(store, 1)
    await store.write(claim, b"tea")
    server.kill()
    reading = asyncio.create_task(store.read("cart", claim.key))
    await asyncio.to_thread(server.start)
    assert await reading == b"tea"
    assert await store.holds(claim)


async def test_new_tables_survive_a_kill(server: Postgres, new_store: NewStore) -> None:
    store = new_store()
    assert await store.read("cart", b"ann") is None
    server.kill()
    await asyncio.to_thread(server.start)
    assert await store.read("cart", b"ann") is None


async def test_a_save_waits_for_a_restart_or_says_that_it_stored_nothing(server: Postgres, new_store: NewStore) -> None:
    store = new_store()
    patient, hasty = await claims_of(store, 2)
    await asyncio.to_thread(server.stop)
    saving = asyncio.create_task(store.write(patient, b"tea"))
    error = await error_of(store, f"127.0.0.1:{server.port}/postgres can't be used", hasty)
    assert "Nothing was stored" in str(error)
    await asyncio.to_thread(server.start)
    await saving
    assert [await store.read("cart", claim.key) for claim in (patient, hasty)] == [b"tea", None]
    assert "can't be used" not in store.obstacle("cart", b"ann")


async def lose_answer(relay: Relay, store: PostgresStore, claim: Claim) -> asyncio.Task[None]:
    """Begin a write that is committed. Its connection breaks before the answer, and no new one can be made."""
    link = relay.links[-1]
    link.loses_answers = relay.refuses = True
    saving = asyncio.create_task(store.write(claim, b"tea"))
    await until(lambda: link.lost.endswith(b"Z\0\0\0\5I"))  # ReadyForQuery
    link.client.close()
    return saving


async def test_a_retry_settles_a_lost_answer(relay: Relay, relayed: PostgresStore) -> None:
    (claim,) = await claims_of(relayed, 1)
    saving = await lose_answer(relay, relayed, claim)
    relay.refuses = False
    await saving
    assert await relayed.read("cart", claim.key) == b"tea"


async def test_the_fate_is_unknown_if_the_key_was_taken_before_the_retry(
    relay: Relay, relayed: PostgresStore, new_store: NewStore
) -> None:
    (claim,) = await claims_of(relayed, 1)
    saving = await lose_answer(relay, relayed, claim)
    assert (await new_store().take("cart", claim.key))[1] == b"tea"
    relay.refuses = False
    with pytest.raises(StateUnavailable, match="unknown whether the new state was stored"):
        await saving
    with pytest.raises(StaleEpoch):
        await relayed.write(claim, b"milk")


async def test_the_fate_is_unknown_if_the_database_stays_away(
    relay: Relay, relayed: PostgresStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    (claim,) = await claims_of(relayed, 1)
    monkeypatch.setattr(store_module, "REQUEST_TIMEOUT_S", 1.0)
    relay.links[-1].loses_answers = relay.refuses = True
    with pytest.raises(StateUnavailable, match="unknown whether the new state was stored"):
        await relayed.write(claim, b"tea")


async def deliver_late(link: Link) -> None:
    link.loses_answers = True
    link.server.write(link.held)
    await until(lambda: link.lost.endswith(b"Z\0\0\0\5I"))
    assert b"INSERT 0 1" in link.lost


@pytest.mark.parametrize("delayed", ["write", "take"])
async def test_a_request_on_a_silent_connection_is_repeated_and_changes_nothing_when_it_arrives(
    relay: Relay, relayed: PostgresStore, monkeypatch: pytest.MonkeyPatch, delayed: str
) -> None:
    (claim,) = await claims_of(relayed, 1)
    monkeypatch.setattr(session.sql, "END_EARLIER_SESSIONS", "SELECT $1::text")  # as without the right to end them
    link = relay.links[-1]
    link.holds_requests = True
    with monkeypatch.context() as patch:
        patch.setattr(session, "ANSWER_S", 0.2)
        if delayed == "write":
            await relayed.write(claim, b"early")
        else:
            claim, _ = await relayed.take("cart", claim.key)
    await relayed.write(claim, b"later")
    await deliver_late(link)
    assert await relayed.read("cart", claim.key) == b"later"
    assert await relayed.holds(claim)


async def test_a_session_that_was_given_up_is_ended(relay: Relay, relayed: PostgresStore) -> None:
    (claim,) = await claims_of(relayed, 1)
    link = relay.links[-1]
    link.holds_requests = link.loses_answers = True
    link.client.close()
    await relayed.write(claim, b"tea")
    await until(lambda: b"57P01" in link.lost)  # admin_shutdown


async def test_a_silent_host_does_not_hide_the_next_host(
    url: str, new_store: NewStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    accepted: list[asyncio.StreamWriter] = []
    silent = await asyncio.start_server(lambda _, writer: accepted.append(writer), "127.0.0.1", 0)
    with contextlib.closing(silent):
        store = new_store(url.replace("@", f"@127.0.0.1:{silent.sockets[0].getsockname()[1]},"))
        with monkeypatch.context() as patch:
            patch.setattr(session, "CONNECT_S", 0.2)
            taking = asyncio.create_task(store.take("cart", b"ann"))
            await until(lambda: "accepted no connection" in store.obstacle("cart", b"ann"))
        assert (await taking)[1] is None
    for writer in accepted:
        writer.close()


async def test_a_slow_lookup_does_not_use_up_the_time_of_the_login(url, new_store, monkeypatch, caplog) -> None:
    answers, resolve = threading.Event(), socket.getaddrinfo

    def getaddrinfo(host, *rest, **more):
        answers.wait(60)
        return resolve("127.0.0.1", *rest, **more)

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(session, "CONNECT_S", 3.0)
    store = new_store(url.replace("127.0.0.1", "db.test"))
    await error_of(store, "DNS has not resolved db.test")
    await asyncio.sleep(session.CONNECT_S)
    answers.set()
    assert (await store.take("cart", b"ann"))[1] is None
    assert "can't be used" not in caplog.text


async def test_a_failed_lookup_blames_dns(url, new_store, monkeypatch) -> None:
    resolving(monkeypatch, {})
    await error_of(new_store(url.replace("127.0.0.1", "db.test")), "DNS can't resolve db.test")


async def test_the_limit_of_the_login_does_not_cover_the_statements_after_it(
    new_store: NewStore, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def delayed(step):
        async def run(*arguments, **options):
            await asyncio.sleep(session.CONNECT_S / 2)
            return await step(*arguments, **options)

        return run

    monkeypatch.setattr(session, "CONNECT_S", 8.0)  # for a busy machine
    monkeypatch.setattr(asyncpg, "connect", delayed(asyncpg.connect))
    monkeypatch.setattr(session.Session, "_prepare", delayed(session.Session._prepare))
    assert (await new_store().take("cart", b"ann"))[1] is None
    assert "can't be used" not in caplog.text


@pytest.mark.parametrize("in_query", [False, True])
@pytest.mark.parametrize("code", [b"57P03", b"53300"])  # it is recovering; it has too many connections
async def test_a_host_that_refuses_does_not_hide_the_next_host(
    server: Postgres, url: str, new_store: NewStore, code: bytes, in_query: bool
) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1024)
        fields = b"SFATAL\0C" + code + b"\0Mnot now\0\0"
        writer.write(b"E" + (len(fields) + 4).to_bytes(4) + fields)
        writer.close()

    with contextlib.closing(await asyncio.start_server(refuse, "127.0.0.1", 0)) as first:
        port = first.sockets[0].getsockname()[1]
        both = url.replace("@", f"@127.0.0.1:{port},")
        if in_query:
            both = url.replace(f"127.0.0.1:{server.port}", "") + f"&host=127.0.0.1,127.0.0.1&port={port},{server.port}"
        assert (await new_store(f"{both}&sslmode=disable").take("cart", b"ann"))[1] is None


async def test_a_commit_that_no_synchronous_replica_has_is_not_acknowledged(
    server: Postgres, new_store: NewStore
) -> None:
    store = new_store()
    (claim,) = await claims_of(store, 1)
    server.sql("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
    try:
        await asyncio.to_thread(server.restart)
        saving = asyncio.create_task(store.write(claim, b"tea"))
        cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'"

        async def noticed() -> bool:
            await asyncio.to_thread(server.sql, cancel)
            return saving.done() or "no synchronous replica" in store.obstacle("cart", claim.key)

        await until(noticed)
        assert not saving.done()
    finally:
        server.sql("ALTER SYSTEM RESET synchronous_standby_names")
        server.sql("SELECT pg_reload_conf()")
    await saving


async def test_closing_ends_the_requests_that_wait(relay: Relay, relayed: PostgresStore) -> None:
    (claim,) = await claims_of(relayed, 1)
    link = relay.links[-1]
    link.holds_requests = True
    saving = asyncio.create_task(relayed.write(claim, b"tea"))
    await until(lambda: link.held)
    await relayed.close()
    with pytest.raises(StateUnavailable, match=r"is closed\. It is unknown"):
        await saving
    with pytest.raises(StateUnavailable, match="is closed"):
        await relayed.read("cart", claim.key)


def test_a_server_in_another_namespace_without_fsync_works_with_a_warning() -> None:
    skip_without_namespaces()
    code = (
        "import asyncio, sys; from barrel_p2p.storage import PostgresStore\n"
        "print(asyncio.run(PostgresStore(sys.argv[1]).take('cart', b'ann'))[0].epoch)"
    )
    with Wire() as wire:
        here, there = wire.left, wire.right
        with Postgres(there.address, inside=there.inside, settings={"fsync": "off"}) as server:
            command = [*here.inside, sys.executable, "-c", code, server.new_database()]
            done = subprocess.run(command, capture_output=True, text=True)
    assert done.stdout == "1\n" and "runs with fsync=off" in done.stderr


# --- deleted keys -----------------------------------------------------------------------------------------------------


async def rows_of(url, kind):
    connection = await asyncpg.connect(url)
    try:
        return sorted(row[0] for row in await connection.fetch("SELECT key FROM barrel_entities WHERE kind = $1", kind))
    finally:
        await connection.close()


async def test_collection_leaves_only_the_states_of_its_kind(new_store, url):
    store = new_store()
    keys = [b"%04d" % number + bytes(600 * (number % 2)) for number in range(1200)]
    claims = [claim for claim, _ in await asyncio.gather(*(store.take("cart", key) for key in keys))]
    await asyncio.gather(*(store.write(claim, b"tea") for claim in claims[::3]))
    await asyncio.gather(*(store.delete(claim) for claim in claims[::9]))
    await store.take("order", b"17")
    await store.collect("cart", keep=keys[1])
    assert await rows_of(url, "cart") == sorted({keys[1], *keys[::3]} - set(keys[::9]))
    assert await rows_of(url, "order") == [b"17"]


@pytest.mark.parametrize("has_deleted", [False, True])
async def test_a_claim_without_a_state_outlives_its_row(new_store, has_deleted):
    store = new_store()
    claim, _ = await store.take("cart", b"ann")
    if has_deleted:
        await store.write(claim, b"old")
        await store.delete(claim)
    await store.collect("cart", keep=b"")
    assert await store.holds(claim)
    await asyncio.gather(*(store.write(claim, b"%d" % number) for number in range(5)))
    assert await store.read("cart", b"ann") == b"4"


async def test_a_replaced_claim_brings_no_state_back(new_store):
    store = new_store()
    empty, _ = await store.take("cart", b"ann")
    old, _ = await store.take("cart", b"ann")
    await store.write(old, b"tea")
    await store.delete((await store.take("cart", b"ann"))[0])
    await store.collect("cart", keep=b"")
    assert not await store.holds(old)
    with pytest.raises(StaleEpoch):
        await store.write(old, b"tea and milk")
    new, state = await store.take("cart", b"ann")
    assert state is None and new.epoch == empty.epoch
    with pytest.raises(StaleEpoch):
        await store.write(empty, b"milk")
    await store.write(new, b"bread")
    assert await store.read("cart", b"ann") == b"bread"


async def test_a_role_that_may_not_delete_is_told_so_and_goes_on(new_store, server, url, caplog):
    store = new_store()
    claim, _ = await store.take("cart", b"ann")
    server.sql(f"REVOKE DELETE ON {url.rpartition('=')[2]}.barrel_entities FROM {USER}")
    await store.collect("cart", keep=b"")
    assert "grant its role DELETE" in caplog.text
    await store.write(claim, b"tea")
