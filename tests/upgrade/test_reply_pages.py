"""Hosts write pages of replies only once all of them can read these. The last release then refuses such a key."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from upgrade.releases import TODAY
from upgrade.running import Program, addresses

pytestmark = pytest.mark.timeout(600)

NAMES = [BERLIN, LISBON] = ["till-berlin@127.0.0.1", "till-lisbon@127.0.0.1"]


def test_pages_begin_after_the_last_host_is_upgraded(last_release, tmp_path):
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
        run(TODAY, BERLIN)
        key = hosts[LISBON].ask("key_on", BERLIN)
        counts = hosts[LISBON].ask("pay", "till", key, 0, 300)
        run(last_release, BERLIN)  # It can still go back.
        assert hosts[LISBON].ask("pay", "till", key, 100, 110) == counts[100:110]

        run(TODAY, BERLIN)
        run(TODAY, LISBON)
        counts += hosts[LISBON].ask("pay", "till", key, 300, 700)
        hosts[LISBON].ask("pay", "receipts", key, 0, 100)
        assert hosts[BERLIN].ask("pay", "till", key, 100, 700) == counts[100:]

        run(last_release, BERLIN, LISBON)
        for kind in "till", "receipts":
            assert "can't be rebuilt, and stays as it is" in hosts[BERLIN].ask("error_of", kind, key)
        run(TODAY, BERLIN, LISBON)
        assert hosts[BERLIN].ask("pay", "till", key, 100, 110) == counts[100:110]
