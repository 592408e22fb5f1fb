"""Today's node beside a real node of each release."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import Atom, HandshakeError, call
from barrel_p2p.distribution.announcement import OURS
from harness.cluster import Cluster, run
from harness.internals import kernel_of
from harness.logs import warnings_in
from harness.os_process import Command
from harness.waiting import until
from upgrade.releases import TODAY, V0_1_0, V0_2_0, V0_3_0, V0_4_0, Release, built, needs_release
from upgrade.running import REFUSES_VERSION_3, Program, barrel

BILLING = Atom("billing@127.0.0.1")

#: A node that joins each node whose name it reads, and ends with its input.
PROGRAM = """
import asyncio, json, sys
from barrel_p2p import GenServer, Node, whereis

class Names(GenServer):
    async def handle_call(self, names, from_):
        return [name for name in names if name in node._kernel.signals_in._receivers or whereis(name)]

async def main():
    global node
    async with Node(sys.argv[1], **json.loads(sys.argv[2])) as node:
        await Names.start(name="names")
        print("up", flush=True)
        while name := (await asyncio.to_thread(sys.stdin.readline)).strip():
            await asyncio.gather(node.join(name), return_exceptions=True)

asyncio.run(main())
"""


@pytest.fixture(params=["barrel_p2p", "inet_tcp"])
def options(request: pytest.FixtureRequest) -> dict[str, Any]:
    epmd = {"epmd_port": request.getfixturevalue("epmd").port} if request.param == "inet_tcp" else {}
    return {"proto_dist": request.param, **epmd}


@asynccontextmanager
async def started(release: Release, options: dict[str, Any]) -> AsyncIterator[Command]:
    with Command(BILLING, [release.python, "-c", PROGRAM, BILLING, json.dumps(options)]) as program:
        await asyncio.to_thread(program.await_start, "up")
        yield program


def features_asked_for(release: Release) -> set[str]:
    """By their values, which travel. Their names are private to a release."""
    sources = "".join(file.read_text() for file in (release.tree / "src").rglob("*.py"))
    definition = (release.tree / "src/barrel_p2p/distribution/announcement.py").read_text()
    values = dict(re.findall(r'([A-Z_]+) = "(\w+)"', definition))
    return {values[name] for name in re.findall(r"(?<!``)\bFeature\.([A-Z_]+)", sources)}  # not in docstrings


@pytest.mark.parametrize("it_dials", [True, False])
def test_a_node_of_the_last_release_serves_what_it_announces(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, last_release: Release, options: dict[str, Any], it_dials: bool
) -> None:
    async def story(cluster: Cluster) -> None:
        orders = await cluster.node("orders", **options)
        async with started(last_release, cluster.options("billing", **options)) as program:
            if it_dials:
                program.tell(orders.name)
            else:
                await orders.join(BILLING)
            await until(lambda: BILLING in orders.active_view())
            theirs = kernel_of(orders).connections.open[BILLING].announcement
            assert theirs.newest == OURS.newest - 1
            assert kernel_of(orders).channel(BILLING).auth_version == (None if "epmd_port" in options else 2)
            assert features_asked_for(last_release) <= OURS.features
            await until(lambda: BILLING in orders.members())
            assert set(await call(("names", BILLING), sorted(OURS.features), timeout=30)) <= theirs.features
            assert warnings_in(caplog) == []

    run(story, tmp_path)


@pytest.mark.parametrize(
    ("commit", "version"),
    [
        pytest.param(commit, version, marks=needs_release(commit))
        for commit, version in [(V0_1_0, "0.1.0"), (V0_2_0, "0.2.0"), (V0_3_0, "0.3.0"), (V0_4_0, "0.4.0")]
    ],
)
def test_an_earlier_release_is_refused_and_named_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, options: dict[str, Any], commit: str, version: str
) -> None:
    release = built(commit)

    async def story(cluster: Cluster) -> None:
        orders = await cluster.node("orders", **options)
        async with started(release, cluster.options("billing", **options)) as program:
            program.tell(orders.name)
            await until(lambda: warnings_in(caplog))
            with pytest.raises(HandshakeError, match="too old"):
                await orders.connect(BILLING)
            (line,) = warnings_in(caplog)
            assert f"it runs barrel_p2p {version}" in line and f"Upgrade {BILLING}" in line
            assert not orders.nodes()

    run(story, tmp_path)


def test_the_last_release_warns_once_of_version_3_and_doctor_names_version_2(tmp_path, last_release):
    with Program(last_release, "dialer.py", tmp_path, BILLING, listen_port=0) as old:
        for _ in range(2):
            text = " ".join(barrel(TODAY, tmp_path, "doctor", BILLING).split())
            assert f"has version 2. Its signatures can be relayed. Upgrade {BILLING}" in text
        assert old.log.read_text().count(REFUSES_VERSION_3) == 1
        assert old.complaints() == []
