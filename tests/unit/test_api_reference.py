"""Every public name has its place in the API reference, ``docs/api``."""

from __future__ import annotations

import inspect
import re
from types import ModuleType
from typing import get_type_hints

import pytest

import barrel_p2p
from barrel_p2p import Node, metrics, storage, testing, tracing, web
from barrel_p2p.cluster.placement.api import Placement
from barrel_p2p.global_names.api import Global
from barrel_p2p.node import upper
from barrel_p2p.testing import LocalCluster
from harness.paths import ROOT

pytestmark = pytest.mark.slow

SHOWN = re.findall(r"^::: ([\w.]+)$", "".join(page.read_text() for page in ROOT.glob("docs/api/*.md")), re.MULTILINE)
UPPER = vars(upper) | {"Global": Global, "Placement": Placement}  # ``Node`` imports these only for type checkers.


def test_no_name_is_shown_twice() -> None:
    assert len(SHOWN) == len(set(SHOWN))


@pytest.mark.parametrize(
    "module", [barrel_p2p, metrics, storage, testing, tracing, web], ids=lambda module: module.__name__
)
def test_every_public_name_of_a_module_is_shown(module: ModuleType) -> None:
    missing = [name for name in module.__all__ if f"{module.__name__}.{name}" not in SHOWN]
    assert not missing, f"add a line such as '::: {module.__name__}.{missing[0]}' to a page in docs/api/"


def test_every_part_of_a_node_is_shown() -> None:
    """A part is a service that the node hands out as an attribute, such as ``node.registry``."""
    parts = {type(value) for name, value in vars(Node("a@127.0.0.1")).items() if name == "streams"}
    for name, found in inspect.getmembers(Node, lambda member: isinstance(member, property)):
        if not name.startswith("_") and inspect.isclass(kind := get_type_hints(found.fget, localns=UPPER)["return"]):
            parts.add(kind)
    assert len(parts) >= 9
    missing = [f"{part.__module__}.{part.__qualname__}" for part in parts if part.__module__.startswith("barrel_p2p.")]
    missing = [name for name in missing if name not in SHOWN]
    assert not missing, f"add a line such as '::: {missing[0]}' to docs/api/services.md"


async def test_completion_offers_only_what_is_documented() -> None:
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        parts = "registry groups pubsub global_ maps placement election reminders entities gossip streams"
        for part in parts.split():
            found = getattr(node, part)
            assert found is getattr(node, part)
            offered = [name for name in dir(found) if not name.startswith("_")]
            assert all(getattr(found, name).__doc__ for name in offered if callable(getattr(found, name))), part
            assert offered and not {"peer_up", "received", "tell", "start", "drain", "stop"} & set(offered), part
