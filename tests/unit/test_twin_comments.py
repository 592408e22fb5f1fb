"""The functions of the fast path and their twins in Python name each other, so that nobody changes only one."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from barrel_p2p.support import fast

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
IN_PYTHON = re.compile(r"# Twin in Rust: `(\w+)` in rust/src/py/fast/(\w+\.rs)")
IN_RUST = re.compile(r"/// (?:The (?:rest|part) of )?`([\w.]+)`.*?\bfn (\w+)", re.DOTALL)

Twin = tuple[str, str, str]  # the Python function, the Rust function, and its file


def named_in_python() -> set[Twin]:
    twins = set()
    for path in (ROOT / "src").rglob("*.py"):
        text = path.read_text()
        if not IN_PYTHON.search(text):
            continue
        for top in ast.parse(text).body:
            owner, members = (f"{top.name}.", top.body) if isinstance(top, ast.ClassDef) else ("", [top])
            for member in members:
                source = "\n".join(text.splitlines()[member.lineno : member.end_lineno])
                twins |= {(owner + member.name, *found) for found in IN_PYTHON.findall(source)}
    return twins


def rust_files() -> dict[str, str]:
    return {path.name: path.read_text() for path in (ROOT / "rust/src/py/fast").glob("*.rs")}


def test_each_twin_that_rust_names_says_so() -> None:
    steps = {file: text for file, text in rust_files().items() if file not in ("slots.rs", "records.rs", "mod.rs")}
    named = {(python, rust, file) for file, text in steps.items() for python, rust in IN_RUST.findall(text)}
    assert set(fast.__all__) <= {rust for _, rust, _ in named}
    assert {python for python, _, _ in named} <= {python for python, _, _ in named_in_python()}


def test_each_twin_that_python_names_exists() -> None:
    files = rust_files()
    assert [twin for twin in named_in_python() if not re.search(rf"\bfn {twin[1]}\b", files[twin[2]])] == []
