"""The names and values in ``docs/how-to/upgrade.md`` work, and warn at the line that uses them."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import warnings

import pytest

from barrel_p2p import Node
from barrel_p2p.node.config import load
from barrel_p2p.testing import LocalCluster
from harness.waiting import until


@pytest.mark.parametrize("size", [1, 2])
def test_a_small_active_size_becomes_three(size: int) -> None:
    with pytest.warns(DeprecationWarning, match=f"active_size={size} is deprecated: .*active_size=3") as caught:
        node = Node("alice@127.0.0.1", active_size=size)
    assert node.options.active_size == 3
    assert [warning.filename for warning in caught] == [__file__]


def test_a_small_active_size_in_the_environment_becomes_three() -> None:
    with pytest.warns(DeprecationWarning, match="active_size=2"):
        assert Node("alice@127.0.0.1", **load(environ={"BARREL_ACTIVE_SIZE": "2"})).options.active_size == 3


@pytest.mark.slow
def test_a_script_shows_the_warning() -> None:
    script = "from barrel_p2p import Node; Node('alice@127.0.0.1', active_size=2)"
    done = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True)
    assert "DeprecationWarning: active_size=2 is deprecated" in done.stderr


def test_a_program_of_today_gets_no_warning() -> None:
    async def main() -> None:
        async with LocalCluster(2, active_size=3) as cluster:
            await until(lambda: cluster.nodes[0].statistics().overlay.active == 1)

    with warnings.catch_warnings():
        warnings.filterwarnings("error", ".* is deprecated: ", DeprecationWarning)
        asyncio.run(main())
