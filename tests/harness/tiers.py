"""The two tiers of tests: ``make test`` runs the quick tier, and ``make test-all`` adds the tests marked ``slow``.

``--only`` selects the tests of a feature. ``--tiers`` lists the tests that are in the wrong tier.
"""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from statistics import mean

import pytest

from harness import needs

MAX_CPU_S = 0.2
SMALL_CASE_S = 0.025  # Such cases stay quick in any number, as those of a table of vectors do.
MAX_WAIT_S = 1.0
MARGIN = 3  # Machines differ in speed, so the list has only tests that miss a limit by this factor.


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--only", metavar="FEATURE", help="run the tests whose folder, file or name has this word")
    parser.addoption("--tiers", action="store_true", help="list the tests that are in the wrong tier")


def pattern_for(feature: str) -> re.Pattern[str]:
    """Finds the word in the singular and in the plural."""
    stem = re.sub(r"(ies|y|(?<=ss)es|(?<!s)s)$", "", feature.lower())
    return re.compile(rf"(?<![a-z]){re.escape(stem)}(s|es|y|ies)?(?![a-z])")


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    feature = config.getoption("only")
    if feature is None or not collection_path.match("test_*.py"):
        return None
    names = re.findall(r"def (test_\w+)", collection_path.read_text(encoding="utf-8"))
    words = " ".join([*collection_path.relative_to(config.rootpath).parts, *names])
    return None if pattern_for(feature).search(words) else True


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if feature := config.getoption("only"):
        pattern = pattern_for(feature)
        items[:] = [item for item in items if pattern.search(item.nodeid)]


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    began = _cpu_time()
    try:
        return (yield)
    finally:
        tier = next((name for name in ("slow", "smoke") if item.get_closest_marker(name)), "quick")
        item.user_properties += [
            ("tier", tier),
            ("cpu_s", _cpu_time() - began),
            ("programs", sorted(needs.used - {"Erlang"})),
        ]
        needs.used.clear()


def _cpu_time() -> float:
    times = os.times()
    return times.user + times.system + times.children_user + times.children_system


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    if not config.getoption("tiers"):
        return
    runs = defaultdict(list)
    for report in terminalreporter.stats.get("passed", []):
        measured = dict(report.user_properties)
        if measured["tier"] != "slow" and measured["programs"]:
            terminalreporter.write_line(f"mark it slow: {report.nodeid} needs {', '.join(measured['programs'])}")
        if measured["tier"] == "quick":
            runs[report.nodeid.partition("[")[0]].append((measured["cpu_s"], report.duration))
    for function, costs in sorted(runs.items()):
        cpu_s, clock_s = map(mean, zip(*costs, strict=True))
        is_heavy = cpu_s * len(costs) > MARGIN * MAX_CPU_S and cpu_s > MARGIN * SMALL_CASE_S
        if is_heavy or clock_s - cpu_s > MARGIN * MAX_WAIT_S:
            each = f"{clock_s:.2f} s, and {cpu_s:.2f} s of CPU time"
            terminalreporter.write_line(f"mark it slow: {function} took {len(costs)} times {each}")
