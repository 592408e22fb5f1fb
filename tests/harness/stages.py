"""The markers by which the stages of ``.ci/run`` and ``make check`` select their tests.

A test gets such a marker from its folder, or from ``pytest.mark`` in its file.
"""

from __future__ import annotations

import os
import re
from functools import cache
from pathlib import Path

import pytest

TESTS = Path(__file__).parents[1]

#: The folders whose tests all have the marker. ``pyproject.toml`` says what each marker means.
FOLDERS = {
    "slow_path": ["unit/process"],
    "slow": [],
    "newest_erlang": [],
    "free_threaded": [],
    "newest_python": [f"{kind}/{part}" for kind in ("unit", "cluster") for part in ("process", "entities", "node")],
    "portable": [
        *(f"unit/{part}" for part in ("term", "process", "entities")),
        *(f"cluster/{part}" for part in ("term", "process", "streams", "maps", "entities", "portability")),
    ],
    "upgrade": ["upgrade"],
    "wine": ["windows"],
    "cpu_bound": ["simulation", "property", "model"],
}
#: These files don't get the marker of their folder.
EXCEPTIONS = {
    TESTS / "property" / "test_tls_carrier.py": "cpu_bound",  # its nodes have real sockets and timeouts
    TESTS / "cluster" / "node" / "test_web_server_stop.py": "newest_python",  # that Python has no FastAPI or uvicorn
    TESTS / "cluster" / "streams" / "test_real_programs.py": "portable",  # PostgreSQL and namespaces need Linux
    TESTS / "cluster" / "entities" / "test_rolling_update.py": "portable",  # the harness of tests/upgrade needs Unix
}
SLOW_FILE = re.compile(rb"^pytestmark = .*mark\.slow\b", re.MULTILINE)
#: The second QUIC stack needs its pinned version of aioquic, which has no build for free-threaded Python.
USES_AIOQUIC = re.compile(rb"^from (aioquic|foreign|harness\.distribution\.beside_foreign)\b", re.MULTILINE)
USES_THREADS = re.compile(rb"\b(threading|to_thread|run_in_executor|ThreadPoolExecutor|mark\.free_threaded)\b")


@cache
def markers_by_folder(path: Path) -> list[str]:
    names = [name for name, folders in FOLDERS.items() if any(path.is_relative_to(TESTS / one) for one in folders)]
    return [name for name in names if name != EXCEPTIONS.get(path)]


def pytest_configure() -> None:
    for name, folders in FOLDERS.items():
        if missing := [folder for folder in folders if not (TESTS / folder).is_dir()]:
            raise pytest.UsageError(f"tests/{missing[0]} is gone: correct the folders of `{name}` in {__file__}")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Don't import the files of other stages. That is slow, and a stage may lack their packages."""
    selection = re.fullmatch(r"(\w+)( and (not )?\w+)*", config.getoption("markexpr"))
    stage = selection[1] if selection else None
    if collection_path == TESTS / "upgrade" and stage != "upgrade":  # these tests build old releases
        return True
    if collection_path == TESTS / "windows" and stage != "wine":
        return True
    is_test_file = collection_path.match("test_*.py")
    if "TEST_WITHOUT_GIL" in os.environ and is_test_file and not _suits_free_threading(collection_path):
        return True
    if config.getoption("markexpr") == "not slow" and is_test_file:
        return True if SLOW_FILE.search(collection_path.read_bytes()) else None
    if stage not in FOLDERS or not collection_path.is_relative_to(TESTS):  # pytest also asks about .venv and .cache
        return None
    files = collection_path.rglob("test_*.py") if collection_path.is_dir() else [collection_path]
    if any(stage in markers_by_folder(file) or f"mark.{stage}".encode() in file.read_bytes() for file in files):
        return None  # pytest's own rules decide
    return True


def _suits_free_threading(file: Path) -> bool:
    """A simulation or a property in one thread runs alike with and without the GIL."""
    source = file.read_bytes()
    if "cpu_bound" in markers_by_folder(file) and not USES_THREADS.search(source):
        return False
    return not USES_AIOQUIC.search(source)


def pytest_itemcollected(item: pytest.Item) -> None:
    for name in markers_by_folder(item.path):
        item.add_marker(name)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """A run of all tests leaves out the slow tests of tools. A run that names their file or their marker has them."""
    if config.args_source is pytest.Config.ArgsSource.ARGS or config.getoption("markexpr") == "tools":
        return
    config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("tools")])
    items[:] = [item for item in items if not item.get_closest_marker("tools")]
