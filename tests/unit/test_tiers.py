"""What ``make test`` and the stages of CI select."""

import os
import re
import subprocess
import sys

import pytest

from harness.paths import ROOT
from harness.stages import SLOW_FILE
from harness.tiers import pattern_for

TOUR = {
    *("pools", "methods", "processes", "rpc", "watches", "registry", "maps", "pubsub"),
    *("streams", "observe", "supervisor", "election", "connections", "gossip", "replication"),
}


def test_each_feature_of_the_readme_has_a_quick_test_on_real_nodes():
    """A feature has the name of its page. The README lists it, or shows it in the tour."""
    features, _, _ = (ROOT / "README.md").read_text().partition("## Limits")
    items = "".join(re.findall(r"^- .*", features, re.MULTILINE))
    pages = set(re.findall(r"([\w-]+)\.md", items)) - {"cluster"}  # TOUR has its three sections.
    assert "membership" in pages
    files = [file.read_bytes() for folder in ("cluster", "interop") for file in ROOT.glob(f"tests/{folder}/**/*.py")]
    quick = b"".join(file for file in files if b"mark.smoke" in file and not SLOW_FILE.search(file)).decode()
    shown = set(re.findall(r"[\w-]+", " ".join(re.findall(r"mark\.smoke\((.*)\)", quick))))
    assert (pages | TOUR | {"entities", "erlang-cluster", "kill", "partition", "migration"}) - shown == set()


@pytest.mark.parametrize(
    ("feature", "test", "is_selected"),
    [
        ("pools", "tests/unit/pools/test_picker.py", True),
        ("pools", "tests/workloads/test_pool_rush.py", True),
        ("pool", "tests/cluster/registry/test_pools.py", True),
        ("entities", "test_an_entity_moves", True),
        ("processes", "tests/unit/process/test_links.py", True),
        ("process", "tests/guarantees/test_processes.py", True),
        ("maps", "test_port_mapper.py", False),
    ],
)
def test_a_feature_is_a_word_in_the_singular_or_plural(feature, test, is_selected):
    assert bool(pattern_for(feature).search(test)) == is_selected


@pytest.mark.slow
def test_fewer_cases_keep_each_value_and_each_row_of_a_table_but_no_costly_test(tmp_path):
    (tmp_path / "test_shop.py").write_text(
        """
import pytest

@pytest.fixture(params=["embedded", "postgres"])
def store(request): ...

@pytest.mark.parametrize("fault", ["kill", "freeze", "cut"])
def test_product(fault, store): ...

@pytest.mark.parametrize(("left", "right"), [(0, 0), (0, 1), (1, 0), (1, 1)])
def test_table(left, right): ...

def test_plain(): ...

@pytest.mark.costly
def test_at_scale(): ...
"""
    )
    command = [sys.executable, "-m", "pytest", "-p", "harness.fewer_cases", "--fewer-cases", "--collect-only", "-q"]
    environ = os.environ | {"PYTHONPATH": str(ROOT / "tests"), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    environ.pop("PYTEST_ADDOPTS", None)
    listed = subprocess.check_output(command, cwd=tmp_path, env=environ, text=True)
    assert re.findall(r"::test_(.*)", listed) == [
        *("product[embedded-kill]", "product[embedded-cut]", "product[postgres-freeze]"),
        *("table[0-0]", "table[0-1]", "table[1-0]", "table[1-1]", "plain"),
    ]
