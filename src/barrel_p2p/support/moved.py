"""Keeps the old path of a module working after the module has moved. Imports and pickles may name that path."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType


def keep_importable(new_names: dict[str, str]) -> None:
    """Let each old name import the module of its new name. Both are full names."""
    sys.meta_path.append(_Importer(new_names))


class _Importer:
    """A finder and loader. Both paths give the same module object, which is loaded on first use."""

    def __init__(self, new_names: dict[str, str]) -> None:
        self._new_names = new_names

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name not in self._new_names:
            return None
        return ModuleSpec(name, self)  # type: ignore[arg-type]  # importing the base class would slow each start

    def create_module(self, spec: ModuleSpec) -> None:
        """Python creates an empty module, which ``exec_module`` replaces."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(self._new_names[module.__name__])
