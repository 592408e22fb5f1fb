"""``ready_file`` as probes of containers see it."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path

import pytest

from barrel_p2p import ConfigError, GenServer, Node, call, run
from barrel_p2p.node import ready_file
from harness.waiting import until


class Slow(GenServer):
    async def init(self, asked: asyncio.Event, gate: asyncio.Event) -> None:
        self.asked, self.gate = asked, gate

    async def handle_call(self, request: object, from_: object) -> str:
        self.asked.set()
        await self.gate.wait()
        return "done"


@pytest.mark.slow
def test_the_file_comes_when_the_node_has_joined_and_goes_when_it_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(ready_file, "PERIOD_S", 0.02)
    file = Path("second")
    file.touch()  # left by a node that was killed

    async def main() -> None:
        first = Node("first@127.0.0.1", cookie="secret", contact_nodes=("first@127.0.0.1",), ready_file="first")
        second = Node(
            "second@127.0.0.1", cookie="secret", contact_nodes=(first.name,), contact_retry_ms=100, ready_file=file
        )
        await second.start()
        await asyncio.sleep(0.3)  # it looks for its contact several times
        assert file.name not in os.listdir()
        async with first:
            await until(Path("first").exists)  # there is no other node that it could join
            await until(file.exists)
        os.utime(file, (0, 0))
        await until(lambda: file.stat().st_mtime > 0)  # the survivor goes on

        asked, gate = asyncio.Event(), asyncio.Event()
        await Slow.start(asked, gate, name="slow", node=second)
        async with Node("caller@127.0.0.1", cookie="secret") as caller:
            running = asyncio.create_task(call(("slow", second.name), "work", node=caller))
            await asked.wait()
            stopping = asyncio.create_task(second.stop())
            await until(lambda: not file.exists())
            assert not running.done(), "probes see the stop before the last call is finished"
            gate.set()
            assert await running == "done"
            await stopping

    asyncio.run(main())


def test_a_place_that_cannot_be_written_is_an_error(tmp_path: Path) -> None:
    node = Node("alice@127.0.0.1", data_dir=tmp_path / "alice", discovery_dir=None, ready_file=tmp_path / "no" / "file")
    with pytest.raises(ConfigError, match="no must be a directory"):
        asyncio.run(node.start())


def test_the_current_directory_is_no_ready_file(tmp_path: Path) -> None:
    node = Node("alice@127.0.0.1", data_dir=tmp_path / "alice", discovery_dir=None, ready_file=".")
    with pytest.raises(ConfigError, match="ready_file: can't replace"):
        asyncio.run(node.start())


class Cart(GenServer):
    async def init(self, key: str, state: object = None) -> None: ...


def goes_while_the_loop_is_blocked(file: Path) -> bool:
    for _ in range(2000):
        if not file.exists():
            return True
        time.sleep(0.005)
    return False


async def test_a_hold_and_a_late_kind_take_the_file_away_at_once(tmp_path: Path) -> None:
    file = tmp_path / "ready"
    node = Node("alice@127.0.0.1", cookie="secret", data_dir=tmp_path / "alice", discovery_dir=None, ready_file=file)
    try:
        with node.hold_readiness():
            await node.start()
            await asyncio.sleep(0.3)  # it is asked several times
            assert not node.ready and not file.exists()
        await until(file.exists)
        with node.hold_readiness():
            with node.hold_readiness():
                assert not node.ready and goes_while_the_loop_is_blocked(file)
            assert not node.ready
        await until(file.exists)
        node.entities.register("cart", Cart)
        assert not node.ready and goes_while_the_loop_is_blocked(file)
        await until(file.exists)
        assert node.ready
    finally:
        await node.stop()


@pytest.mark.slow
def test_a_program_is_not_ready_before_its_first_await(tmp_path: Path) -> None:
    file = tmp_path / "ready"

    async def main(node: Node) -> bool:
        was_ready = node.ready or file.exists()
        await until(file.exists)
        return was_ready

    options = {"cookie": "secret", "data_dir": tmp_path / "alice", "discovery_dir": None, "ready_file": file}
    assert run(main, "alice@127.0.0.1", **options) is False


async def test_a_worker_that_starts_leaves_the_file_of_a_living_one(tmp_path: Path) -> None:
    file = tmp_path / "ready"
    options = {"cookie": "secret", "discovery_dir": None, "ready_file": file}
    async with Node("first@127.0.0.1", data_dir=tmp_path / "first", listen_port=0, **options) as first:
        await until(file.exists)
        with file.open() as kept:  # A removed file would come back as another one.
            taken = first.listen_address[1]
            with pytest.raises(ConfigError, match="port"):
                await Node("second@127.0.0.1", data_dir=tmp_path / "second", listen_port=taken, **options).start()
            assert os.path.samestat(os.fstat(kept.fileno()), file.stat())
