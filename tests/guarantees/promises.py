"""The guarantees of the manual, and how tests name them.

Each list item, paragraph and table cell under a heading about guarantees ends with an anchor::

    - **At most once.** A subscriber never gets a message twice. <!--at-most-once-->

A test names the page and the anchor::

    @promise("pubsub", "at-most-once")
    def test_...
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Any

from harness.pages import items
from harness.paths import ROOT

SECTION = re.compile(r"^(#+) [^\n]*guarantee[^\n]*\n(.*?)(?=^(?!\1#)#+ |\Z)", re.I | re.M | re.S)


class Broken(AssertionError):
    """A guarantee doesn't hold. Any other error means that the test couldn't set the scene."""


def promise(page: str, *anchors: str) -> Callable[[Any], Any]:
    """Say which guarantees of a page a test checks. ``page`` is the name of its file, without ``.md``."""

    def note(test: Any) -> Any:
        test.promises = [*getattr(test, "promises", []), *((page, anchor) for anchor in anchors)]
        return test

    return note


def holds(condition: object, otherwise: str) -> None:
    if not condition:
        raise Broken(otherwise)


def items_of(markdown: str) -> Iterator[str]:
    for _, body in SECTION.findall(markdown):
        yield from items(body)


def documented() -> list[tuple[str, str]]:
    """The text of each guarantee, with the name of its page."""
    return [(page.stem, item) for page in ROOT.glob("docs/**/*.md") for item in items_of(page.read_text())]
