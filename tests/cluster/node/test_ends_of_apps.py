"""A node says why it stops, and its peers learn whether its app has failed."""

import asyncio
import subprocess

import pytest

from barrel_p2p import export_observer
from harness.cli.shell import BARREL, Shell
from harness.waiting import until

pytestmark = pytest.mark.slow

APP = """
import asyncio, sys
from barrel_p2p import ChildSpec, Supervisor, receive

async def crash():
    raise ConnectionError("the database is down")

async def main(node):
    while len(node.members()) < 2 or not node.ready:
        await asyncio.sleep(0.05)
    await asyncio.sleep(0.5)
    {last_step}
"""
ENDS = {
    "returns": ("return", "has ended", False),
    "exits with 0": ("sys.exit(0)", "has ended", False),
    "exits with 3": ("sys.exit(3)", "has ended", True),
    "raises": ("await crash()", "has ended", True),
    "gives up": ("await Supervisor.start_link([ChildSpec('poll', crash)]); await receive()", "crashed too often", True),
}


@pytest.mark.parametrize(("last_step", "why", "has_failed"), ENDS.values(), ids=ENDS)
async def test_each_end_is_logged_and_only_a_failure_is_a_problem(cluster, tmp_path, last_step, why, has_failed):
    web = await cluster.node("web", cookie="secret")
    export_observer(web)
    shell = Shell(tmp_path)
    shell.environ["BARREL_DISCOVERY_DIR"] = str(web.options.discovery_dir)
    (tmp_path / "worker.py").write_text(APP.format(last_step=last_step))
    start = [*BARREL, "start", "worker@127.0.0.1", "--app", "worker:main", "--contact-nodes", web.name]
    options = {"cwd": tmp_path, "env": shell.environ, "capture_output": True, "text": True, "timeout": 120}
    done = await asyncio.to_thread(subprocess.run, start, **options)
    (line,) = [line for line in done.stderr.splitlines() if "worker@127.0.0.1 stops, because" in line]
    assert why in line
    assert line[:4].isdigit(), "a log in a file has the date"
    assert bool(done.returncode) == has_failed
    await until(lambda: len(web.members()) == 1)
    assert web.telemetry.metrics()["barrel_p2p.members.lost"].value == has_failed
    view = await asyncio.to_thread(shell.run, "top", web.name, "--once")
    assert ("its app has failed" in view) == has_failed
