"""Each public operation keeps the contract of ``node.md`` in tasks that are cancelled, or outlive their node.

``TEST_REAL=1`` runs all rows on real nodes too.
"""

import asyncio
import gc
import inspect
import os
import pkgutil
import re
import time
from contextlib import contextmanager

import pytest

from barrel_p2p import NoProc, StateUnavailable, receive, self_pid, send
from barrel_p2p.process.time_slice import SHARED_S
from barrel_p2p.testing.world import World
from guarantees.lifetime import situations
from guarantees.lifetime.bench import Bench, Cart
from guarantees.lifetime.operations import COVERED_BY, ENTITIES, OPERATIONS, WITHOUT_WAIT
from guarantees.promises import holds, promise
from harness.paths import ROOT
from harness.storage.postgres import Postgres
from harness.stories import story
from harness.waiting import until

pytestmark = pytest.mark.filterwarnings("error:coroutine .* was never awaited")

SIMULATED = [one for one in OPERATIONS if not one.is_real]
REAL = [one for one in OPERATIONS if one.is_real or "TEST_REAL" in os.environ]
WITH_POSTGRES = [
    one for one in ENTITIES if one.name in ("call, atomic", "Entities.states") or "TEST_REAL" in os.environ
]

#: A program defines these, or calls them only in a callback of an entity, which ends with its node.
CALLBACKS = r".*\.(handle_\w+|terminate|handoff)|(GenServer|Supervisor)\.(init|save|remind_after|cancel_reminder)"
#: These are no parts of a node. The stores have a contract of their own, and the others use only the public API.
NO_PARTS = ("barrel_p2p.storage", "barrel_p2p.contrib", "barrel_p2p.testing", "barrel_p2p.sync")


def rows(operations):
    return pytest.mark.parametrize("operation", operations, ids=lambda operation: operation.name)


@pytest.fixture(autouse=True)
def own_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture(autouse=True, scope="module")
def frozen_heap():
    """Each row collects garbage, and needn't examine the objects of earlier files."""
    gc.collect()
    gc.freeze()


@contextmanager
def cell(operation, situation):
    try:
        yield
    except Exception as error:
        error.add_note(f"operation: {operation.name}; situation: {situation}")
        raise


async def healthy_cluster(operation, bench):
    if "before_start" in operation.situations:
        with cell(operation, "before_start"):
            await situations.before_start(operation, bench)
    async with bench.running(operation.needs):
        for name, situation in situations.IN_SEQUENCE.items():
            if name in operation.situations:
                with cell(operation, name):
                    await situation(operation, bench)
        await check_complaints(bench)


async def partitioned_cluster(operation, bench):
    if "stalled" in operation.situations:
        async with bench.running(operation.needs):
            with cell(operation, "stalled"):
                await situations.stalled(operation, bench)
            await check_complaints(bench)


async def check_complaints(bench):
    gc.collect()  # asyncio logs an exception that nobody has retrieved only now
    await asyncio.sleep(0)
    holds(not bench.complaints(), "\n".join(bench.complaints()))


@pytest.mark.slow
@promise("node", "tasks", "turns", "waits-end", "no-effect", "ended-process", "cancellation", "awaits")
@pytest.mark.cpu_bound
@pytest.mark.large
@rows(SIMULATED)
def test_simulated_nodes(operation, caplog):
    World().play(lambda world: healthy_cluster(operation, Bench(world, caplog)))
    World().play(lambda world: partitioned_cluster(operation, Bench(world, caplog)))


@pytest.mark.slow
@pytest.mark.parametrize("scenario", [healthy_cluster, partitioned_cluster])
@rows(REAL)
async def test_real_nodes(operation, scenario, caplog):
    await scenario(operation, Bench(None, caplog))


@pytest.mark.slow
@promise("node", "awaits")
@story
async def test_operations_that_never_wait_give_way(world, caplog):
    bench = Bench(world, caplog)
    async with bench.running(()):
        for operation in WITHOUT_WAIT:
            with cell(operation, "in_a_loop"):
                await situations.in_a_loop(operation, bench)


