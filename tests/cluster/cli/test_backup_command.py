"""``barrel backup`` and ``barrel restore`` against real nodes."""

from __future__ import annotations

import gzip
import json
import shutil
import signal
import subprocess
import sys
from argparse import Namespace

import pytest

from barrel_p2p.cli import backup
from barrel_p2p.entities.admin.cluster.commands import Part
from harness.cli.shell import BARREL, Shell
from harness.paths import ROOT
from harness.samples import seeds
from harness.waiting import block_until

pytestmark = pytest.mark.slow

OPS = ("--as", "ops@127.0.0.1")
OPENING = {"tea": 1_000_000, "ann": 100, "ben": 10_000_000}
APP = f"""
import asyncio, itertools
from collections import Counter
from barrel_p2p import spawn
from orders import Balance, Order

numbers = itertools.count()

async def buy(customer):
    while True:
        await Order.ref(str(next(numbers)), timeout=50).place(customer, "tea", 10)
        await asyncio.sleep(0.03)

async def serve(node):
    settings = node.maps.open("settings", persist=True)
    node.entities.register(Balance)
    node.entities.register(Order)

    async def open_shop(*customers):
        settings["currency"] = "EUR"
        await node.reminders.remind_after("inventory", 7200)
        for key, amount in {OPENING}.items():
            await Balance.ref(key, timeout=50).add(amount)
        for customer in customers:
            await Order.ref(str(next(numbers)), timeout=50).place(customer, "tea", 10)
            spawn(buy, customer)

    async def count():
        while (orders := Counter([state async for _, state in node.entities.states(Order)]))["accepted"]:
            await asyncio.sleep(0.2)
        left = {{key: state async for key, state in node.entities.states(Balance)}}
        return {{"paid": orders["paid"], **left, **settings}}

    node.export(open_shop, module="shop")
    node.export(count, module="shop")
    await asyncio.sleep(3600)
"""
BUSY_APP = """
import asyncio, pathlib
from barrel_p2p import Entity, method

class Job(Entity):
    kind = "job"

    @method
    async def submit(self):
        await self.remind_after("work", 0)

    async def handle_reminder(self, name):
        pathlib.Path("began").touch()
        await asyncio.sleep(3600)

async def serve(node):
    node.entities.register(Job, drain_timeout=600)
    await Job.ref(1).submit()
    await asyncio.sleep(3600)
"""


def start_cluster(shell: Shell, prefix: str, size: int) -> str:
    shutil.copy(ROOT / "examples" / "orders" / "orders.py", shell.directory)
    (shell.directory / "audited.py").write_text(APP)
    names = [f"{prefix}-{number}@127.0.0.1" for number in range(size)]
    for name in names:
        shell.start(name, "--app", "audited:serve", "--admin-nodes", OPS[1], "--contact-nodes", names[0])
    return names[0]


def ask(shell: Shell, node: str, function: str, *arguments: str):
    return json.loads(shell.run("call", node, "shop", function, *arguments, "--timeout", "55", "--json"))


@pytest.mark.costly
@pytest.mark.parametrize("run", seeds(1, for_release=5))
def test_orders_that_are_backed_up_under_load_have_all_their_money(shell: Shell, run: int) -> None:
    """The orders go on during each round, and lengthen the next one. So a run has only a few rounds."""
    shop = start_cluster(shell, "shop", 3)
    ask(shell, shop, "open_shop", '"ann"', '"ben"', '"ben"')
    paid = 0
    for round_ in seeds(1, for_release=4):
        assert "the backup is complete" in shell.run("backup", shop, "shop.backup", *OPS)
        copy = start_cluster(shell, f"copy{round_}", 3)
        assert "the restore is complete" in shell.run("restore", copy, "shop.backup", *OPS)
        found = ask(shell, copy, "count")
        assert found["paid"] > paid and found["currency"] == "EUR"
        paid = found["paid"]
        assert found["tea"] == OPENING["tea"] - paid
        assert found["ann"] + found["ben"] == OPENING["ann"] + OPENING["ben"] - 10 * paid
        for _ in range(3):
            shell.stop(signal.SIGKILL)


