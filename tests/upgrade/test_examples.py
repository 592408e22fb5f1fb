"""The programs of the last release run on today's code: its ``examples/``, and the programs on its pages.

A program is left out while today's version has the same one and other tests run it. ``TEST_ALL_RELEASES=1`` runs
those as well.
"""

from __future__ import annotations

import asyncio
import doctest
import json
import os
import re
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.request import Request

import pytest
from websockets.sync.client import connect

from barrel_p2p import Node, call
from harness.erlang.elixir import Elixir
from harness.erlang.nodes import Epmd, Erlang
from harness.net.ports import reserve_port
from harness.waiting import block_until, until
from upgrade.breaks import BREAKS
from upgrade.programs import Program, programs
from upgrade.releases import COMMITS, TODAY, TRIES_ALL, Release, built

COOKIE = "my secret"  # of the programs
BARREL = ("-m", "barrel_p2p.cli")


class Stage(ExitStack):
    """A directory with the files of a program. All processes that start there end with the test."""

    def __init__(self, program: Program, directory: Path) -> None:
        super().__init__()
        self.program, self.directory = program, directory
        self.environ = {name: value for name, value in os.environ.items() if not name.startswith("BARREL_")}
        for name, source in program.files.items():
            (directory / name).write_text(source)

    def start(self, *words: str) -> subprocess.Popen[str]:
        """Start today's Python. Its errors go to the test's output."""
        process = subprocess.Popen(
            [sys.executable, "-u", *words],
            cwd=self.directory,
            env=self.environ,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        self.enter_context(process)
        self.callback(_end_group, process)
        return process

    def run(self, *words: str) -> str:
        process = self.start(*words)
        printed, _ = process.communicate()
        assert process.returncode == 0, printed
        return printed

    def node(self, name: str, app: str) -> None:
        self.environ["BARREL_COOKIE"] = COOKIE
        line_with(self.start(*BARREL, "start", name, "--app", app), " is up")

    def erlang(self, kind: type[Erlang], name: str, cookie: str) -> Any:
        epmd = self.enter_context(Epmd())
        self.environ["ERL_EPMD_PORT"] = str(epmd.port)
        erlang = self.enter_context(kind(epmd, name))
        erlang.eval(f"erlang:set_cookie('{cookie}').")
        return erlang

    def visit(self, name: str, story: Callable[[Node], Any], *, has_cookie: bool = True) -> Any:
        """Join the node ``name``, and run ``story`` on the visitor."""

        async def main() -> Any:
            data = self.directory / "data"
            options = {"data_dir": data / "visitor", "discovery_dir": data / "discovery"}
            if has_cookie:  # Otherwise both nodes use the secret of the user.
                options["cookie"] = COOKIE
            await until((data / "discovery" / f"{name}.endpoint").exists, 90)
            async with Node("visitor@127.0.0.1", **options) as node:
                await node.join(name)
                return await story(node)

        return asyncio.run(main())


def _end_group(process: subprocess.Popen[str]) -> None:
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)


def line_with(process: subprocess.Popen[str], text: str) -> None:
    assert any(text in line for line in process.stdout), f"{process.args} ended and never printed {text!r}"


def get(url: str | Request) -> str | None:
    """The answer of a web server, or None if nobody listens yet."""
    try:
        with urllib.request.urlopen(url, timeout=30) as answer:
            return answer.read().decode()
    except urllib.error.URLError as error:
        if isinstance(error.reason, ConnectionRefusedError):
            return None
        raise


# --- how each program is used -----------------------------------------------------------------------------------------


def alone(stage: Stage) -> None:
    (name,) = stage.program.files
    printed = stage.run(*(("-m", "pytest", name) if name.startswith("test_") else (name,)))
    if stated := stage.program.stated():
        flags = doctest.ELLIPSIS | doctest.DONT_ACCEPT_TRUE_FOR_1
        assert doctest.OutputChecker().check_output(stated, printed, flags), f"it stated\n{stated}but prints\n{printed}"


def demo(stage: Stage) -> None:
    assert re.search(r"^All \d+ steps (happened|passed)", stage.run("demo.py"), re.MULTILINE)


