"""Finds the programs of a version: its folders of examples, and the complete programs on its pages."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from upgrade.names import pages

BLOCK = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)
COMPLETE = re.compile(r"\A# test_\w+\.py\n|^ *(asyncio|barrel_p2p)\.run\(.*\n\Z", re.MULTILINE)
#: The named files of this page talk to each other.
ONE_PROGRAM = "two-machines.md"
PRINTS = re.compile(r"# prints: (.*)")


@dataclass(frozen=True)
class Program:
    """Files that run together.

    Attributes:
        place: A folder such as ``examples/chat``, or a page with a line number.
        files: The source of each file. A block of a page without a name in its first line is ``main.py``.
        promised: The blocks of output on its page.
    """

    place: str
    files: dict[str, str]
    promised: list[str]

    def stated(self) -> str:
        """The output that its ``# prints:`` comments state."""
        return "".join(f"{line}\n" for source in self.files.values() for line in PRINTS.findall(source))

    def code(self) -> tuple[str, ...]:
        """Equal for programs that state the same output, and differ only in comments, docstrings and layout."""
        trees = [ast.parse(source) for _, source in sorted(self.files.items())]
        for node in (node for tree in trees for node in ast.walk(tree)):
            if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
                node.value.value = ""
        return (*map(ast.dump, trees), self.stated())


def programs(tree: Path) -> Iterator[Program]:
    quoted = set()
    for folder in sorted(readme.parent for readme in tree.glob("examples/*/README.md")):
        files = {file.name: file.read_text() for file in sorted(folder.glob("*.py"))}
        quoted.update(files.values())
        yield Program(f"examples/{folder.name}", files, _output((folder / "README.md").read_text()))
    for page in pages(tree):
        text = page.read_text()
        together: dict[str, str] = {}
        for block in BLOCK.finditer(text):
            named = re.match(r"# (\w+\.py)\n", block[1])
            body = block[1][named.end() if named else 0 :]
            if named and page.name == ONE_PROGRAM:
                together[named[1]] = block[1]
            elif COMPLETE.search(block[1]) and not any(source.endswith(body) for source in quoted):
                line = text.count("\n", 0, block.start()) + 2
                yield Program(f"{page.relative_to(tree)}:{line}", {named[1] if named else "main.py": block[1]}, [])
        if together:
            yield Program(str(page.relative_to(tree)), together, _output(text))


def _output(page: str) -> list[str]:
    return re.findall(r"^```text\n(.*?)^```", page, re.MULTILINE | re.DOTALL)
