"""``--fewer-cases`` keeps the slow stages of CI short. ``make test-all`` and ``make release-check`` don't use it.

It leaves out the tests marked ``costly``. A test with several parameters runs with each value, but not with each
combination.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import TypeVar

import pytest

Case = TypeVar("Case")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--fewer-cases", action="store_true", help="skip costly tests and combinations of parameters")


@pytest.hookimpl(trylast=True)  # after the selection by markers
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if not config.getoption("fewer_cases"):
        return
    functions = defaultdict(dict)
    for item in items:
        if not item.get_closest_marker("costly"):
            functions[item.nodeid.partition("[")[0]][item] = _values(item)
    kept = {item for cases in functions.values() for item in covering(cases)}
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = [item for item in items if item in kept]


def covering(cases: dict[Case, set[object]]) -> Iterator[Case]:
    """Few cases that have all values between them. The choice is the same in each run."""
    missing = set().union(*cases.values())
    while missing:
        best = max(cases, key=lambda case: len(cases[case] & missing))
        missing -= cases[best]
        yield best


def _values(item: pytest.Item) -> set[object]:
    """One value for each ``parametrize`` and for each fixture with parameters.

    A row of a table counts as one value, because somebody has chosen that combination.
    """
    if not hasattr(item, "callspec"):
        return {item}
    # The objects of one parameter are the same in all its cases, and their ``==`` may not be usable.
    identities = {name: id(value) for name, value in item.callspec.params.items()}
    tables = [_names(mark.args[0]) for mark in item.iter_markers("parametrize")]
    tables += [[name] for name in identities if not any(name in names for names in tables)]
    return {tuple((name, identities[name]) for name in names) for names in tables}


def _names(names: str | Sequence[str]) -> Sequence[str]:
    return names.replace(",", " ").split() if isinstance(names, str) else names
