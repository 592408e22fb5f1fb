"""Each break of the last release's programs that the changelog allows. The upgrade tests excuse these, and no others.

``BREAKS`` has one entry for each row under "Check before you upgrade", in the same order. A new release empties it.
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Break:
    """A row of the changelog, and what it excuses.

    Attributes:
        row: The beginning of the row's first cell.
        api: The differences that ``test_api.py`` finds, as it prints them.
        tests: The tests of the release that ``released.py`` leaves out, as ``folder/file.py::test``.
        programs: The row's change, which ``test_examples.py`` makes before it runs a program of the release. It maps
            the program's place to the old text and the new one.
    """

    row: str
    api: tuple[str, ...] = ()
    tests: tuple[str, ...] = ()
    programs: dict[str, tuple[str, str]] = field(default_factory=dict)


BREAKS: tuple[Break, ...] = (
    # Changes without an error
    Break(
        "`@method(idempotent=True)` in a pool",
        tests=("cluster/registry/test_silent_workers.py::test_a_silent_worker_is_left_while_it_still_counts_as_alive",),
    ),
    Break("a pool's server that restarts"),
    Break("a `set` or `frozenset` as a value of `where`"),
    Break("infinity or NaN in a reply"),
    Break(
        "a reply or a streamed item that can't be encoded",
        tests=("cluster/process/test_methods.py::test_an_item_that_is_not_sent_is_an_error",),
    ),
    Break("a new field in the objects of a map"),
    Break("a field with a `StrEnum` or an `IntEnum` deeper inside"),
    Break(
        "a map that relies on `max_bytes`",
        # It patches the private function that has read decoded values.
        tests=("simulation/maps/test_flush.py::test_the_work_follows_the_writes_and_not_the_map",),
    ),
    Break("a reminder of an entity that may hang"),
    Break("a reminder of an entity that runs during a backup"),
    Break("a schedule whose function doesn't take the time"),
    # Changes with an error
    Break("`await node.stop()` on a `Node` that has never joined"),
    Break(
        "`remind` or `cancel` on a `Node` that has never joined",
        tests=tuple(
            f"simulation/node/test_effects.py::test_the_effect_arrives_or_the_program_gets_an_error[{row}-cut off]"
            for row in ("set a reminder", "cancel a reminder")
        ),
    ),
)

#: The differences of the API that a row allows.
ALLOWED = frozenset(difference for each in BREAKS for difference in each.api)
