"""Runs the pieces of code in the manual that are no whole programs. ``tests/unit/test_docs.py`` runs the programs."""

from __future__ import annotations

import ast
import asyncio
import re
import subprocess
import sys
from dataclasses import asdict, dataclass, field
from importlib.util import find_spec
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any, ClassVar

import pytest

import barrel_p2p
from barrel_p2p import spawn, whereis
from barrel_p2p.node.config import load
from barrel_p2p.testing import LocalCluster
from harness.internals import service_behind
from harness.paths import ROOT
from harness.storage.database import Database
from harness.storage.postgres import Postgres
from harness.stories import story
from harness.waiting import LIMIT, until

#: Other tests run these blocks: a page, and a text in the block.
ELSEWHERE = [
    ("how-to/erlang-cluster.md", ""),  # tests/interop
    ("how-to/from-redis.md", "class Tenant"),  # test_gateway.py
    ("how-to/fleet.md", "def main"),  # test_tutorials.py
    ("guide/jobs.md", ""),  # test_examples.py
    ("how-to/observe.md", "def metrics_of"),  # test_workers.py
    ("how-to/observe.md", "around_calls"),  # test_other_libraries.py
    ("reference/gen_server.md", "class Mailer"),
    ("how-to/streams.md", "cluster_secret_file"),  # streams/test_real_programs.py
    ("how-to/serve-a-model.md", "Embedder"),  # test_embeddings.py
    ("how-to/own-data.md", "torch.Tensor"),  # unit/term/test_tensors.py
    ("how-to/test-a-cluster.md", "# test_"),  # testing/test_pytest_plugin.py
    ("how-to/web.md", "# web.py"),  # test_examples.py
    ("how-to/web.md", "# shop.py"),
    ("reference/old-data.md", "entities.states"),  # upgrade/test_attrs_keys.py
    ("reference/election.md", "def read_feed"),  # cluster/test_election_page.py
    ("guide/first-cluster.md", "# greeter.py"),  # test_tutorials.py
    ("guide/web-service.md", "# shop.py"),
    ("guide/two-machines.md", ""),  # test_two_machines_page.py
    ("how-to/phoenix.md", "# clerk.py"),  # tests/interop
]
START = "asyncio.run(main())\n"


def blocks(page: str) -> list[str]:
    return re.findall(r"^```python\n(.*?)^```", (ROOT / "docs" / page).read_text(), re.MULTILINE | re.DOTALL)


def block(page: str, text: str) -> str:
    """The block with that text, on loopback, and without the line that starts a program."""
    (code,) = [code for code in blocks(page) if text in code]
    return re.sub(r"10\.0\.0\.\d+", "127.0.0.1", code).removesuffix(START)


async def run(code: str, **given: Any) -> dict[str, Any]:
    """Return the names that the code defines. It may await, and use the library without an import."""
    names = {"__name__": __name__, **{name: getattr(barrel_p2p, name) for name in barrel_p2p.__all__}, **given}
    if waiting := eval(compile(code, "manual", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True), names):
        await waiting
    return names


async def cart_class() -> Any:
    return (await run(block("reference/entities.md", "class Cart")))["Cart"]


