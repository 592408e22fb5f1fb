"""The option tables of the documentation are those of the code.

``PYTHONPATH=tests:src python tests/unit/test_configuration_page.py`` writes the table of all options.
"""

from __future__ import annotations

import re

from barrel_p2p.cli.main import COMMANDS
from barrel_p2p.node.config import SETTINGS
from barrel_p2p.node.config.settings import Setting
from barrel_p2p.options import Options
from harness.paths import ROOT

DOCS = ROOT / "docs" / "reference"
PAGE = DOCS / "configuration.md"
TABLE = re.compile(r"(?<=<!-- table -->\n\n).*?(?=\n\n<!-- end of the table -->)", re.DOTALL)


def row(setting: Setting) -> str:
    default = f"`{setting.default_text}`" if setting.default_text else "empty"
    text = setting.text("`").replace("|", "\\|")
    return f"| `{setting.name}` | {default} | {text} |"


def table() -> str:
    return "\n".join(["| option | default | what it does |", "|---|---|---|", *map(row, SETTINGS)])


def test_the_table_is_that_of_the_code() -> None:
    found = TABLE.search(PAGE.read_text())
    assert found is not None
    assert found[0] == table(), "run: PYTHONPATH=tests:src python tests/unit/test_configuration_page.py"


def test_every_option_of_a_node_is_on_the_page() -> None:
    """The table of the code lacks options that are functions."""
    named = set(re.findall(r"^\| `(\w+)` \|", PAGE.read_text(), re.MULTILINE))
    assert set(Options.__dataclass_fields__) <= named


def test_the_page_of_the_command_has_every_command() -> None:
    page = (DOCS / "cli.md").read_text()
    assert all(f"barrel {name}" in page for name in COMMANDS)


if __name__ == "__main__":
    PAGE.write_text(TABLE.sub(lambda _: table(), PAGE.read_text()))
