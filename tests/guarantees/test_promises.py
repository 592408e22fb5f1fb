"""Each item under a heading about guarantees has a test, or a reason here why it needs none."""

from __future__ import annotations

import importlib
from collections import Counter
from pathlib import Path

from guarantees.promises import documented, items_of
from harness.pages import anchors

#: Warnings, advice and definitions. No behaviour of the library could contradict them.
NO_PROMISE = {
    "election": ["frozen-leader", "lost-disks", "small-quorum", "lowered-lease"],
    "entities": ["old-copy", "hanging-host", "other-systems"],
    "placement": ["no-data-moves"],
    "pubsub": ["alternatives"],
}
#: Limits of nodes that run the Erlang library, which these tests don't start.
OF_THE_ERLANG_LIBRARY = {"election": ["erlang-failover"], "from-erlang": ["erlang-listeners"]}


def checked():
    modules = [importlib.import_module(f"guarantees.{path.stem}") for path in Path(__file__).parent.glob("test_*.py")]
    tests = [value for module in modules for name, value in vars(module).items() if name.startswith("test_")]
    return {promise for test in tests for promise in getattr(test, "promises", [])}


def excused():
    return {(page, name) for page, names in [*NO_PROMISE.items(), *OF_THE_ERLANG_LIBRARY.items()] for name in names}


def listed(pairs):
    return "".join(f"\n  {page}.md: {text}" for page, text in sorted(pairs))


def test_each_guarantee_has_an_anchor_of_its_own():
    bare = [(page, item) for page, item in documented() if not anchors(item)]
    assert not bare, f"end these with an anchor such as <!--at-most-once-->, and name it in @promise:{listed(bare)}"
    names = Counter((page, name) for page, item in documented() for name in anchors(item))
    assert not (twice := [name for name, count in names.items() if count > 1]), f"anchors repeat:{listed(twice)}"


def test_each_guarantee_has_a_test_and_each_promise_is_in_its_page():
    in_pages = {(page, name) for page, item in documented() for name in anchors(item)}
    in_tests = checked() | excused()
    assert not (gone := in_tests - in_pages), f"the pages have no guarantee with these anchors:{listed(gone)}"
    assert not (bare := in_pages - in_tests), f"write a test with @promise for:{listed(bare)}"
    assert not (both := checked() & excused()), f"these have a test, and need no excuse:{listed(both)}"


def test_guarantees_are_found_in_lists_tables_and_paragraphs():
    page = """\
## What it guarantees

- **Order.** It holds, see [`send`](x.md). It
  always does. <!--order-->
- A new one.

| | alone | together |
|---|---|---|
| leaders | one <!--alone--> | `two` |

### Details

It takes 0.5 s. <!--time-->

## What it doesn't guarantee

- **Speed.** It is slow. <!--speed-->

## Other things

They are free. <!--free-->
"""
    items = list(items_of(page))
    assert [anchors(item) for item in items] == [["order"], [], ["alone"], [], ["time"], ["speed"]]
    assert [item for item in items if not anchors(item)] == ["A new one.", "`two`"]
