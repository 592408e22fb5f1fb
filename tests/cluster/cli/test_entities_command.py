"""``barrel entities`` against real nodes, with both stores."""

from __future__ import annotations

import gzip
import signal
import subprocess

import pytest

from harness.cli.shell import BARREL, Shell
from harness.cli.terminal import Terminal
from harness.storage.postgres import Postgres

pytestmark = pytest.mark.slow

BOB, EVE, OPS = "bob@127.0.0.1", "eve@127.0.0.1", "ops@127.0.0.1"
APP = """
import asyncio
from dataclasses import dataclass
from barrel_p2p import GenServer, call, entity, sendable

@sendable("shop.Basket")
@dataclass
class Basket:
    items: list

class Cart(GenServer):
    async def init(self, key, state=None):
        self.basket = state or Basket([])
    async def handle_call(self, item, from_):
        self.basket.items.append(item)
        await self.save(self.basket)
        await self.remind_after("expire", 7230)
        return self.basket.items
    async def handle_reminder(self, name):
        pass
    async def handoff(self):
        return self.basket

async def serve(node):
    async def add(key, item): return await call(entity("cart", key), item, timeout=50)
    node.export(add, module="shop")
    node.entities.register("cart", Cart)
    await asyncio.sleep(3600)
"""


def start(shell: Shell, name: str, *words: str) -> None:
    shell.start(name, "--app", "shop:serve", "--admin-nodes", OPS, *words)


def entities(shell: Shell, command: str, node: str, *words: str, status: int = 0) -> str:
    return shell.run("entities", command, node, "cart", *words, "--as", OPS, status=status)


def add(shell: Shell, node: str, key: str, item: str) -> str:
    return shell.run("call", node, "shop", "add", key, item, "--timeout", "50")


def test_states_move_to_postgres_and_back(shell: Shell) -> None:
    start(shell, BOB)
    for key in ('"ann"', "(:eu, 7)"):
        add(shell, BOB, key, "1")
    refusal = shell.run("entities", "list", BOB, "cart", status=1)
    assert "admin_nodes" in refusal and "--as" in refusal
    assert sorted(entities(shell, "list", BOB).splitlines()) == ['"ann"', "(:eu, 7)"]
    shown = entities(shell, "show", BOB, '"ann"')
    assert "shop.Basket" in shown and "items: [1]" in shown
    assert """write '"ann"'""" in entities(shell, "show", BOB, "ann", status=2)
    assert entities(shell, "backup", BOB, "carts") == "carts: 2 states of cart\n"
    with Postgres() as postgres:
        start(shell, EVE, "--entity-store", postgres.new_schema())
        assert add(shell, EVE, '"ann"', "9") == "[9]\n"
        assert 'skipped cart "ann"' in entities(shell, "restore", EVE, "carts", status=1)
        assert entities(shell, "restore", EVE, "carts", "--overwrite") == "restored 2 states of cart\n"
        assert add(shell, EVE, '"ann"', "2") == "[1, 2]\n"
        entities(shell, "backup", EVE, "carts")
        assert "deleted" in entities(shell, "delete", EVE, '"ann"')
        assert "no saved state" in entities(shell, "show", EVE, '"ann"', status=1)
        assert add(shell, EVE, '"ann"', "5") == "[5]\n"
        assert entities(shell, "hosts", EVE) == f"{EVE}  up\n"
        assert "none has to be forgotten" in entities(shell, "forget-host", EVE, status=1)
        shell.stop(signal.SIGTERM)
    entities(shell, "restore", BOB, "carts", "--overwrite")
    assert add(shell, BOB, '"ann"', "3") == "[1, 2, 3]\n"


def test_people_and_pipes_each_get_their_output(shell: Shell) -> None:
    def piped(command: str, *words: str, data: bytes = b"") -> bytes:
        line = [*BARREL, "entities", command, BOB, "cart", *words, "--as", OPS]
        options = {"cwd": shell.directory, "env": shell.environ, "timeout": 60}
        return subprocess.run(line, input=data, capture_output=True, check=True, **options).stdout

    start(shell, BOB)
    key = '("eu", datetime.date(2026, 1, 2))'
    add(shell, BOB, key, "1")
    assert entities(shell, "list", BOB) == f"{key}\n"
    assert piped("show", key) == b"{:__struct__: :shop.Basket, :items: [1]}\n"
    command = [*BARREL, "entities", "show", BOB, "cart", key, "--as", OPS]
    with Terminal(command, cwd=shell.directory, env=shell.environ) as terminal:
        text = terminal.until("shop.Basket(items=[1])")
    assert f"runs on {BOB}" in text and "'expire' is due in" in text
    assert entities(shell, "restart", BOB, key) == f"restarted cart {key}\n"
    assert "has no process" in entities(shell, "restart", BOB, "7")
    packed = gzip.compress(piped("backup", "-"))
    entities(shell, "delete", BOB, key)
    assert piped("restore", "-", data=packed) == b"restored 1 state of cart\n"
    assert add(shell, BOB, key, "2") == "[1, 2]\n"
    assert "is no backup" in entities(shell, "backup", BOB, "shop.py", status=2)
    assert (shell.directory / "shop.py").read_text() == APP


def test_forget_host_says_what_is_lost_and_asks(shell: Shell) -> None:
    start(shell, BOB, "--contact-nodes", EVE)
    assert f"{EVE}  missing" in entities(shell, "hosts", BOB)
    assert "on a terminal, or pass --yes" in entities(shell, "forget-host", BOB, status=1)
    command = [*BARREL, "entities", "forget-host", BOB, "cart", "--as", OPS]
    with Terminal(command, cwd=shell.directory, env=shell.environ) as terminal:
        assert f"Every state on {EVE} is lost" in terminal.until("[yes/no]")
        terminal.type("no\n")
        assert terminal.wait() == 1
    assert f"cart goes on without {EVE}" in entities(shell, "forget-host", BOB, EVE, "--yes")
    assert add(shell, BOB, '"ann"', "1") == "[1]\n"


def test_init_lets_a_new_cluster_save(shell: Shell) -> None:
    start(shell, BOB, "--no-auto-init")
    assert "barrel entities init" in entities(shell, "forget-host", BOB, status=1)
    assert "admin_nodes" in shell.run("entities", "init", BOB, status=1)
    assert shell.run("entities", "init", BOB, "--as", OPS) == "the cluster is initialized\n"
    assert add(shell, BOB, '"ann"', "1") == "[1]\n"
    assert "already" in shell.run("entities", "init", BOB, "--as", OPS)


def test_an_app_may_be_several_classes_of_several_modules(shell: Shell, tmp_path) -> None:
    for module, names in (("store", ("Order", "Stock")), ("billing", ("Account",))):
        classes = "".join(f"class {name}(Entity):\n    kind = {name.lower()!r}\n" for name in names)
        (tmp_path / f"{module}.py").write_text(f"from barrel_p2p import Entity\n{classes}")
    shell.start(node := "host@127.0.0.1", "--app", "store:Order,Stock,billing:Account", "--admin-nodes", OPS)
    for kind in ("order", "stock", "account"):
        assert node in shell.run("entities", "hosts", node, kind, "--as", OPS)
