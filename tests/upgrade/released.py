"""Runs the last release's own tests against today's code: ``make test-released``. Arguments go to pytest.

These tests are programs that were written against that release. If one fails, restore the behaviour. Exclude a test
only if it depends on internals or on the machine's speed, or asserts a result that was wrong.
"""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile

from releases import COMMITS, built

#: The files, each with its excluded tests and their reasons.
FILES: dict[str, dict[str, str]] = {
    "cluster/cluster/test_election.py": {},
    "cluster/cluster/test_reminders.py": {},
    "cluster/distribution/test_rpc_order.py": {},
    "cluster/entities/test_entities.py": {},
    "cluster/entities/test_reminders.py": {},
    "cluster/global_names/test_global.py": {},
    "cluster/groups/test_groups.py": {},
    "cluster/maps/test_maps.py": {},
    "cluster/maps/test_maps_kept.py": {
        "test_a_large_map_is_opened_in_steps_which_all_callers_share": "calls an internal method, which has changed",
    },
    "cluster/node/test_turns.py": {},
    "cluster/process/test_methods.py": {},
    "cluster/pubsub/test_pubsub.py": {},
    "cluster/registry/test_calls_by_name.py": {},
    "cluster/registry/test_pools.py": {},
    "cluster/registry/test_registry.py": {},
    "cluster/streams/test_streams.py": {},
    "simulation/atomic/test_atomic_calls.py": {},
    "simulation/atomic/test_atomic_rules.py": {},
    "simulation/atomic/test_outbox.py": {},
    "simulation/cluster/test_locks.py": {
        "test_finished_names_leave_room_for_new_ones": "patches an internal constant, which has moved",
        "test_a_holder_forgets_a_voter_that_has_died_during_its_turn": "reads an internal table, which is gone",
    },
    "simulation/entities/test_call_meaning.py": {},
    "simulation/entities/test_drain.py": {},
    "simulation/entities/test_entity_examples.py": {},
    "simulation/entities/test_entity_reminders.py": {},
    "simulation/entities/test_methods.py": {},
    "simulation/entities/test_moving_entities.py": {},
    "simulation/entities/test_stop_reply.py": {},
    "simulation/maps/test_class_versions.py": {},
    "simulation/node/test_last_messages.py": {},
    "simulation/pools/test_method_limits.py": {},
    "simulation/pools/test_pool_addresses.py": {},
    "simulation/pools/test_pool_moves.py": {},
    "simulation/process/test_backoff.py": {},
    "simulation/process/test_bad_requests.py": {},
    "simulation/process/test_cancellation.py": {},
    "simulation/process/test_dynamic_supervisor.py": {},
    "simulation/process/test_early_ends.py": {},
    "simulation/process/test_many_nodes.py": {},
    "simulation/process/test_names_at_exit.py": {},
    "simulation/pubsub/test_pubsub.py": {},
    "simulation/storage/test_saved_states.py": {},
    "unit/process/test_gen_server.py": {},
    "unit/process/test_methods.py": {
        f"test_a_wrong_request_is_refused_and_the_server_lives_on[{place}-request_14-": (
            "expects a wrong result: the value of an argument, which may be a secret, in the text of a refusal"
        )
        for place in ("same node", "other node")
    },
    "unit/process/test_supervisor.py": {},
}


if __name__ == "__main__":
    files = [f"tests/{file}" for file in FILES]
    excluded = [f"--deselect=tests/{file}::{test}" for file, tests in FILES.items() for test in tests]
    # The release's sources are in its folder src, which is not on the path. So this Python imports today's code.
    command = [sys.executable, "-m", "pytest", "-p", "no:cacheprovider", *files, *excluded, *sys.argv[1:]]
    with tempfile.TemporaryDirectory() as tree:
        shutil.copytree(built(COMMITS[-1]).tree, tree, dirs_exist_ok=True)
        sys.exit(subprocess.call(command, cwd=tree))
