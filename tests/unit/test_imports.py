"""A program loads only what it uses, because each command, test run and container pays for its imports."""

from __future__ import annotations

import ast
import subprocess
import sys
from importlib import import_module
from pathlib import Path
from types import ModuleType

import pytest

import barrel_p2p
from barrel_p2p import storage, testing


@pytest.mark.parametrize("package", [barrel_p2p, storage, testing], ids=lambda package: package.__name__)
def test_editors_see_the_names_that_programs_get(package: ModuleType) -> None:
    stub = ast.parse(Path(str(package.__file__)).with_suffix(".pyi").read_text())
    homes = {name.name: node.module for node in stub.body if isinstance(node, ast.ImportFrom) for name in node.names}
    assert set(package.__all__) == {name for name in homes if name != "__version__"}
    for name, module in homes.items():
        here = getattr(package, name)
        assert name in dir(package)
        assert here is getattr(import_module(str(module)), name), f"{name} has another home in __init__.pyi"


def test_a_name_that_does_not_exist_is_an_error() -> None:
    with pytest.raises(AttributeError, match="module 'barrel_p2p' has no attribute 'Nodes'"):
        barrel_p2p.Nodes  # type: ignore[attr-defined]  # noqa: B018
    with pytest.raises(ImportError, match="cannot import name 'Nodes'"):
        exec("from barrel_p2p import Nodes")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("program", "heavy"),
    [
        ("import barrel_p2p", {"asyncio", "cryptography", "dataclasses", "msgspec", "barrel_p2p._native"}),
        ("from barrel_p2p.cli.main import main; main(['--help'])", {"argparse", "asyncio", "barrel_p2p.options"}),
        ("import barrel_p2p.testing.plugin", {"cryptography", "barrel_p2p.node.node", "barrel_p2p._native"}),
        ("from barrel_p2p import GenServer, Supervisor, call", {"cryptography", "sqlite3", "barrel_p2p.net.quic"}),
        (
            "from barrel_p2p import Node",
            {"barrel_p2p.storage.postgres", "cryptography.x509", "importlib.metadata", "multiprocessing", "starlette"},
        ),
    ],
)
def test_what_a_program_does_not_use_is_not_loaded(program: str, heavy: set[str]) -> None:
    code = f"import sys\n{program}\nprint('loaded:', *sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    loaded = set(done.stdout.partition("loaded:")[2].split())
    assert "barrel_p2p" in loaded
    assert loaded & heavy == set()


@pytest.mark.slow
def test_a_command_hides_its_imports_from_the_collector_and_reads_no_source() -> None:
    """Both make it start sooner. Only ``--help`` needs the source, which describes the options."""
    code = (
        "import gc, inspect\n"
        "del inspect.getsource\n"
        "from barrel_p2p.cli.main import main\n"
        "print(main(), gc.isenabled(), gc.get_freeze_count() > 10_000)"
    )
    done = subprocess.run([sys.executable, "-c", code, "ping"], capture_output=True, text=True, check=True)
    assert done.stdout == "2 True True\n"
