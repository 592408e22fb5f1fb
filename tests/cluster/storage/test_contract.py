"""What every store promises. To check another store, add a way to open it to ``OPENERS``."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator

import pytest

from barrel_p2p.errors import StaleEpoch
from barrel_p2p.storage import PostgresStore, Store
from harness.async_tests import async_fixture
from harness.cluster import new_cluster
from harness.internals import service_behind
from harness.storage.postgres import Postgres
from harness.waiting import until

pytestmark = pytest.mark.slow

KINDS = {"car": b"tann", "cart": b"ann", "Cart": b"ann", "küche": b"ann"}

NewStore = Callable[[], Awaitable[Store]]  # each call returns another node's object for the same store


@pytest.fixture(scope="module")
def postgres() -> Iterator[Postgres]:
    with Postgres() as server:
        yield server


@contextlib.asynccontextmanager
async def in_postgres(request: pytest.FixtureRequest) -> AsyncIterator[NewStore]:
    url = request.getfixturevalue("postgres").new_schema()
    async with contextlib.AsyncExitStack() as stack:

        async def new_store() -> Store:
            store = PostgresStore(url)
            stack.push_async_callback(store.close)
            return store

        yield new_store


class AllKinds:
    """The embedded store has a ``Store`` for each kind. This passes each request to the right one."""

    def __init__(self, embedded):
        self._kinds = embedded.kinds

    def __getattr__(self, name):
        return lambda first, *rest: getattr(self._kinds[getattr(first, "kind", first)].registers, name)(first, *rest)


@contextlib.asynccontextmanager
async def on_three_hosts(request: pytest.FixtureRequest) -> AsyncIterator[NewStore]:
    async with new_cluster(request.getfixturevalue("tmp_path")) as cluster:
        nodes = await cluster.neighbours("alice", "bob", "carol")
        stores = [service_behind(node.entities)._stores.embedded for node in nodes]
        kinds = [store.open(kind) for store in stores for kind in (KINDS if "kinds" in request.node.name else ["cart"])]
        for kind in kinds:
            kind.set_hosts([node.name for node in nodes], is_complete=True)
        machines = [kind.machine for kind in kinds]
        await until(lambda: all(machine.is_voter() and not machine.roster.next for machine in machines), 60)
        turns = itertools.cycle(stores)

        async def new_store() -> Store:
            return AllKinds(next(turns))

        yield new_store


OPENERS = {"postgres": in_postgres, "embedded": on_three_hosts}


@pytest.fixture(params=[pytest.param("postgres", marks=pytest.mark.slow), "embedded"])
def opener(request: pytest.FixtureRequest) -> contextlib.AbstractAsyncContextManager[NewStore]:
    return OPENERS[request.param](request)


@async_fixture
async def new_store(opener: contextlib.AbstractAsyncContextManager[NewStore]) -> AsyncIterator[NewStore]:
    async with opener as function:
        yield function


async def put(store: Store, key: bytes, state: bytes, kind: str = "cart") -> None:
    claim, _ = await store.take(kind, key)
    await store.write(claim, state)


async def listed(store: Store, kind: str = "cart") -> list[bytes]:
    return [key async for key in store.keys(kind)]


async def test_a_new_key_has_no_state(new_store: NewStore) -> None:
    store = await new_store()
    assert await store.read("cart", b"ann") is None
    claim, state = await store.take("cart", b"ann")
    assert (claim.kind, claim.key, state) == ("cart", b"ann", None)
    assert await store.holds(claim)
    assert await store.read("cart", b"ann") is None
    assert await listed(store) == []


async def test_another_node_reads_without_ending_the_claim(new_store: NewStore) -> None:
    one, other = await new_store(), await new_store()
    claim, _ = await one.take("cart", b"ann")
    for state in (b"tea", b"tea, milk"):
        await one.write(claim, state)
        assert await other.read("cart", b"ann") == state
        assert await one.holds(claim)


@pytest.mark.parametrize("same_node", [False, True])
async def test_a_take_gets_the_state_and_ends_the_earlier_claim(new_store: NewStore, same_node: bool) -> None:
    one = await new_store()
    other = one if same_node else await new_store()
    old, _ = await one.take("cart", b"ann")
    await one.write(old, b"tea")
    new, state = await other.take("cart", b"ann")
    assert state == b"tea" and new.epoch > old.epoch
    assert not await one.holds(old)
    with pytest.raises(StaleEpoch):
        await one.write(old, b"too late")
    with pytest.raises(StaleEpoch):
        await one.delete(old)
    assert await other.holds(new)
    assert await other.read("cart", b"ann") == b"tea"


async def test_a_delete_keeps_the_claim_and_revives_no_earlier_claim(new_store: NewStore) -> None:
    one, other = await new_store(), await new_store()
    old, _ = await one.take("cart", b"ann")
    claim, _ = await other.take("cart", b"ann")
    await other.write(claim, b"tea")
    await other.delete(claim)
    assert await one.read("cart", b"ann") is None
    assert await listed(one) == []
    await other.write(claim, b"milk")
    assert await one.read("cart", b"ann") == b"milk"
    await other.delete(claim)
    new, state = await other.take("cart", b"ann")
    assert state is None and new.epoch > claim.epoch
    with pytest.raises(StaleEpoch):
        await one.write(old, b"too late")


async def test_kinds_are_apart(new_store: NewStore) -> None:
    store = await new_store()
    names = KINDS.items()
    await asyncio.gather(*(put(store, key, kind.encode(), kind) for kind, key in names))
    for kind, key in names:
        assert await store.read(kind, key) == kind.encode()
        assert await listed(store, kind) == [key]


async def test_the_smallest_and_the_largest_keys_and_states(new_store: NewStore) -> None:
    one, other, rng = await new_store(), await new_store(), random.Random(1)
    long = rng.randbytes(4199)  # random bytes can't be compressed
    states = {b"\xff": b"\0", b"\0": b"\xff", long + b"a": rng.randbytes(1 << 20), long + b"b": b"b"}
    await asyncio.gather(*(put(one, key, state) for key, state in states.items()))
    for key, state in states.items():
        assert (await other.take("cart", key))[1] == state


async def test_keys_are_listed_once_and_in_order(new_store: NewStore) -> None:
    store, rng = await new_store(), random.Random(2)
    long = rng.randbytes(2000)
    keys = {b"\0", b"a", b"a\0", b"\xff", *(long[:length] for length in (511, 512, 513, 1024))}
    keys |= {start + rng.randbytes(3) for start in (b"", long) for _ in range(520)}
    await asyncio.gather(*(put(store, key, b"tea") for key in keys))
    assert await listed(await new_store()) == sorted(keys)


async def test_writes_take_effect_in_the_order_in_which_they_begin(new_store: NewStore) -> None:
    store = await new_store()
    claim, _ = await store.take("cart", b"ann")
    await asyncio.gather(store.delete(claim), *(store.write(claim, b"%d" % number) for number in range(20)))
    assert await store.read("cart", b"ann") == b"19"
    await asyncio.gather(store.write(claim, b"tea"), store.delete(claim))
    assert await store.read("cart", b"ann") is None


async def test_a_cancelled_write_harms_neither_a_later_write_nor_another_key(new_store: NewStore) -> None:
    store = await new_store()
    (ann, _), (bob, _) = await store.take("cart", b"ann"), await store.take("cart", b"bob")
    for steps in range(8):
        cancelled = asyncio.create_task(store.write(ann, b"cancelled"))
        beside = asyncio.create_task(store.write(bob, b"%d" % steps))
        for _ in range(steps):
            await asyncio.sleep(0)
        cancelled.cancel()
        await store.write(ann, b"%d" % steps)
        await beside
        assert await store.read("cart", b"ann") == await store.read("cart", b"bob") == b"%d" % steps


async def test_of_concurrent_takes_one_holds(new_store: NewStore) -> None:
    stores = [await new_store() for _ in range(3)] * 2
    claims = [claim for claim, _ in await asyncio.gather(*(store.take("cart", b"ann") for store in stores))]
    epochs = [claim.epoch for claim in claims]
    assert len(set(epochs)) == len(epochs)
    for store, claim in zip(stores, claims, strict=True):
        assert await store.holds(claim) == (claim.epoch == max(epochs))


async def test_nodes_that_fight_over_keys_lose_no_acknowledged_append(new_store: NewStore) -> None:
    stores = [await new_store() for _ in range(3)]
    acknowledged: dict[bytes, list[bytes]] = {b"%d" % number: [] for number in range(8)}

    async def append(node: int, key: bytes) -> None:
        for attempt in range(6):
            claim, state = await stores[node].take("cart", key)
            with contextlib.suppress(StaleEpoch):
                for step in range(2):
                    item = b"%d.%d.%d" % (node, attempt, step)
                    state = (state or b"") + b" " + item
                    await stores[node].write(claim, state)
                    acknowledged[key].append(item)

    await asyncio.gather(*(append(node, key) for node in range(3) for key in acknowledged))
    for key, items in acknowledged.items():
        stored = (await stores[0].read("cart", key) or b"").split()
        assert items and set(items) <= set(stored) and len(set(stored)) == len(stored)
