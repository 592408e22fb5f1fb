"""A peer that sends much, or messages that take long to decode, gets its turn like all others."""

from __future__ import annotations

import asyncio
import gc
import threading
import weakref

import pytest

from barrel_p2p._native import has_gil
from barrel_p2p.net.inbox import Batch
from barrel_p2p.term.maps import TermMap
from barrel_p2p.term.types import ImproperList
from harness.net.quic_peers import CONTROL, Recorder, pair, sites
from harness.waiting import until

pytestmark = pytest.mark.free_threaded


@pytest.fixture(scope="module")
def many_lists() -> list[object]:
    """0.4 MB that take a while to decode."""
    return [[] for _ in range(400_000)]


@pytest.mark.slow
async def test_a_message_that_takes_long_to_decode_lets_the_message_of_another_peer_overtake_it(
    many_lists: list[object],
) -> None:
    async with sites() as (left, right):
        slow = (await left.dial(right)).start()
        slow_end = (await right.accepted.get()).start()
        quick = (await left.dial(right)).start()
        quick_end = (await right.accepted.get()).start()
        for _ in range(4):
            slow.connection.send(CONTROL, many_lists)
        slow.connection.send(CONTROL, "last")
        quick.connection.send(CONTROL, "quick")
        await until(lambda: quick_end.received)
        assert len(slow_end.received) < 5
        await slow_end.until_received(5)
        assert [message for _, message in slow_end.received] == [many_lists] * 4 + ["last"]


@pytest.mark.slow
async def test_a_peer_that_sends_many_messages_lets_others_overtake_it() -> None:
    async with sites() as (left, right):
        busy = (await left.dial(right)).start()
        busy_end = await right.accepted.get()
        quick = (await left.dial(right)).start()
        quick_end = (await right.accepted.get()).start()
        for number in range(100_000):
            busy.connection.send(CONTROL, number)
        assert await busy.connection.probe(5)
        busy_end.start()  # all at once
        quick.connection.send(CONTROL, "quick")
        await until(lambda: quick_end.received)
        assert len(busy_end.received) < 100_000
        await busy_end.until_received(100_000)
        assert [message for _, message in busy_end.received] == list(range(100_000))


@pytest.mark.slow
async def test_a_connection_has_a_lag_only_while_its_messages_wait() -> None:
    async with sites() as (left, right):
        busy = (await left.dial(right)).start()
        end = await right.accepted.get()
        for number in range(100_000):
            busy.connection.send(CONTROL, number)
        assert await busy.connection.probe(5)
        end.start()
        lags = []
        while len(end.received) < 100_000:
            lags.append(end.connection.inbox.lag_s())
            await asyncio.sleep(0)
        await until(lambda: end.connection.inbox.lag_s() == 0)
        assert max(lags) > 0