@pytest.fixture(scope="module")
def postgres():
    with Postgres() as server:
        yield server


@pytest.mark.slow
@rows(WITH_POSTGRES)
async def test_real_nodes_with_postgres(operation, postgres, caplog):
    await healthy_cluster(operation, Bench(None, caplog, entity_store=postgres.new_schema()))


@pytest.mark.slow
async def test_a_wait_for_a_database_that_is_down_ends_with_the_node(cluster, caplog):
    with Postgres() as server:
        node = await cluster.node("alice", entity_store=server.new_schema())
        node.entities.register(Cart)
        await Cart.ref("ann", timeout=30).add()
        server.stop()
        reading = asyncio.create_task(node.entities.state(Cart, "ann"))
        await until(lambda: "can't be used" in caplog.text)
        await node.stop()
    with pytest.raises(StateUnavailable, match="is closed"):
        await reading


@promise("node", "block-goes-on")
async def test_the_block_of_a_stopped_node_still_receives(cluster):
    node = await cluster.node("alice")

    async def stop_and_tell(block):
        await node.stop()
        send(block, "stopped")

    stopping = asyncio.create_task(stop_and_tell(self_pid()))
    assert await receive() == "stopped"
    await stopping


@promise("node", "no-effect")
async def test_the_block_of_a_stopped_node_learns_that_nobody_sees_it(cluster, caplog):
    node = await cluster.node("alice")
    await node.stop()
    assert "has stopped" not in caplog.text
    for _ in range(2):
        node.groups.join("group")
    node.election.lead("leader", quorum=None)
    assert caplog.text.count(f"{node.name} has stopped") == 2
    with pytest.raises(NoProc, match="has stopped"):
        node.registry.register("service")


@pytest.mark.slow
async def test_operations_refuse_other_threads(caplog):
    bench = Bench(None, caplog)
    async with bench.running(("entities", "backup")):
        for operation in OPERATIONS:
            if "in_thread" in operation.situations:
                with cell(operation, "in_thread"):
                    await situations.in_thread(operation, bench)


def may_wait(function):
    function = inspect.unwrap(getattr(function, "__func__", function))
    if not inspect.isfunction(function):
        return False
    is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
    return is_async or re.match("Awaitable|Coroutine|Async|AbstractAsync", str(function.__annotations__.get("return")))


def public_coroutines():
    """The functions and methods of the API reference that can wait, as ``offload`` or ``Node.ping``."""
    pages = "".join(page.read_text() for page in ROOT.glob("docs/api/*.md"))
    for path in re.findall(r"^::: (\S+)", pages, re.MULTILINE):
        if path.startswith(NO_PARTS):
            continue
        value = pkgutil.resolve_name(path)
        title = path.rpartition(".")[2]
        if inspect.isclass(value):
            members = vars(value)
        elif inspect.ismodule(value):
            members = {name: one for name, one in vars(value).items() if inspect.getmodule(one) is value}
        else:
            members = {}
            if may_wait(value):
                yield title
        yield from (f"{title}.{name}" for name, one in members.items() if name[0] != "_" and may_wait(one))


def test_each_public_coroutine_has_a_row():
    public = {name for name in public_coroutines() if not re.fullmatch(CALLBACKS, name)}
    with_rows = {operation.name.partition(",")[0] for operation in OPERATIONS}
    covered = {name for names in COVERED_BY.values() for name in names}
    assert not public - with_rows - covered, "add rows to lifetime/operations.py"
    assert with_rows >= COVERED_BY.keys()
    assert public >= covered


@promise("node", "awaits")
async def test_an_await_gives_way_only_once_beside_a_task_that_uses_up_each_slice(cluster):
    async def hog():
        while True:
            await node.ping(node.name)
            time.sleep(SHARED_S)  # noqa: ASYNC251

    node = await cluster.node("alice")
    hogging = asyncio.create_task(hog())
    await asyncio.sleep(0)
    for _ in range(3):
        with pytest.raises(TimeoutError, match="no message"):
            await receive(timeout=0)
    hogging.cancel()
