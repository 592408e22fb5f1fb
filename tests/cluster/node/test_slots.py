"""Which slot a node takes, and how the slots find each other."""

from __future__ import annotations

import asyncio
import shutil
import socket
from contextlib import AsyncExitStack

import pytest

from barrel_p2p import ConfigError, Entity, Node, StateUnavailable, client, method
from barrel_p2p.net.discovery import slots
from harness.internals import service_behind
from harness.net.ports import reserve_ports
from harness.waiting import until

NAME = "web-{slot}@127.0.0.1"


@pytest.fixture
def worker(tmp_path):
    defaults = {"slots": 2, "cookie": "secret", "data_dir": tmp_path / "web", "discovery_dir": tmp_path / "found"}
    return lambda **options: Node(NAME, **defaults | options)


async def started(stack, node):
    stack.push_async_callback(node.stop)
    await node.start()
    return node


async def test_each_worker_gets_the_name_directory_and_port_of_its_slot(worker, tmp_path, monkeypatch):
    monkeypatch.setattr(slots, "TAKE_S", 0.2)
    port = reserve_ports(2)[0]
    async with AsyncExitStack() as stack:
        nodes = [await started(stack, worker(slots=1, listen_port=port, discovery_dir=None)) for _ in range(2)]
        for number, node in enumerate(nodes):
            assert (node.name, node.listen_address[1]) == (f"web-{number}@127.0.0.1", port + number)
            assert (tmp_path / "web" / str(number) / "keys").is_dir()
        await until(lambda: all(node.ready and len(node.members()) == 2 for node in nodes))
        with pytest.raises(ConfigError, match="other workers hold all slots"):
            await worker(slots=1).start()


@pytest.mark.slow
async def test_an_old_worker_waits_for_a_new_one_and_a_later_one_waits_for_its_slot(worker):
    async with AsyncExitStack() as stack:
        old, new, later = await started(stack, worker()), worker(), worker()
        with new.hold_readiness():
            await started(stack, new)
            stopping = asyncio.create_task(old.stop())
            starting = asyncio.create_task(started(stack, later))
            await until(lambda: len(new.members()) == 2)
            assert not stopping.done() and not starting.done()
        await asyncio.gather(stopping, starting)
        assert (new.name, later.name) == ("web-1@127.0.0.1", "web-0@127.0.0.1")
        await until(lambda: later.ready)
        await later.stop()
    async with worker() as last:
        assert last.name == new.name  # which has stopped last, and so would have the states


async def test_the_directory_of_a_node_without_slots_is_not_passed_over(worker, tmp_path):
    async with Node("web@127.0.0.1", cookie="secret", data_dir=tmp_path / "web", discovery_dir=None):
        pass
    with pytest.raises(ConfigError, match=r"move the content into .*web/0"):
        await worker().start()


@pytest.mark.parametrize(
    ("name", "options", "advice"),
    [
        (NAME, {}, "needs the option slots"),
        ("web@127.0.0.1", {"slots": 2}, "needs one {slot} before its @"),
        ("web@10.0.0.{slot}", {"slots": 2}, "needs one {slot} before its @"),
        ("web {slot}@127.0.0.1", {"slots": 2}, "is no node name"),
        (NAME, {"slots": 0}, "from 1 to 128"),
        (NAME, {"slots": 4, "listen_port": 65530}, "from 0 to 65528"),
        (NAME, {"slots": 4, "discovery_dir": None}, "need a discovery_dir or a listen_port"),
    ],
)
def test_wrong_slots_are_refused(name, options, advice):
    with pytest.raises(ConfigError, match=advice):
        Node(name, **options)


def test_a_client_ignores_the_slots_of_its_machine():
    assert client(slots=4).options.slots is None


class Counter(Entity):
    kind = "counter"

    async def init(self, key, state=None):
        self.count = state or 0

    @method
    async def add(self):
        self.count += 1
        await self.save(self.count)
        return self.count


async def hosts(stack, nodes):
    for node in nodes:
        (await started(stack, node)).entities.register(Counter)
    return nodes


def add(node, timeout=40):
    return Counter.ref("visits", node=node, timeout=timeout).add()


@pytest.mark.slow
async def test_after_a_crash_the_error_says_how_many_workers_bring_the_states_back(worker, tmp_path):
    async with AsyncExitStack() as stack:
        nodes = await hosts(stack, [worker() for _ in range(3)])
        await add(nodes[0])
        await until(lambda: all(node.ready for node in nodes))
        await add(nodes[0])
        crashed = shutil.copytree(tmp_path / "web", tmp_path / "crashed")
    async with AsyncExitStack() as stack:
        (first,) = await hosts(stack, [worker(data_dir=crashed)])
        with pytest.raises(StateUnavailable, match=r"start 3 workers once, and stop them gracefully$"):
            await add(first, 5)
        others = await hosts(stack, [worker(data_dir=crashed) for _ in range(2)])
        assert await add(first) == 3
        await asyncio.gather(*(node.stop() for node in (first, *others)))
        assert await add(*await hosts(stack, [worker(data_dir=crashed)])) == 4


async def test_a_new_worker_needs_only_one_of_the_ready_workers(worker):
    silent = worker()._slot  # holds its slot and never joins, as a suspended worker does
    async with worker() as first, AsyncExitStack() as stack:
        stack.push_async_callback(silent.release)
        name, _ = await silent.take()
        silent._files.write_state(slots.READY)
        hole = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
        hole.bind(("127.0.0.1", 0))
        new = await started(stack, worker(peers={name: hole.getsockname()}, setup_timeout_ms=60_000))
        await until(lambda: new.ready)
        assert new.members() == [first.name, new.name]


async def test_a_second_worker_without_slots_hears_of_them(cluster):
    await cluster.node("web")
    with pytest.raises(ConfigError, match="need slots"):
        await cluster.node("web")


@pytest.mark.slow
async def test_workers_that_stop_before_they_are_ready_leave_all_states_to_one(worker, monkeypatch):
    async with worker().lifespan(Counter)(None):
        await add(None)
    async with AsyncExitStack() as stack:
        nodes, joined, await_turn = [worker() for _ in range(4)], [], slots.Slot.await_turn
        await asyncio.gather(*(hosts(stack, [node]) for node in nodes))
        services = [service_behind(node.entities) for node in nodes]

        async def note_turn(slot):
            joined.extend("counter" in service._joined for service in services)
            await await_turn(slot)

        monkeypatch.setattr(slots.Slot, "await_turn", note_turn)
        monkeypatch.setattr(slots, "JOIN_S", 10 * slots.JOIN_S)  # for a pause of the machine
        await asyncio.gather(*(node.stop() for node in nodes))
        assert joined and all(joined), "a voter that doesn't know the others can't hand its states over"
    async with worker().lifespan(Counter)(None):
        assert await add(None) == 2
