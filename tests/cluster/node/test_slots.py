"""Which slot a node takes, and how the slots find each other."""

from __future__ import annotations

import asyncio
import socket
from contextlib import AsyncExitStack

import pytest

from barrel_p2p import ConfigError, Node, client
from barrel_p2p.net.discovery import slots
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


def free_ports(count):
    for first in range(21000, 22000, count):
        sockets = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(count)]
        try:
            for number, each in enumerate(sockets):
                each.bind(("127.0.0.1", first + number))
            return first
        except OSError:
            continue
        finally:
            for each in sockets:
                each.close()
    raise AssertionError("no free ports")


async def test_each_worker_gets_the_name_directory_and_port_of_its_slot(worker, tmp_path, monkeypatch):
    monkeypatch.setattr(slots, "TAKE_S", 0.2)
    port = free_ports(2)
    async with AsyncExitStack() as stack:
        nodes = [await started(stack, worker(slots=1, listen_port=port, discovery_dir=None)) for _ in range(2)]
        for number, node in enumerate(nodes):
            assert (node.name, node.listen_address[1]) == (f"web-{number}@127.0.0.1", port + number)
            assert (tmp_path / "web" / str(number) / "keys").is_dir()
        await until(lambda: all(node.ready and len(node.members()) == 2 for node in nodes))
        with pytest.raises(ConfigError, match="other workers hold all slots"):
            await worker(slots=1).start()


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
