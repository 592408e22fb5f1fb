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


BREAKS = (
    # Changes without an error
    Break("`observable = true` in a file"),
    Break("a write to a map from a node whose class"),
    Break("`prune_on_peer_down`, and a node"),
    Break("a field that is a list, a set or a tuple"),
    Break("a pydantic model whose inner model"),
    Break("an idempotent method of a pool"),
    Break("`node.registry.register` for a pool's server"),
    Break("`node.registry.list()`"),
    Break("`heapq` on a list in a frozen object"),
    Break("a watch of a map that closes"),
    Break(
        "a client that has only connected",
        tests=("simulation/maps/test_flush.py::test_a_client_without_contacts_warns_of_writes_that_end_with_it[a c",),
    ),
    Break(
        "a cast to a service or a pool without an instance",
        tests=(
            "simulation/node/test_beginnings_and_ends.py::test_only_a_cast_that_can_be_sent_is_kept_and_only_until_the_join",
        ),
    ),
    Break("`flush` of a persistent map on a lone member"),
    Break("root with another account's `HOME`"),
    Break("a filter on the log's"),
    Break("a function that you give to `DynamicSupervisor.start_child`"),
    Break(
        "a program that an offloaded function has started",
        tests=("cluster/portability/test_programs.py::test_a_key_stops_a_node_gracefully[SIGINT]",),
    ),
    Break(
        "a tool that reads the file of a running map",
        tests=(
            "cluster/maps/test_maps_kept.py::test_pruned_keys_are_gone_from_the_disk_and_may_come_back",
            "cluster/maps/test_maps_kept.py::test_the_file_grows_with_the_keys_and_not_with_the_writes",
            "cluster/maps/test_maps_kept.py::test_merges_that_the_disk_refuses_are_written_later",
            "cluster/cluster/test_reminders.py::test_wrong_reminders_are_refused_and_a_full_disk_is_reported",
        ),
    ),
    # Values and maps
    Break(
        "an object that isn't frozen",
        tests=(
            "guarantees/test_watches.py::test_a_reader_may_change_its_items",
            "guarantees/test_watches.py::test_a_streamed_method_passes_a_watch_on",
            "simulation/maps/test_class_versions.py::test_a_replica_erases_no_field_that_its_class_lacks",
            "simulation/process/test_whole_values.py::test_a_value_that_a_map_holds_reaches_a_new_node_whatever_its_class_does_by_then",
        ),
    ),
    Break("a change of a list, dict, set, array"),
    Break("an object whose class makes another mutable container"),
    Break("`barrel maps put` over an object"),
    Break("a public attribute that is no field"),
    Break("a pydantic model with a union of enums"),
    Break(
        "a reminder whose payload's class",
        tests=("simulation/maps/test_class_versions.py::test_a_payload_is_rebuilt_as_its_annotation_says[both]",),
    ),
    # Backups
    Break("a script that runs `barrel backup`"),
    Break("a backup onto an earlier one"),
    Break("`barrel backup NODE -`"),
    Break("a backup whose path is a symbolic link"),
    Break("`entities init` in a cluster"),
    # Joining, catching up and stopping
    Break(
        "a write to a key that a read has missed",
        tests=("cluster/maps/test_maps.py::test_what_one_node_writes_all_read",),
    ),
    Break(
        "a client in `global_.trans`",
        tests=(
            "simulation/global_names/test_user_locks.py::test_a_client_sets_its_lock_again_when_its_only_member_returns",
        ),
    ),
    Break(
        "a client without contacts or connections",
        tests=("simulation/pubsub/test_pubsub.py::test_a_client_that_publishes_in_no_cluster_is_warned",),
    ),
    Break("a `Node` that never reaches its contacts"),
    Break("`stop()` or `close()` of a client"),
    # Secrets and keys
    Break("a relative `XDG_DATA_HOME`"),
    Break(
        "`barrel keys export NODE`",
        tests=("cluster/cli/test_strict_setup.py::test_an_operator_exports_one_key_and_is_warned_of_the_others",),
    ),
    # Listeners
    Break("a `listen` block without `max_mailbox`"),
    # Disks
    Break("`sqlite3` or another SQLite"),
)

#: The differences of the API that a row allows.
ALLOWED = frozenset(difference for each in BREAKS for difference in each.api)
