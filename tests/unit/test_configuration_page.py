"""The option tables of the documentation are those of the code.

``PYTHONPATH=tests:src python tests/unit/test_configuration_page.py`` writes the tables of options.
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
TABLE = re.compile(r"(<!-- (usual|others) -->\n\n).*?(?=\n\n<!-- end of the table -->)", re.DOTALL)
#: The options of the first table, in the order in which a new user needs them.
USUAL = (
    "contact_nodes",
    "listen_port",
    "listen_host",
    "cluster_secret_file",
    "data_dir",
    "ready_file",
    "admin_nodes",
    "entity_store",
    "zone",
    "drain_timeout_ms",
    "lease_ms",
    "log_level",
)


def row(setting: Setting) -> str:
    default = f"`{setting.default_text}`" if setting.default_text else "empty"
    text = setting.text("`").replace("|", "\\|")
    return f"| `{setting.name}` | {default} | {text} |"


def table(which: str) -> str:
    others = {setting.name: setting for setting in SETTINGS}
    usual = [others.pop(name) for name in USUAL]
    settings = usual if which == "usual" else others.values()
    return "\n".join(["| option | default | what it does |", "|---|---|---|", *map(row, settings)])


def with_fresh_tables(page: str) -> str:
    return TABLE.sub(lambda found: found[1] + table(found[2]), page)


def test_the_tables_are_those_of_the_code() -> None:
    page = PAGE.read_text()
    assert [which for _, which in TABLE.findall(page)] == ["usual", "others"]
    assert page == with_fresh_tables(page), "run: PYTHONPATH=tests:src python tests/unit/test_configuration_page.py"


def test_every_option_of_a_node_is_on_the_page() -> None:
    """The table of the code lacks options that are functions."""
    named = set(re.findall(r"^\| `(\w+)` \|", PAGE.read_text(), re.MULTILINE))
    assert set(Options.__dataclass_fields__) <= named


def test_the_page_of_the_command_has_every_command() -> None:
    page = (DOCS / "cli.md").read_text()
    for name in COMMANDS:
        group, _, last = name.rpartition(" ")
        in_a_list = rf"^\| `barrel {group} [^|]*`{last}`"
        assert f"barrel {name}" in page or re.search(in_a_list, page, re.MULTILINE), name


if __name__ == "__main__":
    PAGE.write_text(with_fresh_tables(PAGE.read_text()))
