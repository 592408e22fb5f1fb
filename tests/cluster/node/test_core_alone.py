"""The core stands alone: the line in the tree of CONTRIBUTING.md is real."""

from __future__ import annotations

import re
import sys
from pathlib import Path

import pytest

from harness.os_process import Command
from harness.paths import ROOT


def folders_built_on_the_core() -> set[str]:
    tree = (ROOT / "CONTRIBUTING.md").read_text()
    lines = tree[tree.index("--- built on the core") : tree.index("--- the core")].splitlines()
    return {folder for line in lines for folder in re.findall(r"\w+", re.match(r"(\w+/ +)*", line)[0])}


@pytest.mark.slow
def test_a_cluster_of_the_core_loads_nothing_that_is_built_on_it(tmp_path: Path) -> None:
    words = [sys.executable, Path(__file__).with_name("core_alone.py")]
    with Command("the core", words, log=tmp_path / "log", timeout=60, cwd=tmp_path) as program:
        loaded = {name.removeprefix("barrel_p2p.") for name in program.line().split() if name.startswith("barrel_p2p.")}
        program.stop()
    upper = folders_built_on_the_core()
    assert {"entities", "groups", "global_names"} <= upper
    assert "node.core" in loaded
    assert not {name for name in loaded if name.partition(".")[0] in upper}