def orders(stage: Stage) -> None:
    stage.environ["BARREL_COOKIE"] = COOKIE
    for name in "one", "two", "three":
        words = "start", f"{name}@127.0.0.1", "--app", "orders:Order,Balance", "--contact-nodes", "one@127.0.0.1"
        line_with(stage.start(*BARREL, *words), " is up")
    paid, gone, spent = map(int, re.findall(r"\d+", stage.run("shop.py").splitlines()[-1]))
    assert paid == gone == spent / 10 > 0


def jobs(stage: Stage) -> None:
    stage.environ |= {"BARREL_CONTACT_NODES": "one@127.0.0.1", "BARREL_ADMIN_NODES": "*@127.0.0.1"}
    for name in "one", "two", "three":
        stage.node(f"{name}@127.0.0.1", "jobs:host")
    assert stage.run("submit.py", "10").endswith("10 jobs are done, 50 pages are billed, failed: ['broken.pdf']\n")


def devices(stage: Stage) -> None:
    stage.environ |= {"BARREL_COOKIE": COOKIE, "SILENCE": "30", "DEVICES": "1"}
    host = stage.start(*BARREL, "start", "one@127.0.0.1", "--app", "devices:Device")
    line_with(host, " is up")
    stage.run("fleet.py")
    line_with(host, "device-0 is offline")


def demo_with_exact_output(stage: Stage) -> None:
    assert stage.run("demo.py") in stage.program.promised


def agents(stage: Stage) -> None:
    if "demo.py" in stage.program.files:
        return demo_with_exact_output(stage)
    port = reserve_port()
    stage.environ |= {"BARREL_NAME": "one@127.0.0.1", "BARREL_COOKIE": COOKIE}
    stage.start("-m", "uvicorn", "agents:app", "--port", str(port))
    block_until(lambda: get(f"http://127.0.0.1:{port}/ann/status"), 90)
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/ann/ask?question=tea", b"", timeout=60) as answer:
        assert answer.read()
    assert json.loads(get(f"http://127.0.0.1:{port}/ann/status"))["history"]


def chat(stage: Stage) -> None:
    if "demo.py" in stage.program.files:
        return demo_with_exact_output(stage)
    port = reserve_port()
    stage.environ["BARREL_CONTACT_NODES"] = "one@127.0.0.1"
    stage.node("one@127.0.0.1", "chat:Room")
    stage.start("-m", "uvicorn", "chat:app", "--port", str(port))
    block_until(lambda: get(f"http://127.0.0.1:{port}/openapi.json"), 90)
    with connect(f"ws://127.0.0.1:{port}/chat?room=tea&user=ann", proxy=None, open_timeout=60) as socket:
        socket.send(json.dumps({"id": "1", "text": "hello"}))
        assert any(json.loads(update).get("lines") == [["1", "ann", "hello"]] for update in socket)


def relay(stage: Stage) -> None:
    assert [stage.run("swap.py"), stage.run("watchdog.py")] == stage.program.promised


def two_machines(stage: Stage) -> None:
    """One worker stands for both machines."""
    source = stage.program.files["archive.py"]
    (stage.directory / "archive.py").write_text(source.replace("port=9100", "port=0"))
    (stage.directory / "files").mkdir()
    stage.environ["BARREL_CONTACT_NODES"] = "archive@127.0.0.1"
    stage.node("archive@127.0.0.1", "archive:main")
    stage.visit("archive@127.0.0.1", lambda node: until(lambda: node.registry.lookup("archive"), 90))
    stored = stage.run("upload.py", "upload.py").removeprefix("archive@127.0.0.1 has ").strip()
    assert (stage.directory / stored).read_text() == stage.program.files["upload.py"]


def counter(stage: Stage) -> None:
    stage.start("bob.py")
    bob = "bob@127.0.0.1"
    assert stage.visit(bob, lambda node: call(("counter", bob), 42, timeout=30), has_cookie=False) == 42


