"""The table of metrics in the documentation is that of the code.

``PYTHONPATH=tests:src python tests/unit/test_metrics_page.py`` writes it into ``docs/reference/metrics.md``.
"""

from __future__ import annotations

import re

from barrel_p2p.metrics.instruments import CATALOGUE, Instrument
from barrel_p2p.metrics.prometheus import name_of
from harness.paths import ROOT

SOURCE = ROOT / "src" / "barrel_p2p"
PAGE = ROOT / "docs" / "reference" / "metrics.md"
TABLE = re.compile(r"(?<=<!-- table -->\n\n).*?(?=\n\n<!-- end of the table -->)", re.DOTALL)


def row(one: Instrument) -> str:
    attributes = "".join(f", `{name}`" for name in one.labels(one.attributes))
    return f"| `{one.name}` `{name_of(one)}` | {one.text} | {one.kind}, {one.unit.strip('{}')}{attributes} |"


def table() -> str:
    head = ["| name, and name for Prometheus | meaning | kind, unit, attributes |", "|---|---|---|"]
    return "\n".join([*head, *map(row, CATALOGUE)])


def test_the_table_is_that_of_the_code() -> None:
    found = TABLE.search(PAGE.read_text())
    assert found is not None
    assert found[0] == table(), "run: PYTHONPATH=tests:src python tests/unit/test_metrics_page.py"


def test_every_logger_is_in_the_table_of_loggers() -> None:
    used = {name for file in SOURCE.rglob("*.py") for name in re.findall(r'getLogger\("([\w.]+)"\)', file.read_text())}
    cells = re.findall(r"^\|([^|]*)\|", PAGE.read_text().partition("\n## Logs\n")[2], re.MULTILINE)
    assert sorted(re.findall(r"`([\w.]+)`", "".join(cells))) == sorted(used)


def test_fields_of_log_lines_have_few_names() -> None:
    """Whoever filters a log can rely on these names."""
    used: set[str] = set()
    for file in SOURCE.rglob("*.py"):
        for fields in re.findall(r"extra=\{([^}]*)\}", file.read_text()):
            used |= set(re.findall(r'"(\w+)":', fields))
    assert used <= {"peer", "reason", "unproven", "kind", "key", "method"}


if __name__ == "__main__":
    PAGE.write_text(TABLE.sub(lambda _: table(), PAGE.read_text()))
