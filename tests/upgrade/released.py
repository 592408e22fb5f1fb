"""Runs the last release's own tests against today's code: ``make test-released``. Arguments go to pytest.

These tests are programs that were written against that release. If one fails, restore the behaviour. Exclude a test
only if it depends on internals or on the machine's speed, or asserts a result that was wrong.
"""

from __future__ import annotations

import subprocess
import sys

from releases import COMMITS, built

#: The files, each with its excluded tests and their reasons.
FILES: dict[str, dict[str, str]] = {
    "unit/process/test_methods.py": {
        "test_concurrent_calls_have_a_bound": "patches an internal limit",
    },
    "cluster/process/test_methods.py": {},
    "simulation/test_methods.py": {},
    "simulation/test_cancellation.py": {
        "test_a_stream_that_nobody_reads_is_cancelled": "expects a wrong result: a kept stream ends with its task",
        "test_a_cancellation_that_escapes_from_a_method_is_a_crash": "expects a wrong result: one call ends all",
    },
    "simulation/test_call_meaning.py": {
        "test_a_node_that_knows_no_classes_of_refusals_gets_a_plain_one": "edits a channel to imitate 0.2.0",
    },
    "simulation/test_class_versions.py": {},
    "cluster/entities/test_entities.py": {
        "test_an_idle_process_ends_and_its_state_is_there_for_the_next_one": "reads the tables of host and router",
    },
    "cluster/entities/test_reminders.py": {},
    "simulation/test_atomic_calls.py": {
        "test_a_method_that_fails_leaves_nothing_in_the_record_or_in_memory[stop": "expects a wrong result: no save",
        "test_a_key_remembers_its_last_outside_ids_and_makes_a_rush_wait": "patches an internal limit",
        "test_pinned_replies_take_no_room_from_the_last_outside_ids": "patches an internal limit",
        "test_a_caller_keeps_its_reply_when_another_one_with_its_id_is_done": "patches an internal limit",
        "test_an_id_with_very_many_callers_is_pinned_until_their_timeouts": "patches an internal limit",
    },
    "simulation/test_drain.py": {},
    "simulation/test_entity_examples.py": {},
    "simulation/test_entity_reminders.py": {
        "test_a_host_holds_only_its_own_reminders_that_are_due_soon": "reads the table of alarms",
        "test_reminders_move_from_the_table_into_the_records": "patches a host to imitate 0.2.0",
        "test_the_reminders_of_one_key_are_found_without_a_walk_through_the_table": "patches a host to imitate 0.2.0",
    },
    "simulation/test_moving_entities.py": {},
    "simulation/test_saved_states.py": {
        "test_malformed_requests_and_answers_change_nothing": "sends internal messages",
    },
    "simulation/test_stop_reply.py": {},
    "cluster/maps/test_maps.py": {
        "test_a_lost_broadcast_is_made_good_by_anti_entropy": "replaces an internal handler",
    },
    "cluster/maps/test_maps_kept.py": {
        "test_a_whole_cluster_that_is_killed_in_mid_write_has_it_all_again": "asserts a rate of writes",
        "test_merges_that_the_disk_refuses_are_written_later": "patches the writer of the file",
        "test_a_large_map_is_opened_in_steps_which_all_callers_share": "reads the state of a replica",
    },
    "cluster/streams/test_streams.py": {},
    "cluster/global_names/test_global.py": {
        "test_an_error_in_one_message_does_not_end_the_service": "patches the state machine",
    },
}

if __name__ == "__main__":
    files = [f"tests/{file}" for file in FILES]
    excluded = [f"--deselect=tests/{file}::{test}" for file, tests in FILES.items() for test in tests]
    # The release's sources are in its folder src, which is not on the path. So this Python imports today's code.
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *files, *excluded, *sys.argv[1:]]
    sys.exit(subprocess.call(command, cwd=built(COMMITS[-1]).tree))