def gateway(stage: Stage) -> None:
    first, port = "one@127.0.0.1", reserve_port()
    stage.environ |= {"BARREL_CONTACT_NODES": first, "BARREL_ADMIN_NODES": "*@127.0.0.1"}
    stage.environ |= {"MODEL": "echo", "VERSION": "1"}
    for name in "one", "two", "three":
        stage.node(f"{name}@127.0.0.1", "worker:main")
    stage.visit(first, lambda node: until(lambda: len(node.registry.lookup("models")) == 3, 90))
    stage.run(*BARREL, "maps", "put", first, "routes", '"echo"', '{"stable": 1}')
    stage.run(*BARREL, "maps", "put", first, "limits", '"acme"', '{"per_minute": 600, "at_once": 3}')
    stage.start("-m", "uvicorn", "front:app", "--port", str(port))
    front = f"http://127.0.0.1:{port}"
    block_until(lambda: get(f"{front}/openapi.json"), 90)
    session = json.loads(get(Request(f"{front}/sessions?tenant=acme&user=ann", method="POST")))
    assert get(Request(f"{front}/generate/echo?session={session}&prompt=green+tea", method="POST")) == "green tea "
    batch = f"{front}/batches/low/menu?session={session}&model=echo"
    get(Request(batch, b'["tea", "jam"]', {"Content-Type": "application/json"}, method="PUT"))
    block_until(lambda: json.loads(get(batch))["answers"] == ["tea ", "jam "], 90)


def deploy(stage: Stage) -> None:
    async def ask(node: Node) -> str:
        await until(lambda: node.registry.lookup("prices"))
        return await call(node.registry.lookup("prices")[0].pid, "cocoa", timeout=30)

    stage.node("shop@127.0.0.1", "shop:main")
    assert stage.visit("shop@127.0.0.1", ask) == "5 euros for cocoa, says shop@127.0.0.1"


def fleet(stage: Stage) -> None:
    port = reserve_port()
    stage.environ |= {"BARREL_COOKIE": COOKIE, "BARREL_CONTACT_NODES": "gateway@127.0.0.1"}
    stage.start("-m", "uvicorn", "gateway:app", "--port", str(port))
    block_until(lambda: get(f"http://127.0.0.1:{port}/cluster/healthz"), 90)
    stage.node("one@127.0.0.1", "worker:main")
    stage.visit("gateway@127.0.0.1", lambda node: until(lambda: node.registry.lookup("prices"), 90))
    assert json.loads(get(f"http://127.0.0.1:{port}/price/tea")) == {"cents_each": 400, "worker": "one@127.0.0.1"}


def web(stage: Stage) -> None:
    line_with(stage.start("counter.py"), "counts")
    port = reserve_port()
    stage.start("-m", "uvicorn", "web:app", "--port", str(port))
    block_until(lambda: get(f"http://127.0.0.1:{port}/home"), 90)
    assert json.loads(get(f"http://127.0.0.1:{port}/home")) == {"page": "home", "visits": 2}


def django(stage: Stage) -> None:
    line_with(stage.start("carts.py"), "runs carts")
    port = reserve_port()
    stage.start("-m", "gunicorn", "--bind", f"127.0.0.1:{port}", "--no-control-socket", "shop:application")
    block_until(lambda: get(Request(f"http://127.0.0.1:{port}/ann/tea", method="POST")), 90)
    assert json.loads(get(Request(f"http://127.0.0.1:{port}/ann/jam", method="POST")))["items"] == ["tea", "jam"]


def channels(stage: Stage) -> None:
    stage.run(*BARREL, "cookie", "cookie")
    (stage.directory / "chat.html").write_text("the page")
    port = reserve_port()
    stage.start("-m", "uvicorn", "chat:application", "--port", str(port))
    block_until(lambda: get(f"http://127.0.0.1:{port}/tea") == "the page", 90)


def upstreams(stage: Stage) -> None:
    stage.environ["BARREL_CONTACT_NODES"] = "one@127.0.0.1"
    stage.node("one@127.0.0.1", "upstreams:worker")
    agent = stage.start(*BARREL, "start", "agent@127.0.0.1", "--app", "upstreams:agent")
    line_with(agent, "one@127.0.0.1=1")
    stage.run("upstreams.py", "one@127.0.0.1", "5")
    line_with(agent, "one@127.0.0.1=5")


def on_this_machine(stage: Stage) -> None:
    """Start a program that is meant for another address, and runs for ever."""
    for secret in "cookie", "cluster-secret":
        stage.run(*BARREL, "cookie", secret)
    (source,) = stage.program.files.values()
    source = re.sub(r"10\.0\.0\.\d|4433|15432", lambda old: "127.0.0.1" if "." in old[0] else "0", source)
    line_with(
        stage.start("-c", source.replace("await asyncio.Event()", "print('runs'); await asyncio.Event()")), "runs"
    )


