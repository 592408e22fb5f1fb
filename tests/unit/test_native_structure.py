"""Which parts of the Rust code may know the operating system, and Python."""

from __future__ import annotations

import re

import pytest

from harness.paths import ROOT

SOURCES = ROOT / "rust" / "src"
SYSTEM = [
    r"\b(libc|windows_sys|rustix|nix|os)::",
    r"\btarget_(os|env|family|vendor)\b",
    r"\bcfg(_attr|!)?\([^\];{]*\b(unix|windows)\b",
    r'\bextern "\w+" \{',
    r'"/(proc|sys|dev)/',
]


def folders_with(pattern: str) -> set[str]:
    """The top-level modules whose code matches. Comments don't count."""
    files = [path for path in SOURCES.rglob("*.rs") if re.search(pattern, re.sub("//.*", "", path.read_text("utf-8")))]
    return {path.relative_to(SOURCES).parts[0] for path in files}


@pytest.mark.slow
def test_only_the_platform_module_knows_the_operating_system() -> None:
    for pattern in SYSTEM:
        assert folders_with(pattern) == {"platform"}, pattern


def test_only_the_border_knows_python() -> None:
    assert folders_with(r"\bpyo3\b") == {"py"}
