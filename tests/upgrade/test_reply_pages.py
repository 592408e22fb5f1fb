"""Each release finds the replies in the pages of the other one, and writes pages beside it."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

pytestmark = pytest.mark.timeout(600)

NAMES = [BERLIN, LISBON] = ["till-berlin@127.0.0.1", "till-lisbon@127.0.0.1"]
IDS = 300  # They fill several pages.


@pytest.mark.costly
def test_pages_pass_between_the_releases(last_release, tmp_path):
    peers, hosts = addresses(NAMES), {}

    def run(release, *names):
        for name in names:
            if name in hosts:
                hosts[name].terminate()
        for name in names:
            options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES}
            hosts[name] = stack.enter_context(Program(release, "tills.py", tmp_path, name, **options))
        for name in names:
            hosts[name].ask("ready")

    with ExitStack() as stack:
        run(last_release, BERLIN, LISBON)
        key = hosts[LISBON].ask("key_on", BERLIN)
        for turn, release in enumerate([TODAY, last_release, TODAY], 1):
            hosts[LISBON].ask("key_on", BERLIN)
            counts = hosts[LISBON].ask("pay", key, turn * IDS)
            assert counts == list(range(1, turn * IDS + 1))
            run(release, BERLIN)
        run(TODAY, LISBON)
        assert hosts[BERLIN].ask("pay", key, len(counts)) == counts
