"""The alerts of the manual, as its tables state them."""

from __future__ import annotations

import re
from typing import NamedTuple

from harness.paths import ROOT

PAGES = ("docs/how-to/observe.md", "docs/how-to/fleet.md")
_ROW = re.compile(r"^\| ([^|]+) \| (`.*barrel_p2p_.*`) \| ([^|]+) \|$", re.MULTILINE)
_LIMIT = re.compile(r"(above|below) ([\d.]+)(?: s)?(?: for (a|five|ten) minutes?)?")
_SELECTOR = re.compile(r"(barrel_p2p_\w+)(?:\{(.*?)\})?")


class Alert(NamedTuple):
    problem: str
    query: str
    #: Such as ``> 0``. None if the manual leaves the limit to the reader.
    comparison: str | None
    minutes: int

    def selectors(self) -> list[tuple[str, dict[str, str]]]:
        """Each metric of the query, with the patterns of its labels."""
        found = _SELECTOR.findall(self.query)
        return [(name, dict(re.findall(r'(\w+)=~?"(.*?)"', matchers))) for name, matchers in found]


def alerts() -> list[Alert]:
    found = []
    for page in PAGES:
        for problem, cell, condition in _ROW.findall((ROOT / page).read_text()):
            limit = _LIMIT.match(condition)
            comparison = limit and f"{'>' if limit[1] == 'above' else '<'} {limit[2]}"
            minutes = {None: 0, "a": 1, "five": 5, "ten": 10}[limit and limit[3]]
            for query in re.findall(r"`([^`]*barrel_p2p_[^`]*)`", cell):
                found.append(Alert(problem, query.replace("\\|", "|"), comparison, minutes))
    return found
