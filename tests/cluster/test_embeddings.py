"""``examples/embeddings`` with its real model, which the first run downloads."""

import json
import math
import os
import re
import signal
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from urllib.request import urlopen

import pytest

from harness import needs
from harness.net.ports import reserve_port
from harness.os_process import Command
from harness.paths import ROOT
from harness.waiting import block_until

pytestmark = pytest.mark.slow

EXAMPLE = ROOT / "examples" / "embeddings"
TEXTS = [f"tea+number+{number}" for number in range(8)]


class Service:
    def __init__(self, stack, directory):
        self.stack = stack
        self.directory = directory
        self.port = reserve_port()

    def start(self, name, *words, **environ):
        environ = os.environ | environ | {"PYTHONPATH": str(EXAMPLE)}
        log = self.directory / f"{name}.log"
        program = Command(name, [sys.executable, *words], log=log, timeout=200, cwd=self.directory, env=environ)
        self.stack.enter_context(program)
        self.stack.callback(program.terminate)
        return program

    def run(self, *words, **environ):
        """Return what the example prints until it serves."""
        program = self.start("run", EXAMPLE / "run.py", "--port", str(self.port), *words, **environ)
        printed = ""
        while "Ctrl-C stops all" not in printed:
            printed += program.line() + "\n"
        return printed

    def add_worker(self, name):
        node = f"{name}@127.0.0.1"
        self.start(
            name, "-m", "barrel_p2p.cli", "start", node, "--app", "worker:main", "--contact-nodes", "front@127.0.0.1"
        )
        block_until(lambda: node in self.get("workers"), 120)

    def get(self, path):
        with urlopen(f"http://127.0.0.1:{self.port}/{path}", timeout=60) as answer:
            return json.load(answer)


@pytest.fixture
def service(tmp_path):
    with ExitStack() as stack:
        yield Service(stack, tmp_path)


def test_neither_a_kill_nor_a_rolling_update_fails_a_request(service):
    printed = service.run()
    near, far = map(float, re.findall(r"similarity .* is (\S+)", printed))
    assert near > far + 0.2
    one, two = map(int, re.search(r"ids (\d+) and (\d+)", printed).groups())
    alone = {text: service.get(f"embed?text={text}") for text in TEXTS}
    errors = []  # of each answer, as a distance from the vector that its text has without a batch
    done = threading.Event()

    def customer(text):
        while not done.wait(0.05):
            errors.append(math.dist(service.get(f"embed?text={text}"), alone[text]))

    def serve_more():
        goal = len(errors) + 50
        block_until(lambda: len(errors) > goal, 60)

    with ThreadPoolExecutor(len(TEXTS)) as threads:
        customers = [threads.submit(customer, text) for text in TEXTS]
        try:
            serve_more()
            os.kill(one, signal.SIGKILL)
            serve_more()
            service.add_worker("three")
            os.kill(two, signal.SIGTERM)
            block_until(lambda: "two@127.0.0.1" not in service.get("workers"), 60)
            serve_more()
        finally:
            done.set()
            for each in customers:
                each.result()
    assert max(errors) < 0.001


@pytest.mark.costly
def test_elixir_calls_the_pool(service, epmd):
    needs.program("elixir")
    assert "Elixir has got a vector of 384 numbers" in service.run("--elixir", **epmd.environment)


def test_the_page_quotes_the_example():
    page = (ROOT / "docs" / "how-to" / "serve-a-model.md").read_text()
    code = "".join(file.read_text() for file in EXAMPLE.iterdir() if file.is_file())
    blocks = re.findall(r"```(?:python|elixir)\n(.*?)```", page, re.DOTALL)
    blocks = [block for block in blocks if "def weights" not in block]  # test_recipes.py runs it
    assert len(blocks) == 3
    assert [block for block in blocks if block not in code] == []
