"""The programs in ``examples/`` for the web, Django, orders, jobs and upstreams, run as their pages say."""

from __future__ import annotations

import ast
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from harness.cli.shell import BARREL
from harness.os_process import wait_until_frozen
from harness.paths import ROOT
from harness.waiting import block_until

pytestmark = pytest.mark.slow

Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Starts a program in ``tmp_path``. All programs end with the test."""
    environ = os.environ | {"TMPDIR": str(tmp_path)}
    with ExitStack() as stack:

        def start(*words: str) -> subprocess.Popen[str]:
            program = subprocess.Popen(
                [sys.executable, *words],
                cwd=tmp_path,
                env=environ,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
            )
            stack.enter_context(program)
            stack.callback(program.terminate)
            return program

        yield start


def line_with(program: subprocess.Popen[str], text: str) -> str:
    assert program.stdout is not None
    skipped = []
    for line in program.stdout:
        if text in line:
            return line
        skipped.append(line)
    pytest.fail(f"{program.args} has ended without {text!r}. Its last lines:\n{''.join(skipped[-60:])}")


def quoted(page: str, program: Path) -> bool:
    return f"```python\n# {program.name}\n{program.read_text()}```" in (ROOT / "docs" / "how-to" / page).read_text()


@pytest.mark.costly
def test_the_web_server_survives_the_death_of_the_node_that_it_calls(tmp_path: Path, start: Start) -> None:
    for program in (ROOT / "examples" / "web").glob("*.py"):
        shutil.copy(program, tmp_path)
    assert quoted("web.md", tmp_path / "web.py")

    def visits(server: str) -> Any:
        """The answer to a request, or the status of an error, or 0 if nobody listens yet."""
        try:
            with urllib.request.urlopen(f"{server}/home", timeout=20) as answer:
                return json.load(answer)["visits"]
        except urllib.error.HTTPError as error:
            return error.code
        except OSError:  # also while it restarts
            return 0

    def serve(*words: str) -> str:
        server = start("-m", "uvicorn", "web:app", "--port", "0", *words)
        url = re.search(r"http://\S+", line_with(server, "running on"))
        assert url is not None
        line_with(server, "startup complete")
        return url[0]

    counter = start("counter.py")
    line_with(counter, "counts")
    two_workers = serve("--workers", "2")
    block_until(lambda: visits(two_workers) == 1)
    assert [visits(two_workers) for _ in range(5)] == [2, 3, 4, 5, 6]
    counter.kill()
    block_until(lambda: visits(two_workers) == 503)
    line_with(start("counter.py"), "counts")
    block_until(lambda: visits(two_workers) == 1)

    reloading = serve("--reload")
    block_until(lambda: visits(reloading) == 2)
    web = tmp_path / "web.py"
    web.write_text(web.read_text().replace('{"page": page, "visits": await', '{"page": page, "visits": -await'))
    block_until(lambda: visits(reloading) < 0)


def test_django_calls_an_entity_from_forked_workers(tmp_path: Path, start: Start) -> None:
    example = ROOT / "examples" / "django"
    for program in example.glob("*.py"):
        shutil.copy(program, tmp_path)
    assert quoted("web.md", example / "shop.py")
    assert len(re.findall(r"(?m)^.*(barrel_p2p|cluster|Cart).*$", (example / "shop.py").read_text())) <= 5

    def add(item: str) -> Any:
        with urllib.request.urlopen(f"{url}/ann/{item}", data=b"", timeout=60) as answer:
            return json.load(answer)["items"]

    def clients() -> int:
        return len(list(tmp_path.glob("barrel-p2p-client-*")))

    line_with(start("carts.py"), "runs carts")
    words = ("--preload", "--workers", "2", "--bind", "127.0.0.1:0", "--no-control-socket", "shop:application")
    server = start("-m", "gunicorn", *words)
    url = re.findall(r"http://\S+", line_with(server, "Listening at"))[0]
    assert add("tea") == ["tea"]
    carts: list[list[str]] = []
    with ThreadPoolExecutor(4) as browsers:
        block_until(lambda: carts.extend(browsers.map(add, ["milk"] * 4)) or clients() == 2)
    assert sorted(map(len, carts)) == list(range(2, len(carts) + 2))

    server.terminate()
    said, _ = server.communicate(timeout=60)
    assert "Traceback" not in said, said
    assert clients() == 0  # each worker has stopped its node


def test_orders_stay_exact_when_their_caller_and_a_host_are_killed_together(tmp_path: Path, start: Start) -> None:
    for program in (ROOT / "examples" / "orders").glob("*.py"):
        shutil.copy(program, tmp_path)
    hosts = []
    for name in "one", "two", "three":
        options = "--app", "orders:Order,Balance", "--contact-nodes", "one@127.0.0.1"
        hosts.append(start(*BARREL[1:], "start", f"{name}@127.0.0.1", *options))
        line_with(hosts[-1], "is up")
    shop = start("shop.py")
    line_with(shop, "50 orders are placed")
    hosts[1].send_signal(signal.SIGSTOP)  # Orders pile up in the middle of their steps.
    wait_until_frozen(hosts[1].pid)
    time.sleep(1)
    shop.kill()
    hosts[1].kill()
    paid, teas, spent = map(int, re.findall(r"\d+", line_with(start("shop.py", "count"), "orders are paid")))
    assert paid > 0 and (teas, spent) == (paid, 10 * paid)


def test_the_guide_on_jobs_quotes_its_example_whose_class_is_short() -> None:
    source = "".join(path.read_text() for path in sorted((ROOT / "examples" / "jobs").glob("*.py")))
    blocks = re.findall(r"^```python\n(.*?)^```", (ROOT / "docs/guide/jobs.md").read_text(), re.MULTILINE | re.DOTALL)
    blocks = [block for block in blocks if "asyncio.run(" not in block]  # test_docs.py runs whole programs.
    assert blocks and all(" ".join(block.split()) in " ".join(source.split()) for block in blocks)
    assert len(source[source.index("class Job") : source.index("class Invoice")].strip().splitlines()) <= 40


@pytest.mark.costly
@pytest.mark.timeout(600)
def test_no_job_is_lost_or_billed_twice_under_twenty_kills(tmp_path: Path, start: Start) -> None:
    for program in (ROOT / "examples" / "jobs").glob("*.py"):
        shutil.copy(program, tmp_path)

    def host(name: str) -> subprocess.Popen[str]:
        contacts = "one@127.0.0.1,two@127.0.0.1" if hosts else "one@127.0.0.1"
        options = "--app", "jobs:host", "--contact-nodes", contacts, "--admin-nodes", "*@127.0.0.1"
        program = start(*BARREL[1:], "start", f"{name}@127.0.0.1", *options)
        line_with(program, "is up")
        threading.Thread(target=program.stdout.read, daemon=True).start()  # A full pipe would block it.
        return program

    hosts: dict[str, subprocess.Popen[str]] = {}
    for name in "one", "two", "three":
        hosts[name] = host(name)
    submitter = start("submit.py", "1000")
    line_with(submitter, "pages are converted")
    for name in random.choices(list(hosts), k=20):
        hosts[name].kill()
        hosts[name].wait()
        hosts[name] = host(name)
        time.sleep(1.5)
    summary = line_with(submitter, "jobs are done")
    done, billed = map(int, re.findall(r"\d+", summary)[:2])
    failed = ast.literal_eval(summary.partition("failed:")[2].strip())
    assert billed == 5 * done and done + len(failed) == 1001 and "broken.pdf" in failed
    assert done >= 950  # Kills alone may use up the attempts of a job.


def test_the_upstreams_are_never_empty_and_never_lack_a_healthy_worker(tmp_path: Path, start: Start) -> None:
    shutil.copy(ROOT / "examples" / "upstreams" / "upstreams.py", tmp_path)
    weights = {"one@127.0.0.1": "1"}  # of the workers that must be in each list

    def node(name: str, app: str) -> subprocess.Popen[str]:
        options = ("--contact-nodes", "one@127.0.0.1", "--lease-ms", "4000")
        program = start(*BARREL[1:], "start", f"{name}@127.0.0.1", "--app", f"upstreams:{app}", *options)
        line_with(program, " is up")
        return program

    def follow(agent: subprocess.Popen[str], healthy: set[str]) -> None:
        """Check each list of the agent, until it has ``weights``."""
        while True:
            listed = dict(word.split("=") for word in line_with(agent, "upstreams:").split()[1:])
            assert healthy <= listed.keys()
            if listed == weights:
                return

    def answers() -> list[str]:
        addresses = re.findall(r"server (\S+) weight=\d+;", (tmp_path / "upstreams.conf").read_text())
        return [urllib.request.urlopen(f"http://{address}").read().decode() for address in addresses]

    node("one", "worker")
    agent = node("agent", "agent")
    follow(agent, set(weights))
    workers = {}
    for name in ("two", "three"):
        healthy = set(weights)
        workers[name] = node(name, "worker")
        weights[f"{name}@127.0.0.1"] = "1"
        follow(agent, healthy)
    assert len(set(answers())) == 3

    assert start("upstreams.py", "two@127.0.0.1", "5").wait() == 0
    weights["two@127.0.0.1"] = "5"
    follow(agent, set(weights))

    agent.terminate()
    agent.wait()
    agent = node("agent", "agent")
    follow(agent, set(weights))

    for name, end in (("two", signal.SIGTERM), ("three", signal.SIGKILL)):
        workers[name].send_signal(end)
        del weights[f"{name}@127.0.0.1"]
        follow(agent, set(weights))
    assert len(answers()) == 1