@pytest.fixture(autouse=True)
def directory_with_a_secret(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("cluster-secret").touch(0o600)
    Path("cluster-secret").write_text("the-secret-of-all-examples-in-the-manual")


def test_every_block_has_a_test() -> None:
    tested = ELSEWHERE + re.findall(r'block\("(.+?)", "(.+?)"\)', Path(__file__).read_text())
    for path in ROOT.glob("docs/**/*.md"):
        page = path.relative_to(ROOT / "docs").as_posix()
        for code in blocks(page):
            is_program = code.endswith(START) and not code.startswith("# ")
            assert is_program or any(page == one and text in code for one, text in tested), f"{page}:\n{code}"


async def test_a_transfer_moves_money_once() -> None:
    account = (await run(block("guide/entities.md", "class Account")))["Account"]
    transfer = (await run(block("reference/atomic.md", "class Transfer"), Account=account))["Transfer"]
    async with LocalCluster(1) as cluster:
        for kind in account, transfer:
            cluster.nodes[0].entities.register(kind)
        for _ in range(2):
            await transfer.ref(17, timeout=LIMIT, request_id="once").begin("ann", "ben", 5)
        await cluster.advance(60)
        assert [await account.ref(key, timeout=LIMIT).deposit(0) for key in ("ann", "ben")] == [-5, 5]


@pytest.mark.slow
async def test_a_cart_expires_and_a_report_is_written_within_a_day() -> None:
    clock = SimpleNamespace(now=0, time=lambda: clock.now)
    cart, reports = (await run(block("reference/reminders.md", "class Cart"), time=clock))["Cart"], asyncio.Queue()
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        node.entities.register(cart)
        await run(block("reference/reminders.md", "def write_report"), node=node, save_report=reports.put)
        await cart.ref("ann", timeout=LIMIT).add("tea")
        await cart.ref("ann", timeout=LIMIT).add("jam")
        assert await node.entities.state(cart, "ann") == (["tea", "jam"], 86_400)
        clock.now = 86_401  # The cart has expired, and its reminder has not run yet.
        await cart.ref("ann", timeout=LIMIT).add("milk")
        assert await node.entities.state(cart, "ann") == (["milk"], 2 * 86_400 + 1)
        await cluster.advance(26 * 3600)
        assert await node.entities.state(cart, "ann") is None
        assert not reports.empty()


@pytest.mark.slow
async def test_a_worker_hosts_carts_and_a_handler_calls_them() -> None:
    from fastapi import FastAPI

    cart = await cart_class()
    worker = await run(block("how-to/web.md", "node.lifespan(Cart)"), FastAPI=FastAPI, Cart=cart)
    handler = await run(block("reference/entities.md", "except Overloaded"), Cart=cart, node=worker["node"])
    async with worker["app"].router.lifespan_context(worker["app"]), worker["node"].process():
        assert await cart.ref("ann", timeout=LIMIT).add("tea") == ["tea"]
        assert await handler["add_to_cart"]("ann", "jam") == 200


@story
async def test_the_handler_of_a_cart_answers_503_without_its_store(world) -> None:
    cart, store = await cart_class(), Database()
    host = await world.start("shop", lambda node: node.entities.register(cart, store=store))
    handler = await run(block("reference/entities.md", "except Overloaded"), Cart=cart, node=host.node)
    assert await host.run(handler["add_to_cart"], "ann", "jam") == 200
    store.is_down = True
    assert await host.run(handler["add_to_cart"], "ben", "jam") == 503


@pytest.mark.slow
async def test_carts_are_kept_in_postgres() -> None:
    cart, code = await cart_class(), block("how-to/postgres.md", "store=")
    with Postgres() as server:
        code = re.sub(r'"postgresql:.*"', repr(server.new_schema()), code)
        for items in (["tea"], ["tea", "tea"]):
            async with LocalCluster(1) as cluster:
                await run(code, node=cluster.nodes[0], Cart=cart)
                assert await cart.ref("ann", timeout=LIMIT).add("tea") == items


async def test_classes_change() -> None:
    @dataclass
    class Cart:
        lines: list[str] = field(default_factory=list)

    added = await run(block("how-to/deploy.md", "tier:"), dataclass=dataclass)
    assert asdict(added["Account"](1)) == {"visits": 1, "tier": "free"}
    erased = await run(block("how-to/deploy.md", "fax:"), dataclass=dataclass, ClassVar=ClassVar)
    assert asdict(erased["Account"](1)) == {"visits": 1}
    renamed, server = await run(block("how-to/deploy.md", "def init"), Cart=Cart), barrel_p2p.GenServer()
    await renamed["init"](server, "ann", {"items": ["tea"]})
    assert server.cart == Cart(["tea"])


async def test_a_counter_answers_a_client_and_many_requests() -> None:
    bob = await run(block("reference/programs.md", "# bob.py"))
    script = await run(block("reference/programs.md", "def total"))
    async with barrel_p2p.Node("bob@127.0.0.1") as node:
        spawn(bob["main"], node)
        await until(lambda: whereis("counter"))
        asked = await run(block("reference/gen_server.md", "multi_call"), node=node)
        assert (asked["total"], asked["replies"]) == (1, [(node.name, 2)])
        assert await script["total"]() == 2


async def test_a_node_is_not_ready_while_it_loads() -> None:
    cart, seen = await cart_class(), []

    async def load_model() -> None:
        seen.append(node.ready)

    code = block("reference/node.md", "hold_readiness")
    program = await run(code, asyncio=asyncio, load_model=load_model, Agent=lambda _: cart())
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        await until(lambda: node.ready)
        spawn(program["main"], node)
        await until(lambda: seen == [False] and node.ready)


async def test_exported_carts_answer_remote_calls() -> None:
    program = await run(block("how-to/erlang-cluster.md", "def open_to_erlang"))
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        node.entities.register(await cart_class())
        program["open_to_erlang"](node)
        request = [barrel_p2p.Atom("cart"), b"ann", (barrel_p2p.Atom("add"), b"tea"), 60_000]
        assert await node.rpc(node.name, "barrel_p2p_entity", "call", request, timeout=LIMIT) == ["tea"]


def test_options_come_from_a_file() -> None:
    Path("node.toml").write_text('cluster_secret_file = "cluster-secret"\ndata_dir = "alice"')
    asyncio.run(run(block("reference/configuration.md", "node.toml")))
    assert Path("alice/keys").exists()


def test_a_web_server_starts_with_the_configuration_of_the_guide() -> None:
    (text,) = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/guide/production.md").read_text(), re.DOTALL)
    Path("node.toml").write_text(text)
    here = {"listen_port": 0, "contact_nodes": [], "data_dir": "shop"}
    node = barrel_p2p.Node("shop@127.0.0.1", **load("node.toml") | here)
    asyncio.run(run("async with node: pass", node=node))
    assert Path("shop/keys").exists()


#: These blocks change their interpreter or need a main module. Each is followed by lines that check it.
SCRIPTS = {
    "simulator": block("../internals/simulator.md", "World"),
    "sendable": f"""
from dataclasses import dataclass
from barrel_p2p.term.codec import decode, encode
{block("reference/terms.md", "def __post_init__")}
assert b"Elixir.Shop.Order" in (data := encode(Order("tea", 2))) and decode(data) == Order("tea", 2)
""",
    "offload": f"""
{block("reference/programs.md", "class Thumbnails")}
async def main(node):
    assert await Thumbnails.at(await Thumbnails.start(), timeout=None).make("cat.png") == ("cat.png", 200)
if __name__ == "__main__":
    run(main, "one@127.0.0.1")
""",
    "observing": f"""
import os
os.environ["DASHBOARD_TOKEN"] = "the-token-of-the-dashboard"
{block("how-to/dashboard.md", "app.mount")}
{block("how-to/observe.md", "instrument(node)")}
async def main():
    sent = asyncio.Queue()
    request = dict(type="http", method="GET", path="/cluster/healthz", query_string=b"")
    async with app.router.lifespan_context(app):
        await app(request | dict(headers=[(b"host", b"localhost")]), asyncio.Queue().get, sent.put)
    assert sent.get_nowait()["status"] == 200
{START}""",
    "channels": f"""
from channels.layers import get_channel_layer
from django.conf import settings
{block("how-to/web.md", "CHANNEL_LAYERS")}
settings.configure(CHANNEL_LAYERS=CHANNEL_LAYERS)
async def main():
    layer = get_channel_layer()
    await layer.send(channel := await layer.new_channel(), dict(type="hello"))
    assert await layer.receive(channel) == dict(type="hello")
{START}""",
    "socketio": f"""
import os, socketio
{block("how-to/web.md", "socketio.AsyncServer")}
asyncio.run(sio.emit("hello"))
assert os.listdir("data")
""",
}


@pytest.mark.slow
@pytest.mark.parametrize("name", SCRIPTS)
def test_script(name: str) -> None:
    Path("images.py").write_text("def resize(*arguments): return arguments")
    Path("script.py").write_text(f"import asyncio\nfrom barrel_p2p import *\n{SCRIPTS[name]}")
    done = subprocess.run([sys.executable, "script.py"], capture_output=True, text=True, timeout=90)
    assert done.returncode == 0 and "Traceback" not in done.stderr, done.stderr


@pytest.mark.slow
def test_a_registered_data_frame_arrives_equal() -> None:
    if not (find_spec("pandas") and find_spec("pyarrow")):
        pytest.skip("needs pandas and pyarrow")
    script = f"""
from barrel_p2p.term.codec import decode, encode
{block("how-to/own-data.md", "to_parquet")}
frame = pandas.DataFrame(dict(price=[1.5, None], at=pandas.to_datetime([1, 2])), index=["tea", "jam"])
pandas.testing.assert_frame_equal(decode(encode(frame)), frame)
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=90)
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
async def test_weights_beyond_the_limit_travel_in_parts() -> None:
    trainer = (await run(block("how-to/serve-a-model.md", "def weights"), asyncio=asyncio))["Trainer"]
    weights = Random(1).randbytes(5_000_000)
    await asyncio.to_thread(Path("model.pt").write_bytes, weights)
    async with LocalCluster(2, max_message=1 << 20) as cluster:
        sender, receiver = cluster.nodes
        pid = await trainer.start(node=sender)
        with pytest.raises(barrel_p2p.MessageTooLarge, match=r"in parts \(see docs/how-to/serve-a-model\.md\)$"):
            await barrel_p2p.call(pid, weights, node=receiver)
        assert b"".join([part async for part in trainer.at(pid, receiver, timeout=LIMIT).weights()]) == weights


@pytest.mark.slow
def test_a_worker_ends_its_os_process_in_spite_of_its_supervisor() -> None:
    (ending,) = re.findall(r"`(exit\(main_pid.+?)`", (ROOT / "docs/how-to/fleet.md").read_text())
    script = f"""
import asyncio
from barrel_p2p import *

class Worker(GenServer):
    async def init(self, main_pid):
        self.main_pid = main_pid

    async def handle_cast(self, request):
        main_pid = self.main_pid
        {ending}

async def main(node):
    await Supervisor.start_link([ChildSpec("model", (Worker, (self_pid(),)), name=via("pool", "m"), max_backoff=1)])
    cast(via("pool", "m"), "compute")
    await asyncio.Event().wait()

run(main, "gpu@127.0.0.1", listen_port=0)
"""
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, timeout=90)
    assert done.returncode == 1 and "cuda" in done.stderr, done.stderr


@pytest.mark.slow
def test_a_websocket_gets_the_messages_of_a_topic() -> None:
    from fastapi import FastAPI, WebSocket
    from fastapi.testclient import TestClient

    node = barrel_p2p.Node("web@127.0.0.1")
    app = FastAPI(lifespan=node.lifespan())
    asyncio.run(run(block("how-to/web.md", "def forward"), app=app, node=node, WebSocket=WebSocket, asyncio=asyncio))
    with TestClient(app) as browser, browser.websocket_connect("/prices") as socket:
        browser.portal.call(until, lambda: service_behind(node.pubsub).subscribers.topics)
        node.pubsub.broadcast("prices", {"apple": 3})
        assert socket.receive_json() == {"apple": 3}


@pytest.mark.smoke("rpc", "watches")
async def test_the_tour_of_the_readme(capsys: pytest.CaptureFixture[str]) -> None:
    async with LocalCluster(names=("bob", "alice"), lease_ms=2000) as cluster:  # The lock waits for one lease.
        bob, alice = cluster.nodes
        await until(lambda: len(alice.members()) == 2)
        async with alice.process():
            await run(block("../README.md", "register_acceptor"), alice=alice, bob=bob)
    printed = capsys.readouterr().out
    services = f"{alice.name}\n[{{'gpu': True}}]"
    assert printed.startswith(f"hi\nagain\n3.0\nlocked\n{alice.name} joined\n{services}\nv2\nnews\nb'hello'\n")
    assert "barrel_p2p_" in printed
