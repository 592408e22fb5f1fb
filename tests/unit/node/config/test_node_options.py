"""What editors know of ``Node``, and what a new user is told."""

from __future__ import annotations

import ast
import asyncio
import inspect
import itertools
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import get_type_hints

import pytest

import barrel_p2p
from barrel_p2p import Node
from barrel_p2p.node.config.node_options import NodeOptions
from barrel_p2p.options import MembershipOptions, Options
from harness.logs import warnings_in
from harness.paths import ROOT


def test_editors_know_every_option_and_its_type() -> None:
    kept = get_type_hints(Options)
    taken = {name: Sequence[str] if hint == tuple[str, ...] else hint for name, hint in kept.items()}
    assert get_type_hints(NodeOptions) == taken, "add new options to node/config/node_options.py as well"


def docstrings_of(kind: type) -> dict[str, str]:
    """The docstring below each field."""
    [definition] = ast.parse(inspect.getsource(kind)).body
    pairs = itertools.pairwise(definition.body)
    return {
        field.target.id: text.value.value
        for field, text in pairs
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }


def test_editors_show_the_docstring_of_every_option() -> None:
    shown = docstrings_of(NodeOptions)
    assert shown.keys() == get_type_hints(NodeOptions).keys()
    assert shown == docstrings_of(MembershipOptions) | docstrings_of(Options)


def test_the_version_is_that_of_the_package() -> None:
    package = tomllib.loads((ROOT / "rust" / "Cargo.toml").read_text())["package"]
    assert barrel_p2p.__version__ == package["version"]


def test_a_node_warns_of_the_default_cookie(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async def warnings(**options: str) -> str:
        caplog.clear()
        async with Node("alice@127.0.0.1", data_dir=tmp_path / "alice", discovery_dir=None, **options):
            return "\n".join(warnings_in(caplog))

    assert "has the default cookie, which is public" in asyncio.run(warnings(cookie="barrel_p2p"))
    assert asyncio.run(warnings()) == ""
    assert asyncio.run(warnings(cookie="my own")) == ""


def test_a_notebook_uses_a_node_while_its_loop_does_not_run(tmp_path: Path) -> None:
    """IPython runs a cell without ``await`` between two turns of the event loop."""
    with asyncio.Runner() as runner:
        node = Node("alice@127.0.0.1", cookie="my own", data_dir=tmp_path / "alice", discovery_dir=None)
        runner.run(node.__aenter__())
        prices = node.maps.open("prices", persist=True)
        prices["apple"] = 3
        runner.run(asyncio.sleep(0))
        assert node.maps.open("prices")["apple"] == 3
        node.maps.delete("prices")
        runner.run(node.__aexit__(None, None, None))