@pytest.mark.slow
def test_a_heavy_message_that_nobody_keeps_is_freed_by_the_thread_and_leaves_the_collector_on(
    many_lists: list[object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("barrel_p2p.net.inbox.HANDLED_S", 60)  # else the thread gives up during a pause of the machine
    freed: list[str] = []
    young: list[int] = []

    class Forgetful(Recorder):
        def messages(self, batch: Batch) -> None:
            for _, message in batch:
                self.received.append(len(message) if gc.isenabled() else "the collector is off")
                weakref.finalize(message[-1], lambda: freed.append(threading.current_thread().name))

    def collects(phase: str, info: dict[str, int]) -> None:
        if phase == "start":
            young.append(len(gc.get_objects(0)))

    async def scenario() -> None:
        async with sites() as (left, right):
            dialer = (await left.dial(right)).start()
            acceptor = Forgetful((await right.accepted.get()).connection).start()
            gc.collect()
            gc.callbacks.append(collects)
            for _ in range(3):
                dialer.connection.send(CONTROL, [*many_lists, {"a set"}])
            await until(lambda: len(freed) == 3)
            assert acceptor.received == [400_001] * 3

    # A finished message is young until it is freed. With the default threshold, the few objects that the event loop
    # makes meanwhile can start a collection by chance. This one is far away when 400,000 lists are built.
    thresholds = gc.get_threshold()
    gc.set_threshold(30_000)
    try:
        asyncio.run(scenario())
    finally:
        gc.set_threshold(*thresholds)
        gc.callbacks.remove(collects)
    assert set(freed) == {"barrel_p2p-io"}
    # Without the GIL there are no generations, so each collection sees all old objects, such as ``many_lists``.
    if has_gil():
        assert max(young, default=0) < 100_000


def containers_in(term: object) -> list[object]:
    parts = [*term.values()] if type(term) is dict else term if type(term) in (list, tuple) else None
    return [] if parts is None else [term, *(inner for part in parts for inner in containers_in(part))]


@pytest.mark.slow
@pytest.mark.parametrize("item", [[], [1, 2], ([],), {1: ([],)}, (1, ({},))], ids=repr)
def test_the_collector_sees_a_heavy_message_only_when_it_is_whole(item: object) -> None:
    """Survivors of collections start full collections. And what the collector never sees can leak in a cycle."""
    count, seen = 30_000, []
    last = [ImproperList((([],),), 1), TermMap([([1], ([],))])]

    def collects(phase: str, info: dict[str, int]) -> None:
        if phase == "start" and threading.current_thread() is not threading.main_thread():
            seen.append(len(gc.get_objects(0)))

    async def scenario() -> list:
        async with sites() as (left, right):
            dialer = (await left.dial(right)).start()
            acceptor = (await right.accepted.get()).start()
            gc.collect()
            dialer.connection.send(CONTROL, [*last, *[item] * count])
            await acceptor.until_received(1)
            return acceptor.received[0][1]

    gc.callbacks.append(collects)
    try:
        message = asyncio.run(scenario())
    finally:
        gc.callbacks.remove(collects)
    assert sum(seen) - max(seen, default=0) < count / 10  # one collection may come just after the term is whole
    gc.collect()
    assert message == [*last, *[item] * count]
    holders = [one for one in containers_in([message, message[0].elements]) if one != {}]
    assert all(map(gc.is_tracked, [*holders, message[0]]))


async def test_the_rest_of_a_batch_that_its_receiver_puts_back_comes_later_and_in_order() -> None:
    class Slow(Recorder):
        def messages(self, batch: Batch) -> None:
            self.received.append(batch[0])
            if len(batch) > 1:
                self.connection.inbox.put_back(batch[1:])

    async with sites() as (left, right):
        slow = (await left.dial(right)).start()
        slow_end = Slow((await right.accepted.get()).connection).start()
        quick = (await left.dial(right)).start()
        quick_end = (await right.accepted.get()).start()
        for count in (50, 5000):  # a small batch, and a backlog
            slow_end.received.clear()
            quick_end.received.clear()
            for number in range(count):
                slow.connection.send(CONTROL, number)
            await until(lambda: slow_end.received)
            quick.connection.send(CONTROL, "quick")
            await until(lambda: quick_end.received)
            await slow_end.until_received(count)
            assert [message for _, message in slow_end.received] == list(range(count))
        slow.connection.send(CONTROL, "last")
        slow.connection.close(0, "done")
        await slow_end.end()


@pytest.mark.slow
async def test_all_messages_come_before_the_end_of_the_connection(many_lists: list[object]) -> None:
    async with pair() as (dialer, acceptor):
        dialer.start()
        acceptor.start()
        for number in range(5000):
            dialer.connection.send(CONTROL, many_lists if number == 2000 else number)
        await until(lambda: not dialer.connection.queued)
        assert await dialer.connection.probe(5)
        dialer.connection.close(0, "done")
        assert (await acceptor.end()).text == "done"
        assert len(acceptor.received) == 5000


@pytest.mark.slow
async def test_a_paused_connection_stays_paused_after_what_had_arrived(many_lists: list[object]) -> None:
    async with pair() as (dialer, acceptor):
        dialer.start()
        acceptor.start()
        dialer.connection.send(CONTROL, many_lists)
        await until(lambda: acceptor.connection.inbox.is_waiting)
        acceptor.connection.pause()
        dialer.connection.send(CONTROL, "later")
        await until(lambda: acceptor.received)
        assert await dialer.connection.probe(5)
        assert len(acceptor.received) == 1
        acceptor.connection.resume()
        await acceptor.until_received(2)


@pytest.mark.slow
def test_a_transport_can_be_closed_while_messages_are_waiting(
    many_lists: list[object], caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario() -> None:
        async with sites() as (left, right):
            dialer = (await left.dial(right)).start()
            acceptor = (await right.accepted.get()).start()
            for _ in range(3):
                dialer.connection.send(CONTROL, many_lists)
            await until(lambda: acceptor.connection.inbox.is_waiting)
            delivered = len(acceptor.received)
            assert delivered < 3
            await right.transport.close()
            assert (await dialer.end()).text == "the node stops"
        await until(lambda: not right.transport.scheduler._thread._threads)
        await asyncio.sleep(0)  # for the last message of the thread
        await until(lambda: not right.transport.scheduler._queue)
        assert len(acceptor.received) == delivered, "nothing is delivered after the close"
        assert acceptor.connection.closed and acceptor.reason is None

    asyncio.run(scenario(), debug=True)
    assert [record.getMessage() for record in caplog.records if record.levelname == "ERROR"] == []
