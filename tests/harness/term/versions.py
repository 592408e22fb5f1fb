"""Versions of one program in one process."""

import sys
import types

import pytest

from barrel_p2p.term import classes

IMPORTS = """
from dataclasses import dataclass, field, replace
from enum import Enum, StrEnum
from typing import Any, ClassVar, Generic, NamedTuple, TypeVar
import msgspec
from barrel_p2p import GenServer, sendable
"""


@pytest.fixture
def release(monkeypatch):
    """Runs a version of the module ``shop``, in a program that knows nothing of the versions before."""
    classes.register_parts()  # of other tests, which would lose them
    registry = (classes.written, classes.read, classes.holders, classes.names, classes.own_loads)
    tables = [(table, dict(table)) for table in registry]

    def forget():
        classes.register_parts()
        for table, content in tables:
            table.clear()
            table.update(content)

    def run(source):
        forget()
        module = types.ModuleType("shop")
        monkeypatch.setitem(sys.modules, "shop", module)
        exec(IMPORTS + source, vars(module))
        return module

    yield run
    forget()
