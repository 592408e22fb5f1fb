"""Leaders of today and of the last release keep the votes of each other's nodes, and succeed each other."""

from __future__ import annotations

import time
from contextlib import ExitStack
from pathlib import Path

from upgrade.releases import TODAY, Release
from upgrade.running import Program, addresses

NAMES = [BERLIN, LISBON, OSAKA] = ["feed-berlin@127.0.0.1", "feed-lisbon@127.0.0.1", "feed-osaka@127.0.0.1"]
LEASE_MS = 4000
OF_OLD, OF_NEW = ["orders", "prices"], ["reports", "stock"]


def test_leaders_renew_their_votes_in_a_mixed_cluster(tmp_path: Path, last_release: Release) -> None:
    peers = addresses(NAMES)

    def start(release: Release, name: str) -> Program:
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES, "lease_ms": LEASE_MS}
        return stack.enter_context(Program(release, "chairs.py", tmp_path, name, **options))

    with ExitStack() as stack:
        old, new, third = start(last_release, BERLIN), start(TODAY, LISBON), start(TODAY, OSAKA)
        for program in (old, new, third):
            program.ask("meet", NAMES)
        old.ask("stand", OF_OLD)
        new.ask("stand", OF_NEW)
        old_tokens, new_tokens = old.ask("leads", OF_OLD), new.ask("leads", OF_NEW)
        old.ask("stand", OF_NEW)
        new.ask("stand", OF_OLD)
        time.sleep(0.5 * LEASE_MS / 1000)  # A renewal goes to a voter of each release.
        assert third.ask("troubles") == []

        third.stop()  # From now on, each leader needs the vote of the other release.
        time.sleep(1.5 * LEASE_MS / 1000)
        assert [old.ask("led_among", OF_OLD + OF_NEW), new.ask("led_among", OF_OLD + OF_NEW)] == [OF_OLD, OF_NEW]
        assert [old.ask("leads", OF_OLD), new.ask("leads", OF_NEW)] == [old_tokens, new_tokens]
        assert old.ask("troubles") == new.ask("troubles") == []

        start(TODAY, OSAKA).ask("meet", NAMES)
        old.stop()
        assert min(new.ask("leads", OF_OLD)) > max(old_tokens)
