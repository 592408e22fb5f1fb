"""The joined writes of today's nodes reach nodes of the last release, and the other way round."""

from contextlib import ExitStack

import pytest

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

NAMES = ["old@127.0.0.1", "new@127.0.0.1", "newer@127.0.0.1"]
WRITES = 600  # of each kind, by each node


@pytest.mark.costly
def test_all_nodes_write_at_once(tmp_path, last_release):
    peers = addresses(NAMES)
    with ExitStack() as stack:

        def start(release, name):
            options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES[:1]}
            return stack.enter_context(Program(release, "writers.py", tmp_path, name, **options))

        programs = list(map(start, [last_release, TODAY, TODAY], NAMES))
        for program in programs:
            program.ask("meet", len(NAMES))
        for program in programs:
            program.ask("begin", WRITES)
        total = WRITES * len(NAMES)
        for program in programs:
            reasons = program.ask("has", [total, total // 3, 2 * total // 3, total])
            # A node that learns of an end by comparing copies hears no reason.
            assert reasons.keys() == {"crash"} and reasons["crash"] <= total // 3
        assert not [line for program in programs for line in program.complaints()]
