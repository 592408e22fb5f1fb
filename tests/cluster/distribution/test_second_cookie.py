"""A node dials with ``cookie``, and accepts ``second_cookie`` too. So three rolling steps change the cookie."""

from __future__ import annotations

import logging
from itertools import pairwise, permutations
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import ConfigError, HandshakeError, Node
from barrel_p2p.node.config import load
from barrel_p2p.options import DEFAULT_COOKIE
from harness.cluster import Cluster
from harness.waiting import until

OLD, NEW = "the stolen cookie of this cluster", "the new cookie of this cluster"
STEPS: list[dict[str, Any]] = [
    {"cookie": OLD},
    {"cookie": OLD, "second_cookie": NEW},
    {"cookie": NEW, "second_cookie": OLD},
    {"cookie": NEW},
]


@pytest.mark.slow
@pytest.mark.usefixtures("carrier")
async def test_nodes_of_successive_steps_connect_both_ways(cluster: Cluster, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "barrel_p2p")
    nodes = [await cluster.node(f"step{number}", **step) for number, step in enumerate(STEPS)]
    for pair in pairwise(nodes):
        for dialer, acceptor in permutations(pair):
            await dialer.connect(acceptor.name)
            assert await dialer.ping(acceptor.name)
            dialer.disconnect(acceptor.name)
            await until(lambda: not any(node.nodes() for node in nodes))
    reported = [line.split("@")[0] for line in caplog.messages if "this node's second_cookie" in line]
    assert reported == ["step1", "step2"]
    assert OLD not in caplog.text and NEW not in caplog.text


@pytest.mark.parametrize(("dialer", "acceptor"), [(0, 3), (1, 3), (2, 0)])
async def test_a_node_dials_only_with_its_cookie(cluster: Cluster, dialer: int, acceptor: int) -> None:
    alice, bob = await cluster.node("alice", **STEPS[dialer]), await cluster.node("bob", **STEPS[acceptor])
    with pytest.raises(HandshakeError, match="cookie"):
        await alice.connect(bob.name)


async def test_a_third_cookie_is_refused(cluster: Cluster) -> None:
    alice, bob = await cluster.node("alice", cookie="a third one"), await cluster.node("bob", **STEPS[1])
    with pytest.raises(HandshakeError, match="cookie"):
        await alice.connect(bob.name)


def test_it_comes_from_a_file_or_a_variable_and_is_never_shown(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "cookie"
    file.touch(0o600)
    file.write_text(f"{NEW}\n")
    options = Node("a@h", cookie=OLD, second_cookie_file=file).options
    assert options.second_cookie == NEW and NEW not in repr(options)
    monkeypatch.setenv("BARREL_SECOND_COOKIE", NEW)
    assert Node("a@h", cookie=OLD, **load()).options.second_cookie == NEW


@pytest.mark.parametrize("word", ["None", "none", "null", '"None"'])
def test_the_none_of_a_template_is_no_cookie(word: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "cookie"
    file.touch(0o600)
    file.write_text(f"{word}\n")
    assert Node("a@h", cookie=OLD, second_cookie_file=file).options.second_cookie is None
    assert Node("a@h", second_cookie=word).options.second_cookie is None
    monkeypatch.setenv("BARREL_SECOND_COOKIE", word)
    assert Node("a@h", **load()).options.second_cookie is None


@pytest.mark.parametrize(
    "options",
    [
        {"second_cookie": "x" * 256},
        {"second_cookie": "\u0100" * 30},
        {"second_cookie": NEW, "second_cookie_file": "cookie"},
        {"second_cookie": DEFAULT_COOKIE, "proto_dist": "inet_tcp"},
        {"second_cookie": DEFAULT_COOKIE, "cookie_only_nodes": ["*@h"]},
    ],
)
async def test_an_error_names_the_option(cluster: Cluster, options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="second_cookie"):
        await cluster.node("alice", cookie=OLD, **options)


@pytest.mark.parametrize(
    ("second", "warning"), [(DEFAULT_COOKIE, "as its second_cookie"), ("short", "second_cookie has fewer than")]
)
async def test_a_weak_one_gets_a_warning(
    cluster: Cluster, caplog: pytest.LogCaptureFixture, second: str, warning: str
) -> None:
    await cluster.node("alice", cookie=OLD, second_cookie=second, listen_host="0.0.0.0")
    assert caplog.text.count(warning) == 1