def beside_erlang(stage: Stage) -> None:
    erlang = stage.erlang(Erlang, "erl", "secret")
    erlang.eval("register(echo, spawn(fun L() -> receive {From, M} -> From ! {echo, M}, L() end end)).")
    erlang.eval("global:register_name(echo, whereis(echo)).")
    line_with(stage.start(*stage.program.files), "(Atom('echo'), Atom('hello'))")


def phoenix(stage: Stage) -> None:
    elixir = stage.erlang(Elixir, "shop", "secret of the shop")
    elixir.compile("shop.ex")
    start = "{:ok, _} = :pg.start(Phoenix.PubSub); {:ok, _} = Shop.Topics.start(Shop.PubSub.Adapter, home)"
    elixir.eval_elixir(start)
    clerk = stage.start("clerk.py")
    members = "length(pg:get_members('Elixir.Phoenix.PubSub', 'Elixir.Shop.PubSub.Adapter'))."
    block_until(lambda: elixir.eval(members) == "2", 90)
    said = '%{event: "said", payload: %{text: "a cup of tea"}}'
    elixir.eval_elixir(f'Shop.Topics.broadcast(Shop.PubSub.Adapter, "room:lobby", {said})')
    line_with(clerk, "heard: a cup of tea")


#: By place, or by page and file. All other programs run alone.
STORIES: dict[str, Callable[[Stage], None]] = {
    "examples/agents": agents,
    "examples/channels": channels,
    "examples/chat": chat,
    "examples/demo": demo,
    "examples/deploy": deploy,
    "examples/devices": devices,
    "examples/django": django,
    "examples/fleet": fleet,
    "examples/gateway": gateway,
    "examples/jobs": jobs,
    "examples/orders": orders,
    "examples/phoenix": phoenix,
    "examples/relay": relay,
    "examples/upstreams": upstreams,
    "examples/web": web,
    "docs/how-to/streams.md db.py": on_this_machine,
    "docs/how-to/streams.md web.py": on_this_machine,
    "docs/guide/two-machines.md": two_machines,
    "docs/how-to/erlang-cluster.md join.py": beside_erlang,
    "docs/how-to/erlang-cluster.md member.py": beside_erlang,
    "docs/reference/programs.md bob.py": counter,
}
NEEDS_A_MODEL = "examples/embeddings"
SHOW_A_CRASH = re.compile(r'raise ValueError\(f?"(page|.*paper)')


def key(program: Program) -> str:
    page, _, line = program.place.partition(":")
    return f"{page} {next(iter(program.files))}" if line else page


def distinct() -> Iterator[Any]:
    seen = {program.code() for program in programs(TODAY.tree)}
    if TRIES_ALL:
        seen.clear()
    for program in programs(built(COMMITS[-1]).tree):
        if program.code() not in seen and program.place != NEEDS_A_MODEL:
            seen.add(program.code())
            yield pytest.param(program, id=program.place)


def upgraded(program: Program) -> Program:
    """The program with the changes that the changelog asks of it."""
    files = program.files
    changes = (each.programs.get(program.place, each.programs.get(key(program))) for each in BREAKS)
    for old, new in filter(None, changes):
        assert any(old in source for source in files.values())
        files = {name: source.replace(old, new) for name, source in files.items()}
    return replace(program, files=files)


@pytest.mark.parametrize("program", list(distinct()))
def test_program(program: Program, tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with Stage(upgraded(program), tmp_path) as stage:
        STORIES.get(key(program), alone)(stage)
    errors = capfd.readouterr().err
    shows_a_crash = any(map(SHOW_A_CRASH.search, program.files.values()))
    if (
        "KeyboardInterrupt" not in errors and not shows_a_crash
    ):  # Python prints a traceback for the Ctrl-C of a tutorial
        assert "Traceback" not in errors and "never retrieved" not in errors, errors


def test_the_programs_of_a_release_are_found(last_release: Release) -> None:
    found = {key(program) for program in programs(last_release.tree)}
    assert {"README.md main.py", "examples/chat"} <= found
    assert any(place.startswith("docs/how-to/test-a-cluster.md test_") for place in found)
    assert STORIES.keys() <= found, "a page has moved, so its program would run without its story"
