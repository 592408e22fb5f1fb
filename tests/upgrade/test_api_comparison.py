"""The comparison of names reports what breaks a program, and is silent about a refactoring."""

from __future__ import annotations

from pathlib import Path

import pytest

from upgrade.names import Comparison

PAGE = """
```python
from barrel_p2p import Node
```
::: barrel_p2p.Node
::: barrel_p2p.services.Registry
"""
SOURCE = '''
TIMEOUT = 5.0

class Registry:
    def __init__(self, kernel): ...
    def peer_up(self, peer): ...
    def stop(self):
        """Internal to the library."""
    async def whereis(self, name, timeout=TIMEOUT):
        """Find a service."""

class Node:
    @property
    def registry(self) -> Registry:
        """Services by name."""
'''


def tree(root: Path, module: str, source: str) -> Path:
    package = root / "src" / "barrel_p2p"
    package.mkdir(parents=True)
    (package / "__init__.py").write_text(f"from barrel_p2p.{module} import Node\n__all__ = ['Node']\n")
    (package / f"{module}.py").write_text(source)
    (root / "README.md").write_text(PAGE)
    return root


@pytest.mark.parametrize(
    "before, after, says",
    [
        ("Registry", "ThinRegistry", None),
        ("TIMEOUT", "TIMEOUT_S", None),
        ("kernel", "context, options", None),
        ("peer_up", "_peer_up", None),
        ("def stop", "def close", None),
        ("=TIMEOUT", "=TIMEOUT, *, local=False", None),
        ("def whereis", "def find", " is gone"),
        ("async def", "def", " can no longer be awaited"),
        (", timeout=TIMEOUT", "", "(timeout): parameter was removed"),
        ("5.0", "0.5", "(timeout): parameter default was changed"),
        ("=TIMEOUT", "=TIMEOUT, *, local", "(local): parameter was added as required"),
    ],
)
def test_a_change_in_a_module_that_has_moved(tmp_path: Path, before: str, after: str, says: str | None) -> None:
    old = tree(tmp_path / "old", "services", SOURCE)
    new = tree(tmp_path / "new", "registry", SOURCE.replace(before, after))
    assert Comparison(old, new).breaks == ([] if says is None else [f"barrel_p2p.Node.registry.whereis{says}"])
