"""Outboxes that began on the last release finish once, during and after a rolling upgrade."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from harness.waiting import block_until
from upgrade.releases import TODAY
from upgrade.running import Program, addresses

pytestmark = pytest.mark.timeout(600)

NAMES = [BERLIN, LISBON] = ["shop-berlin@127.0.0.1", "shop-lisbon@127.0.0.1"]
ACCOUNTS = 8


@pytest.fixture
def start(tmp_path):
    peers = addresses(NAMES)

    def start(release, name):
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES}
        return stack.enter_context(Program(release, "outboxes.py", tmp_path, name, **options))

    with ExitStack() as stack:
        yield start


def test_outboxes_finish_once_and_release_their_replies(start, last_release, tmp_path):
    hosts = {name: start(last_release, name) for name in NAMES}

    def upgrade(name):
        hosts[name].terminate()
        hosts[name] = start(TODAY, name)
        hosts[name].ask("ready")
        hosts[name].ask("displace_replies", name)

    def begin(batch):
        (tmp_path / f"closed {batch}").touch()
        hosts[BERLIN].ask("begin", batch)
        block_until(lambda: all(f"debit {batch}" in entries for entries in hosts[BERLIN].ask("entries")), 60)

    def finish(batch):
        (tmp_path / f"closed {batch}").unlink()
        block_until(lambda: hosts[BERLIN].ask("is_finished", batch), 120)

    for host in hosts.values():
        host.ask("ready")
    begin("during")
    begin("after")
    upgrade(BERLIN)
    assert {f"{BERLIN} {LISBON}", f"{LISBON} {BERLIN}"} <= set(hosts[BERLIN].ask("routes", "during"))
    finish("during")
    block_until(lambda: hosts[BERLIN].ask("count_held") == ACCOUNTS, 120)  # Only the debits of "after" are left.
    begin("mixed")
    upgrade(LISBON)
    finish("mixed")
    finish("after")
    block_until(lambda: hosts[BERLIN].ask("count_held") == 0, 120)
    once = sorted(f"{step} {batch}" for step in ("debit", "credit") for batch in ("during", "after", "mixed"))
    assert hosts[LISBON].ask("entries") == [once] * ACCOUNTS
