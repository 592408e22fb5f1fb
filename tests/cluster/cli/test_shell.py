"""``barrel shell`` and ``barrel call --server``, as a user types them."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator

import pytest

from barrel_p2p.membership.service import Membership
from harness.cli.shell import BARREL, Shell
from harness.cli.terminal import Terminal
from harness.cluster import COOKIE
from harness.internals import service_of
from harness.paths import ROOT
from harness.waiting import until

pytestmark = pytest.mark.slow

BOB = "bob@127.0.0.1"
WITHOUT_IPYTHON = [
    sys.executable,
    "-c",
    "import sys; sys.modules['IPython'] = None\nfrom barrel_p2p.cli.main import main; raise SystemExit(main())",
]
PROMPTS = [pytest.param(BARREL, "In [1]: ", id="ipython"), pytest.param(WITHOUT_IPYTHON, ">>> ", id="python")]
VISITS = """
from barrel_p2p import receive
from counter import Visits

async def main(node):
    await Visits.start_link(name="visits")
    await receive()
"""


@pytest.fixture(scope="module")
def shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shell]:
    directory = tmp_path_factory.mktemp("shell")
    (directory / "counter.py").write_text((ROOT / "examples" / "web" / "counter.py").read_text())
    (directory / "shop.py").write_text(VISITS)
    with Shell(directory) as shell:
        shell.start(BOB, "--app", "shop:main")
        yield shell


def test_a_call_to_a_server(shell: Shell) -> None:
    assert shell.run("call", BOB, "--server", "visits", '"call"') == "1\n"
    assert "nobody" in shell.run("call", BOB, "--server", "nobody", "1", status=1)
    assert "takes one request" in shell.run("call", BOB, "--server", "visits", "1", "2", status=2)


@pytest.mark.parametrize(("command", "prompt"), PROMPTS)
def test_the_prompt_awaits_and_knows_the_cluster(command: list[str], prompt: str, shell: Shell) -> None:
    environ = shell.environ | {"IPYTHONDIR": str(shell.directory)}
    with Terminal([*command, "shell", BOB], cwd=shell.directory, env=environ) as terminal:
        assert f"has joined the cluster of {BOB}" in terminal.until(prompt)
        terminal.type(f'"visits", await call(("visits", target), "{prompt}")\r')
        terminal.until("('visits', 1)")
        terminal.type("node.active_view()\r")
        terminal.until(f"[Atom('{BOB}')]")
        terminal.type("send(self_pid(), 6 * 7), await receive()\r")
        terminal.until("(None, 42)")
        terminal.type('print("now", "waiting") or await receive()\r')
        terminal.until("now waiting")
        terminal.type("\x03")  # Ctrl-C
        terminal.until("KeyboardInterrupt")
        terminal.type("1 / 0\r")
        terminal.until("ZeroDivisionError")
        terminal.type("exit()\r")
        assert terminal.wait() == 0


def test_a_program_from_a_pipe(shell: Shell) -> None:
    def run(text: str) -> tuple[int, str]:
        done = subprocess.run(
            [*BARREL, "shell", BOB], input=text, cwd=shell.directory, env=shell.environ, capture_output=True, text=True
        )
        return done.returncode, done.stdout + done.stderr

    assert run('for n in (1, 2):\n    print(await call(("visits", target), "pipe"))\n') == (0, "1\n2\n")
    assert [run(f"import sys; sys.exit({status})") for status in (0, 5)] == [(0, ""), (5, "")]
    status, text = run("1 / 0")
    assert status == 1 and text.startswith('Traceback (most recent call last):\n  File "<stdin>", line 1')


async def test_a_shell_with_a_name_is_no_member_and_owns_no_keys(cluster, tmp_path) -> None:
    nodes = await cluster.neighbours("alice", "carol")

    async def view():
        await until(lambda: all(service_of(node, Membership).table.alive("ops@127.0.0.1") for node in nodes))
        return [name for node in nodes for name in (*node.members(), *map(node.placement.place, range(100)))]

    nodes[0].export(view, module="shop")
    program = """names = await node.rpc(target, "shop", "view", [], timeout=30)
print(*sorted({*names, *node.members(), *map(node.placement.place, range(100))}))
"""
    command = [*BARREL, "shell", nodes[0].name, "--as", "ops@127.0.0.1", "--discovery-dir", tmp_path / "discovery"]
    variables = os.environ | {"BARREL_COOKIE": COOKIE, "XDG_DATA_HOME": str(tmp_path)}
    done = await asyncio.to_thread(
        subprocess.run, command, input=program, env=variables, capture_output=True, text=True
    )
    assert done.stdout == "alice@127.0.0.1 carol@127.0.0.1\n", done.stderr


def test_the_prompt_imports_from_the_working_directory(shell: Shell) -> None:
    environ = shell.environ | {"PYTHONSAFEPATH": "1"}  # as for the installed command
    subprocess.run([*BARREL, "shell", BOB], input=b"import shop", cwd=shell.directory, env=environ, check=True)
