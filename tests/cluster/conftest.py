"""``pytestmark = pytest.mark.usefixtures("carrier")`` runs the tests of a file over each carrier."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from barrel_p2p import Node, options
from barrel_p2p.overlay import idle_channels, idle_close
from harness import cluster
from harness.async_tests import async_fixture
from harness.cli.shell import Shell
from harness.cluster import Cluster, Member


@pytest.fixture(params=["barrel_p2p", "inet_tcp"])
def carrier(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    name: str = request.param
    monkeypatch.setitem(cluster.common, "proto_dist", name)
    if name == "inet_tcp":
        monkeypatch.setitem(cluster.common, "epmd_port", request.getfixturevalue("epmd").port)
    return name


@pytest.fixture
def small_views(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow smaller active views, so that few nodes are enough for an overlay without all links."""
    monkeypatch.setattr(options, "MIN_ACTIVE_SIZE", 1)


@pytest.fixture
def quick_release(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let nodes agree to close unused channels at once, instead of after two seconds."""
    monkeypatch.setattr(idle_channels, "RELEASE_SECONDS", 0.0)
    monkeypatch.setattr(idle_close, "REPLY_TIMEOUT", 0.5)


@async_fixture
async def alice(cluster: Cluster) -> AsyncIterator[Node]:
    """A node with default options. The test is one of its processes."""
    yield await cluster.node("alice")


@async_fixture
async def bob(cluster: Cluster) -> AsyncIterator[Member]:
    """A node with default options, in an OS process of its own."""
    yield await cluster.member("bob")


@pytest.fixture
def shell(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Shell]:
    """A shell in a directory whose ``shop.py`` is the ``APP`` of the test's file."""
    (tmp_path / "shop.py").write_text(request.module.APP)
    with Shell(tmp_path) as shell:
        yield shell
