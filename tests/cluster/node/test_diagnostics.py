"""A diagnostic text can be sent whatever it quotes, and blames only what it has evidence for."""

import asyncio
import gc
import logging
import time

import pytest

from barrel_p2p import (
    BarrelError,
    Entity,
    Exit,
    GenServer,
    Node,
    NotConnected,
    Refused,
    Stop,
    StoreError,
    method,
    monitor,
    receive,
)
from barrel_p2p.observe.crawl import Source, fetch_snapshot
from barrel_p2p.observe.observer import export_observer
from harness.logs import BLOCKED_LOOP, warnings_in
from harness.net.ports import reserve_port
from harness.waiting import until

NAME = "caf\udce9.txt"  # what ``os.listdir`` returns for a name in Latin-1
SHOWN = r"caf\udce9.txt"


class NotImported(Refused):
    def __init__(self, name):
        super().__init__("not imported")
        self.name = name


class Named:
    def __repr__(self):
        return NAME


FAULTS = {
    "exception": lambda: ValueError(f"can't import {NAME}"),
    "refusal": lambda: Refused(f"can't import {NAME}"),
    "nested refusal": lambda: Refused(("failed", [{"file": NAME}])),
    "subclass of a refusal": lambda: NotImported(NAME),
    "exit": lambda: Exit(("failed", NAME)),
    "exit with a text": lambda: Exit(NAME),
    "error of the library": lambda: StoreError(f"could not write {NAME}"),
}


def fail(fault):
    raise FAULTS[fault]()


class Archive(GenServer):
    @method
    async def scan(self, fault):
        fail(fault)

    @method
    async def end(self):
        return Stop(("failed", NAME))

    @method
    async def collect(self):
        gc.collect()

    @method
    async def compute(self):
        time.sleep(0.3)  # noqa: ASYNC251


class Folder(Entity):
    kind = "folder"

    @method
    async def end(self):
        raise Exit(Named())

    @method
    async def scan(self, fault):
        fail(fault)


def quotes_name(*parts):
    return SHOWN in " ".join(map(str, parts)).replace("\\\\", "\\")


@pytest.mark.slow
@pytest.mark.parametrize("fault", FAULTS)
async def test_an_error_that_quotes_an_undecodable_name_reaches_its_caller(cluster, fault):
    far, near = await cluster.neighbours("far", "near")
    far.export(fail, module="archive")
    archive = Archive.at(await Archive.start(node=far), near)
    for attempt in near.rpc(far.name, "archive", "fail", [fault]), archive.scan(fault):
        with pytest.raises(BarrelError) as raised:
            await attempt
        assert quotes_name(raised.value, getattr(raised.value, "name", ""))
    if "refusal" in fault:
        with pytest.raises(Refused):
            await archive.scan(fault)


async def test_an_exit_reason_keeps_its_shape(cluster):
    far, near = await cluster.neighbours("far", "near")
    pid = await Archive.start(node=far)
    monitor(pid)
    with pytest.raises(BarrelError):
        await Archive.at(pid, near).end()
    *_, reason = await receive()
    assert reason == ("failed", SHOWN)


@pytest.mark.slow
async def test_a_node_with_such_errors_still_shows_its_state(cluster):
    far, near = await cluster.neighbours("far", "near", admin_nodes=["near@127.0.0.1"])
    far.entities.register(Folder)
    export_observer(far)
    for fault in FAULTS:
        with pytest.raises(BarrelError):
            await Folder.ref(fault, node=far).scan(fault)
    with pytest.raises(BarrelError):
        await Folder.ref(NAME.encode(errors="surrogateescape"), node=far).end()
    assert quotes_name(await fetch_snapshot(Source.through(near, far.name), []))


async def test_a_stopped_node_of_this_machine_is_not_taken_for_this_node(cluster, caplog):
    node = await cluster.node("one", listen_port=reserve_port())
    with pytest.raises(NotConnected, match=r"two@127\.0\.0\.1 was not found.*that it runs"):
        await node.connect("two@127.0.0.1")
    assert warnings_in(caplog) == []


@pytest.mark.slow
async def test_a_handler_is_not_blamed_for_a_garbage_collection(cluster, caplog):
    node = await cluster.node("one")
    archive = Archive.at(await Archive.start(), node)

    def slow_collection(phase, info):
        time.sleep(3 if phase == "start" and info["generation"] == 2 else 0)

    gc.callbacks.append(slow_collection)
    try:
        await archive.collect()
    finally:
        gc.callbacks.remove(slow_collection)
    await archive.compute()
    await asyncio.sleep(0)
    blamed = {record.args[0]: record.args[3] for record in caplog.records if BLOCKED_LOOP in str(record.msg)}
    assert "Archive.compute" in blamed
    assert blamed.get("Archive.collect", 0) < 3  # Only a pause of the machine is left.


@pytest.mark.slow
@pytest.mark.parametrize("has_ports", [False, True], ids=["any port", "fixed ports"])
@pytest.mark.parametrize("seeds", [1, 3])
async def test_a_healthy_start_and_a_graceful_stop_log_no_warning(cluster, caplog, has_ports, seeds):
    names = [f"{name}@127.0.0.1" for name in ("ann", "bob", "eve")]
    nodes = []
    for name in names:
        ports = {"listen_port": reserve_port()} if has_ports else {}
        nodes.append(Node(name, **cluster.options(name, contact_nodes=names[-seeds:], **ports)))
    with caplog.at_level(logging.INFO, "barrel_p2p"):
        try:
            for node in nodes:
                await node.start()
                node.entities.register(Folder)
                if node is nodes[0]:
                    await until(lambda: "could not join" in caplog.text)
            await until(lambda: all(node.ready and len(node.members()) == 3 for node in nodes), 60)
        finally:
            for node in nodes:
                await node.stop()
    assert warnings_in(caplog) == []
