"""A Python node in an OS process of its own that evaluates what the test asks, as ``harness.erlang.nodes.Erlang`` does.

::

    with Python({"name": "py@127.0.0.1", "cookie": "secret"}) as python:
        assert python.eval("1 + 1") == "2"
        python.eval("await node.connect('bob@127.0.0.1')")

All lines run in the process that started the node. They share its variables and its mailbox.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness.os_process import Command

PROGRAM = Path(__file__).with_name("python_program.py")


class Python(Command):
    """The node as the test sees it.

    Args:
        options: Those of ``Node``, ``name`` among them.
        inside: The command in front, to run it on another host (see ``harness.net.wire``).
    """

    def __init__(self, options: dict[str, Any], inside: Sequence[str] = ()) -> None:
        super().__init__(str(options["name"]), [*inside, sys.executable, PROGRAM, json.dumps(options)])
        self.await_start()

    def eval(self, code: str) -> str:
        """The ``str`` of the expression's value, empty for statements. AssertionError if the code raises."""
        self.send(code)
        return self.answer()

    def send(self, code: str) -> None:
        self.tell(json.dumps(code))

    def answer(self) -> str:
        line = self.line()
        assert line.startswith("= "), line
        return line[2:]
