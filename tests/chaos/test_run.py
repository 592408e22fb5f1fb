"""A short run of ``make chaos``."""

from __future__ import annotations

from pathlib import Path

import pytest

from chaos.plan import OF_ONE_NODE, OF_THE_NETWORK, Fault, draw
from chaos.run import run
from harness.net.slow_link import Shape
from harness.net.wire import skip_without_namespaces

pytestmark = pytest.mark.slow


def test_nodes_keep_their_promises_whatever_breaks(tmp_path: Path) -> None:
    """This seed draws six kinds of faults: kill, restart, new address, clock jump, one-way cut and bridge."""
    plan = [
        *draw(seed=1204, nodes=3, seconds=10, kinds=OF_ONE_NODE + OF_THE_NETWORK),
        Fault(1, "delay", (0,), 4, shape=Shape(delay=0.04)),
        Fault(2, "bandwidth", (0,), 4, shape=Shape(mbit=8)),
        Fault(3, "narrow", (1,), 4, shape=Shape(mtu=1280)),
        Fault(7, "link", (0, 2), 1),
    ]
    skip_without_namespaces()
    assert run(plan, nodes=3, directory=tmp_path) == []
