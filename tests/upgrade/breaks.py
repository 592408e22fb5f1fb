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
    Break("an entity's class with an attribute"),
    Break("a handle from `ref`", api=("barrel_p2p.Entity.ref(timeout): parameter default was changed",)),
    Break(
        "a server with a `terminate`",
        tests=(
            "simulation/process/test_lifespan.py::test_the_cleanup_comes_last_and_before_the_caller_learns_of_the_end[shutdown",
        ),
    ),
    Break("`global_.trans` with the requester"),
    Break("`await node.maps.aopen(name)`"),
    # Nodes and their options
    Break("a node without a secret, whose name"),
    Break("a node, client or command without a secret"),
    Break(
        "`second_cookie` or `trust_mode",
        tests=(
            "cluster/distribution/test_second_cookie.py::test_it_comes_from_a_file_or_a_variable_and_is_never_shown",
        ),
    ),
    Break("`BARREL_COOKIE` or another variable"),
    Break("a name that ends with `@localhost`"),
    Break("a configuration file with a secret"),
    Break("the page of `web.app(node)`", api=("GET /page", "GET /plotly")),
    Break("a PostgreSQL URL with `channel_binding=require`"),
    Break(
        "`active_size` of 1 or 2",
        api=tuple(
            f"{name}{size}" for name in ("active_size=", "active_size = ", "BARREL_ACTIVE_SIZE=") for size in (1, 2)
        ),
    ),
    Break("a directory with a literal `~`"),
    Break("`node.subscribe`"),
    # Processes, servers and pools
    Break(
        "`election.lead` or `election.lock` without",
        api=(
            "barrel_p2p.Node.election.lead(quorum): parameter is now required",
            "barrel_p2p.Node.election.lock(quorum): parameter is now required",
        ),
        tests=(
            "cluster/cluster/test_election.py::test_a_candidate_leads_by_priority_until_it_resigns_or_dies",
            "cluster/cluster/test_election.py::test_wrong_arguments_are_refused",
            "cluster/node/test_thread_reads.py::test_each_read_survives_changes",
            "guarantees/test_watches.py::test_each_watch_gives_the_present_and_then_its_changes",
            "guarantees/test_watches.py::test_a_change_that_is_undone_gives_no_item",
            "simulation/cluster/test_locks.py::test_mistakes_are_reported",
            "simulation/cluster/test_locks.py::test_one_holder_at_a_time_growing_tokens_and_every_waiter_gets_through",
        ),
        programs={"docs/reference/election.md main.py": ('lead("feed")', 'lead("feed", quorum=None)')},
    ),
    Break(
        "a lock, a global name or a leadership",
        tests=("simulation/global_names/test_user_locks.py::test_a_client_without_a_cluster_waits_for_it_only_once",),
    ),
    Break("`rpc_cast`"),
    Break(
        "a `publish` or `broadcast` after",
        tests=("simulation/pubsub/test_pubsub.py::test_a_message_that_is_published_after_the_stop_is_counted",),
    ),
    Break("a pool's server that starts within `hold_readiness`"),
    Break(
        "a child on another node",
        tests=(
            "simulation/process/test_early_ends.py::test_a_child_on_another_node_gets_more_than_five_seconds_only_if_it_traps_exits[False]",
        ),
    ),
    Break("a start with arguments"),
    Break("a start with `name=`"),
    Break(
        "a second `registry.subscribe`",
        tests=(
            "cluster/registry/test_registry.py::test_services_of_any_name_are_called_and_end_one_by_one",
            "cluster/registry/test_registry.py::test_any_term_names_a_service",
            "cluster/registry/test_registry.py::test_events_are_filtered_by_name_or_pattern",
        ),
    ),
    Break("a cron step beyond"),
    Break("a pool whose instance shares"),
    # Values and maps
    Break("an unregistered dataclass"),
    Break("a `__post_init__` or `__init__`"),
    Break("a dataclass object with an attribute"),
    Break("a subclass of `list` or `dict`", tests=("unit/term/test_containers.py::test_other_items_get_one_warning",)),
    Break("a `dict` for an annotated class"),
    Break(
        "a change inside a list, dict or set",
        tests=("cluster/maps/test_maps.py::test_a_value_is_nobodys_but_the_maps",),
        programs={"docs/reference/maps.md:82": ('carts["ann"].append', 'carts["ann"].copy().append')},
    ),
    Break(
        "`setdefault` of a missing key",
        tests=("cluster/maps/test_maps.py::test_a_map_is_a_dict_with_erlangs_keys",),
    ),
    Break(
        "a lookup in a map with an `Atom`",
        programs={"docs/reference/maps.md:113": ("load.get(node.name)", "load.get(str(node.name))")},
    ),
    Break(
        "a map that is opened after",
        tests=("guarantees/test_watches.py::test_loops_end_with_their_map_or_their_node",),
    ),
    Break("a client whose writes to a map"),
    # Entities
    Break("a backup onto"),
    Break("a new cluster beyond loopback"),
    Break("a saved state that lacks one field"),
    Break("a `Counter`"),
    Break("an atomic method that calls"),
    Break("`ref` with a key"),
    Break("`save` in a class"),
    Break("`save` while only clients"),
    # Names that were deprecated
    Break("`node.overlay.lives`", api=("barrel_p2p.Node.overlay is gone",)),
    Break("`node.entities.leave()`"),
    Break("`node.registry.watch(function)`"),
    Break("the logger `barrel_p2p.lives`", api=("barrel_p2p.lives",)),
    Break("an import from a former module"),
    Break("`neighbor_timeout_ms`"),
    Break("`barrel sim` with"),
)

#: The differences of the API that a row allows.
ALLOWED = frozenset(difference for each in BREAKS for difference in each.api)
