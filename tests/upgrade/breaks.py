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
    Break(
        "a handle from `ref`",
        api=("barrel_p2p.Entity.ref(timeout): parameter default was changed",),
        tests=(
            "simulation/atomic/test_atomic_calls.py::test_an_id_with_very_many_callers_is_pinned_until_their_timeouts",
            "simulation/atomic/test_atomic_rules.py::test_a_paused_caller_sends_nothing_after_its_deadline",
            "simulation/pools/test_method_limits.py::test_calls_that_expire_or_are_refused_keep_no_place[entity]",
            "simulation/pools/test_method_limits.py::test_only_a_cancellable_method_ends_when_its_caller_leaves[entity]",
            "simulation/pools/test_method_limits.py::test_an_entity_at_double_load_stays_near_its_capacity",
        ),
    ),
    Break(
        "a server with a `terminate`",
        tests=(
            "simulation/process/test_lifespan.py::test_the_cleanup_comes_last_and_before_the_caller_learns_of_the_end[shutdown",
        ),
    ),
    Break("`global_.trans` with the requester"),
    Break("`await node.maps.aopen(name)`"),
    Break(
        "a field that is annotated with a `StrEnum`",
        programs={"docs/reference/terms.md:104": ("repr(shirt.size)", "repr(shirt.size.value)")},
    ),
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
    Break("a configuration file, a scenario or a file of keys"),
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
            "cluster/test_restarted_init.py::test_a_server_registers_again[election.lead]",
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
    Break("a topic of more than"),
    Break(
        "a client's `remind`",
        tests=("simulation/cluster/test_reminders.py::test_a_client_loses_no_reminder_in_silence",),
    ),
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
        programs={"docs/reference/maps.md:113": ("node.name))  # prints: None", "str(node.name)))  # prints: 0.5")},
    ),
    Break(
        "a map that is opened after",
        tests=("guarantees/test_watches.py::test_loops_end_with_their_map_or_their_node",),
    ),
    Break("a client whose writes to a map"),
    # Entities
    Break(
        "a backup onto",
        tests=("simulation/storage/test_saved_states.py::test_a_backup_destroys_no_other_file",),
    ),
    Break(
        "a script that runs `barrel entities restore`",
        tests=("cluster/cli/test_entities_command.py::test_states_move_to_postgres_and_back",),
    ),
    Break("a new cluster beyond loopback"),
    Break("a saved state that lacks one field"),
    Break("a `Counter`"),
    Break(
        "an atomic method that calls",
        tests=(
            "simulation/atomic/test_atomic_calls.py::test_a_nested_call_with_a_derived_id_is_not_repeated_with_its_method",
            "simulation/atomic/test_atomic_calls.py::test_a_method_is_repeated_if_its_nested_call_outlasts_its_own_timeout",
            "simulation/atomic/test_atomic_calls.py::test_the_record_of_a_hot_key_follows_its_callers_and_not_their_calls",
            "simulation/atomic/test_atomic_calls.py::test_two_chains_of_calls_with_one_outside_id_stay_apart",
            "simulation/atomic/test_atomic_rules.py::test_a_key_has_no_scope_and_a_derived_id_gets_one_warning",
            "simulation/atomic/test_atomic_rules.py::test_a_refusal_after_a_nested_call_is_final_and_stores_nothing_else",
            "simulation/atomic/test_atomic_rules.py::test_one_run_may_make_more_calls_with_its_own_ids_than_a_key_can_hold",
            "simulation/atomic/test_outbox.py::test_a_hold_that_nobody_renews_ends_after_a_day_of_use_and_a_restore_renews_it",
            "simulation/atomic/test_outbox.py::test_only_an_abandoned_hold_ends_after_a_day_in_which_nobody_uses_its_key",
            "simulation/atomic/test_outbox.py::test_aging_does_not_outweigh_the_saves_on_the_other_side_of_a_partition",
            "simulation/atomic/test_outbox.py::test_no_other_task_saves_while_a_failed_method_lists_its_holds",
            "simulation/atomic/test_outbox.py::test_a_run_that_ends_without_repeating_its_call_releases_the_reply",
            "simulation/atomic/test_outbox.py::test_a_run_that_fills_a_key_alone_gets_an_error_that_names_the_limit",
            "simulation/atomic/test_outbox.py::test_a_deleted_entity_stays_deleted",
        ),
    ),
    Break(
        "`ref` with a key",
        tests=(
            "simulation/entities/test_call_meaning.py::test_a_cast_that_waits_for_its_entity_keeps_its_value",
            "simulation/entities/test_call_meaning.py::test_a_value_that_cannot_be_sent_passes_on_one_node_with_one_warning",
        ),
    ),
    Break(
        "`save` in a class",
        tests=(
            "simulation/process/test_typed_casts.py::test_an_entity_moves_during_a_steady_flow_of_casts[atomic]",
            "simulation/storage/test_saved_states.py::test_a_class_that_cannot_get_its_state_back_is_warned_once[Only",
        ),
    ),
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
