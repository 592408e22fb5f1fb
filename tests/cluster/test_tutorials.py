"""The tutorials, told with their own programs, must print what they promise."""

from __future__ import annotations

import json
import os
import re
import select
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from harness.cli.shell import BARREL
from harness.paths import ROOT
from harness.waiting import block_until


def blocks(page: str, language: str) -> list[str]:
    text = (ROOT / "docs" / "guide" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```", text, re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize(
    ("page", "example"),
    [
        ("examples/chat/README.md", "chat/chat.py"),
        ("examples/agents/README.md", "agents/agents.py"),
        ("docs/how-to/fleet.md", "fleet/worker.py"),
    ],
)
def test_a_page_quotes_its_example(page: str, example: str) -> None:
    program = (ROOT / "examples" / example).read_text()
    found = re.findall(r"^```python\n(.*?)^```", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    quoted = [code for code in found if "asyncio.run(" not in code]
    assert quoted and all(code in program for code in quoted)


class Prompt:
    """``barrel shell`` in a terminal."""

    def __init__(self, terminal: int) -> None:
        self._terminal = terminal
        self._read()

    def _read(self) -> list[str]:
        text = b""
        while not text.endswith(b">>> "):
            assert select.select([self._terminal], [], [], 60)[0], text
            text += os.read(self._terminal, 4096)
        return text.decode().splitlines()[1:-1]

    def enter(self, line: str, promised: str) -> None:
        """A reader takes seconds to type, in which changes spread. So an outdated answer is asked for again."""

        def answers() -> bool:
            os.write(self._terminal, f"{line}\n".encode())
            printed = self._read()
            print(line, printed)
            assert not any("Traceback" in one for one in printed)
            return not promised or promised in printed

        block_until(answers, 60)


@pytest.mark.slow
def test_first_cluster(tmp_path: Path) -> None:
    """Types each command and each line of the page."""
    (program,) = blocks("first-cluster.md", "python")
    (tmp_path / "greeter.py").write_text(program)
    (tmp_path / "IPython.py").write_text("raise ImportError")  # the page shows the plain prompt
    session = "".join(blocks("first-cluster.md", "(?:console|pycon)"))
    environ = os.environ | {"XDG_DATA_HOME": str(tmp_path), "PYTHONPATH": str(tmp_path), "TERM": "dumb"}
    exported: dict[str, str] = {}
    jobs = []

    def barrel(words: list[str], **options: Any) -> subprocess.Popen[bytes]:
        process = stack.enter_context(subprocess.Popen([*BARREL, *words], cwd=tmp_path, **options))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        ours, theirs = os.openpty()
        stack.callback(os.close, ours)
        stack.callback(os.close, theirs)
        for line, promised in re.findall(r"^([$>].*)\n([^$>].*)?", session, re.MULTILINE):
            match line.split():
                case ["$", "export", *settings]:
                    exported = dict(setting.split("=") for setting in settings)
                case ["$", "barrel", *words, "&"]:
                    jobs.append(barrel(words, env=environ | exported, stdout=subprocess.PIPE))
                    assert b"is up" in jobs[-1].stdout.readline()
                case ["$", "barrel", *words]:
                    barrel(words, env=environ, stdin=theirs, stdout=theirs, stderr=theirs)
                    prompt = Prompt(ours)
                case ["$", "kill", "-9", job]:
                    jobs[int(job[1:]) - 1].kill()
                case _:
                    prompt.enter(line.removeprefix(">>> "), promised)


VOTERS = """
@app.post("/voters")
async def voters():
    return sum(host.votes for host in await node.entities.hosts(Cart))
"""


@pytest.mark.slow
def test_the_web_service_keeps_its_cart_when_its_node_is_killed(tmp_path: Path) -> None:
    """Follows the commands of the page, but on free ports."""
    (program,) = blocks("web-service.md", "python")
    (tmp_path / "shop.py").write_text(program + VOTERS)
    session = "".join(blocks("web-service.md", "console"))

    with ExitStack() as stack:
        servers: dict[str, subprocess.Popen[str]] = {}
        ports: dict[str, str] = {}
        for name, app, port in re.findall(r"NODE=(\w+) uvicorn (\S+) --port (\d+) &", session):
            servers[port] = stack.enter_context(
                subprocess.Popen(
                    [sys.executable, "-m", "uvicorn", app, "--port", "0"],
                    cwd=tmp_path,
                    env=os.environ | {"NODE": name},
                    stdout=subprocess.PIPE,
                    stderr=subprocess.STDOUT,
                    text=True,
                )
            )
            ports[f"{name}@127.0.0.1"] = port
            stack.callback(servers[port].kill)
        urls = {}
        for port, server in servers.items():
            assert server.stdout is not None
            urls[port] = next(line for line in server.stdout if "Uvicorn running" in line).split()[4]

        def post(port: str, path: str) -> Any:
            """The answer, the reason of a refusal, or None for status 503."""
            try:
                with urllib.request.urlopen(urls[port] + path, data=b"", timeout=60) as answer:
                    return json.load(answer)
            except urllib.error.HTTPError as error:
                with error:
                    if error.code == 409:
                        return json.load(error)["detail"]
                    assert error.code == 503
                return None

        *before, (_, path, promised) = re.findall(r"localhost:(\d+)(\S+)\n(.*)", session)
        answers = [post(port, path) for port, path, _ in before]
        assert [answer["items"] for answer in answers] == [json.loads(shown)["items"] for *_, shown in before]

        assert post(*before[0][:2]) == "the cart has tea already"

        # A reader takes seconds to type, in which the first host shares the states with the others.
        block_until(lambda: all(post(port, "/voters") == 3 for port in servers), 60)
        doomed = ports[answers[-1]["node"]]
        servers[doomed].kill()
        servers[doomed].wait()
        survivor = next(port for port in servers if port != doomed)
        answer = block_until(lambda: post(survivor, path), 60)  # safe to retry: a dead node handles nothing
        assert answer["items"] == json.loads(promised)["items"]
        assert ports[answer["node"]] != doomed
