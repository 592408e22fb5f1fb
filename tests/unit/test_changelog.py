"""The upgrade tests excuse only the breaks that users are told about."""

import re
from pathlib import Path

from upgrade.breaks import BREAKS

CHANGELOG = Path(__file__).parents[2] / "CHANGELOG.md"


def test_each_break_has_its_row():
    release = CHANGELOG.read_text(encoding="utf-8").split("\n## ")[1]
    section = release.partition("### Check before you upgrade")[2].partition("\n### ")[0]
    rows = [row for row in re.findall(r"^\| (.+?) \|", section, re.MULTILINE) if row != "you have"]
    assert len(rows) == len(BREAKS)
    assert [row[: len(each.row)] for row, each in zip(rows, BREAKS, strict=True)] == [each.row for each in BREAKS]
