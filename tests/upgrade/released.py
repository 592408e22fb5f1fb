"""Runs the last release's own tests against today's code: ``make test-released``. Arguments go to pytest.

These tests are programs that were written against that release. If one fails, restore the behaviour. Only the
breaks of ``breaks.py`` excuse a test.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from breaks import BREAKS
from releases import COMMITS, ROOT, built

#: The files that use only the public API.
FILES = (
    "cluster/cluster/test_election.py",
    "cluster/cluster/test_reminders.py",
    "cluster/distribution/test_rpc_order.py",
    "cluster/distribution/test_second_cookie.py",
    "cluster/entities/test_entities.py",
    "cluster/entities/test_external_ids.py",
    "cluster/entities/test_reminders.py",
    "cluster/global_names/test_global.py",
    "cluster/groups/test_groups.py",
    "cluster/maps/test_client_writes.py",
    "cluster/maps/test_expiring_keys.py",
    "cluster/maps/test_maps.py",
    "cluster/maps/test_maps_kept.py",
    "cluster/node/test_deep_keys.py",
    "cluster/node/test_deleted_files.py",
    "cluster/node/test_lost_effects.py",
    "cluster/node/test_thread_reads.py",
    "cluster/node/test_turns.py",
    "cluster/process/test_call_order.py",
    "cluster/process/test_exiting_names.py",
    "cluster/process/test_methods.py",
    "cluster/process/test_signal_exit.py",
    "cluster/pubsub/test_pubsub.py",
    "cluster/registry/test_calls_by_name.py",
    "cluster/registry/test_pools.py",
    "cluster/registry/test_registry.py",
    "cluster/registry/test_silent_workers.py",
    "cluster/streams/test_giving_way.py",
    "cluster/streams/test_max_streams.py",
    "cluster/streams/test_own_node.py",
    "cluster/streams/test_ports.py",
    "cluster/streams/test_streams.py",
    "cluster/test_first_errors.py",
    "cluster/test_restarted_init.py",
    "cluster/test_returned_exports.py",
    "guarantees/test_deposed_leaders.py",
    "guarantees/test_reach.py",
    "guarantees/test_returning_owners.py",
    "guarantees/test_threads.py",
    "guarantees/test_watches.py",
    "simulation/atomic/test_atomic_calls.py",
    "simulation/atomic/test_atomic_rules.py",
    "simulation/atomic/test_outbox.py",
    "simulation/cluster/test_locks.py",
    "simulation/cluster/test_quorum_warnings.py",
    "simulation/entities/test_call_meaning.py",
    "simulation/entities/test_class_options.py",
    "simulation/entities/test_concurrent_reminders.py",
    "simulation/entities/test_drain.py",
    "simulation/entities/test_entity_examples.py",
    "simulation/entities/test_huge_keys.py",
    "simulation/entities/test_kept_states.py",
    "simulation/entities/test_methods.py",
    "simulation/entities/test_moving_entities.py",
    "simulation/entities/test_reminder_advice.py",
    "simulation/entities/test_stop_reply.py",
    "simulation/global_names/test_lost_locks.py",
    "simulation/global_names/test_resolve_functions.py",
    "simulation/global_names/test_turns.py",
    "simulation/global_names/test_user_locks.py",
    "simulation/maps/test_class_versions.py",
    "simulation/maps/test_flush.py",
    "simulation/membership/test_attachment.py",
    "simulation/membership/test_stop_notices.py",
    "simulation/node/test_beginnings_and_ends.py",
    "simulation/node/test_effects.py",
    "simulation/node/test_last_messages.py",
    "simulation/node/test_readiness.py",
    "simulation/node/test_watch_stories.py",
    "simulation/pools/test_method_limits.py",
    "simulation/pools/test_pool_addresses.py",
    "simulation/pools/test_pool_exports.py",
    "simulation/pools/test_pool_moves.py",
    "simulation/pools/test_pool_retries.py",
    "simulation/pools/test_slow_links.py",
    "simulation/process/test_backoff.py",
    "simulation/process/test_bad_requests.py",
    "simulation/process/test_batches.py",
    "simulation/process/test_cancellation.py",
    "simulation/process/test_cleanup.py",
    "simulation/process/test_dynamic_supervisor.py",
    "simulation/process/test_early_ends.py",
    "simulation/process/test_frozen_errors.py",
    "simulation/process/test_lifespan.py",
    "simulation/process/test_many_nodes.py",
    "simulation/process/test_may_have_run.py",
    "simulation/process/test_middleware.py",
    "simulation/process/test_names_at_exit.py",
    "simulation/process/test_outages.py",
    "simulation/process/test_paused_timeouts.py",
    "simulation/process/test_reused_buffers.py",
    "simulation/process/test_short_calls_first.py",
    "simulation/process/test_spans.py",
    "simulation/process/test_typed_casts.py",
    "simulation/process/test_whole_values.py",
    "simulation/pubsub/test_pubsub.py",
    "simulation/pubsub/test_stalled_listeners.py",
    "simulation/storage/test_saved_states.py",
    "simulation/storage/test_two_clusters.py",
    "unit/process/test_gen_server.py",
    "unit/process/test_methods.py",
    "unit/process/test_supervisor.py",
    "unit/term/test_containers.py",
    "unit/term/test_what_travels.py",
)
#: These are no programs. They read the library's source, count its function calls, or edit a channel's features.
READ_INTERNALS = (
    "cluster/node/test_thread_reads.py::test_each_method_for_any_thread_has_a_row",
    "guarantees/test_watches.py::test_the_watches_of_a_group_list_its_members_once",
)
#: These need an accident of the simulator: that the overlay opens no connection while they count them.
NEED_AN_ACCIDENT = ("simulation/pubsub/test_pubsub.py::test_many_subscribers_need_no_further_connections",)
#: These helpers use the internals of a runtime's network and of a key's replies. So they must match today's code.
HELPERS = ("tests/harness/process/processes.py", "tests/harness/storage/records.py")
#: Private names that the release's tests use, and how today's code spells them: the file, the old text, the new text.
RENAMED: tuple[tuple[str, str, str], ...] = (
    ("tests/simulation/storage/test_saved_states.py", 'Replace(b"no key", b"state", True)', 'Delete(b"no key")'),
)


if __name__ == "__main__":
    files = [f"tests/{file}" for file in FILES]
    excused = [test for each in BREAKS for test in each.tests]
    excluded = [f"--deselect=tests/{test}" for test in (*READ_INTERNALS, *NEED_AN_ACCIDENT, *excused)]
    # The release's sources are in its folder src, which is not on the path. So this Python imports today's code.
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *files, *excluded, *sys.argv[1:]]
    with tempfile.TemporaryDirectory() as tree:
        shutil.copytree(built(COMMITS[-1]).tree, tree, dirs_exist_ok=True)
        for file in HELPERS:
            shutil.copy(ROOT / file, f"{tree}/{file}")
        for file, old, new in RENAMED:
            path = Path(tree, file)
            path.write_text(path.read_text().replace(old, new))
        sys.exit(subprocess.call(command, cwd=tree, env=os.environ | {"XDG_DATA_HOME": f"{tree}/home"}))