def test_what_an_operator_sees(shell: Shell) -> None:
    def piped(command: str, data: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        options = {"cwd": shell.directory, "env": shell.environ, "timeout": 60}
        return subprocess.run([*BARREL, command, shop, "-", *OPS], input=data, capture_output=True, **options)

    shop = start_cluster(shell, "shop", 1)
    ask(shell, shop, "open_shop")
    assert "admin_nodes" in shell.run("backup", shop, "shop.backup", status=1)
    assert "is no backup of a cluster" in shell.run("backup", shop, "orders.py", *OPS, status=2)
    made = piped("backup")
    assert made.stderr.decode().splitlines()[-5:] == [
        "read 3 states of balance",
        "read 0 states of order",
        "read 1 entry of the map settings",
        "read 1 reminder",
        "the backup is complete",
    ]
    same = piped("restore", gzip.compress(made.stdout))
    assert same.returncode == 0 and b"restored 0 states of balance; 3 were there already" in same.stdout

    shell.run("entities", "backup", shop, "balance", "balances", *OPS)
    ask(shell, shop, "open_shop")
    shell.run("maps", "put", shop, "settings", '"currency"', '"USD"')
    (shell.directory / "shop.backup").write_bytes(made.stdout)
    text = shell.run("restore", shop, "shop.backup", *OPS, status=1)
    assert 'skipped balance "tea": it has another state' in text and "skipped 5 keys" in text
    assert 'skipped the map settings, key "currency"' in text and 'skipped the reminder "inventory"' in text
    assert 'skipped balance "ann"' in shell.run("entities", "restore", shop, "balance", "balances", *OPS, status=1)
    shell.run("restore", shop, "shop.backup", "--overwrite", *OPS)
    assert ask(shell, shop, "count") == {"paid": 0, **OPENING, "currency": "EUR"}
    shell.run("entities", "restore", shop, "balance", "balances", *OPS)


@pytest.mark.unix("links and named pipes")
def test_each_output_that_succeeds_can_be_restored(shell: Shell) -> None:
    def back_up(file: str, mode: str, *, shares_output: bool = False) -> subprocess.CompletedProcess[bytes]:
        with output.open(mode) as out:
            errors = subprocess.STDOUT if shares_output else subprocess.PIPE
            options = {"cwd": shell.directory, "env": shell.environ, "timeout": 60}
            return subprocess.run([*BARREL, "backup", shop, file, *OPS], stdout=out, stderr=errors, **options)

    shop, output = start_cluster(shell, "shop", 1), shell.directory / "output"
    ask(shell, shop, "open_shop")
    (shell.directory / "stdout").symlink_to("/dev/fd/1")  # as /dev/stdout, which a fault must not replace
    for file, mode in ("-", "ab"), ("stdout", "wb"):
        assert back_up(file, mode).returncode == 0
        assert "3 were there already" in shell.run("restore", shop, output.name, *OPS)
    whole = output.read_bytes()
    assert b"has content already" in back_up("-", "ab").stderr and output.read_bytes() == whole
    assert back_up("-", "wb", shares_output=True).returncode == 2 and b"standard error" in output.read_bytes()


@pytest.mark.unix("SIGTERM")
def test_sigterm_leaves_no_temporary_file(shell: Shell) -> None:
    (shell.directory / "busy.py").write_text(BUSY_APP)
    shell.start("shop@127.0.0.1", "--app", "busy:serve", "--admin-nodes", OPS[1])
    block_until((shell.directory / "began").exists, 60)
    folder = shell.directory / "backups"
    folder.mkdir()
    words = [*BARREL, "backup", "shop@127.0.0.1", folder / "shop.backup", *OPS]
    with subprocess.Popen(words, cwd=shell.directory, env=shell.environ, stderr=subprocess.PIPE) as command:
        block_until(lambda: any(folder.iterdir()), 60)
        command.terminate()
        command.terminate()  # as ``timeout`` does
        assert b"Traceback" not in command.communicate(timeout=60)[1]
    assert command.returncode == -signal.SIGTERM and not any(folder.iterdir())


def test_a_long_command_shows_its_progress(monkeypatch, capsys) -> None:
    clock = Namespace(now=0.0, monotonic=lambda: clock.now)
    monkeypatch.setattr(backup, "time", clock)
    report = backup.Report("restored", None)
    for done in range(1, 13):
        clock.now += 1
        report.advanced(Part("kind", "cart"), done, 12)
    lines = ["restored 5 of 12 states of cart so far", "restored 10 of 12 states of cart so far"]
    assert capsys.readouterr().err.splitlines() == lines


@pytest.mark.parametrize("is_terminal", [False, True])
def test_only_a_terminal_gets_an_explanation_of_zero_reminders(monkeypatch, capsys, is_terminal: bool) -> None:
    monkeypatch.setattr(sys.stderr, "isatty", lambda: is_terminal)
    report = backup.Report("read", sys.stdout)
    report.finished(Part("reminders", ""), 0, 0)
    report.finished(Part("reminders", ""), 2, 0)
    printed = capsys.readouterr()
    assert printed.out == "read 0 reminders\nread 2 reminders\n"
    assert printed.err == (f"{backup.NO_REMINDERS}\n" if is_terminal else "")
