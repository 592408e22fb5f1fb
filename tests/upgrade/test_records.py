"""The reminders of entities move from the last release into records, and go back through its backup."""

from __future__ import annotations

from collections import Counter
from contextlib import ExitStack

import pytest

from harness.storage.postgres import Postgres
from harness.waiting import block_until
from upgrade.releases import TODAY
from upgrade.running import Program, addresses

pytestmark = pytest.mark.timeout(600)

NAMES = [BERLIN, LISBON] = ["shop-berlin@127.0.0.1", "shop-lisbon@127.0.0.1"]
LATE, AGAIN = "shop-late@127.0.0.1", "shop-again@127.0.0.1"
KEYS = 22


@pytest.mark.parametrize("has_database", [False, True], ids=["embedded", "postgres"])
def test_reminders_are_neither_lost_nor_doubled_on_the_way_there_and_back(tmp_path, last_release, has_database):
    with ExitStack() as stack:
        server = stack.enter_context(Postgres()) if has_database else None
        store, peers = server and server.new_schema(), addresses([*NAMES, LATE, AGAIN])

        def start(release, name, store=store, contacts=NAMES):
            options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": contacts, "admin_nodes": [LATE]}
            program = stack.enter_context(Program(release, "alarms.py", tmp_path, name, **options))
            program.ask("host", store)
            return program

        hosts = {name: start(last_release, name) for name in NAMES}
        hosts[BERLIN].ask("see_hosts", NAMES)
        for name, other in NAMES, NAMES[::-1]:
            hosts[other].ask("plan", f"before {name}", 86_400)
            hosts[other].ask("plan", f"soon before {name}", 0)
            hosts[other].ask("rung", f"soon before {name}")
            hosts[name].terminate()
            hosts[name] = start(TODAY, name)
            for host in hosts.values():
                host.ask("see_hosts", NAMES)
            assert hosts[name].ask("read_atomically", other) == []
        for host in hosts.values():
            host.ask("has_moved")
        hosts[BERLIN].ask("plan", "last", 0)
        rung = [[*(f"soon before {name}" for name in NAMES), "last"]] * KEYS
        assert hosts[BERLIN].ask("rung", "last") == rung

        late = start(last_release, LATE)
        block_until(lambda: f"{LATE} is refused as a host" in hosts[BERLIN].log.read_text(), 60)
        hosts[BERLIN].ask("see_hosts", NAMES)
        assert late.ask("backup", str(tmp_path / "backup"), BERLIN) == KEYS
        for program in late, *hosts.values():
            program.kill()

        again = start(last_release, AGAIN, server and server.new_schema(), [])
        again.ask("see_hosts", [AGAIN])
        again.ask("restore", str(tmp_path / "backup"))
        assert again.ask("rung", "last") == rung
        assert Counter(again.ask("waiting")) == {f"before {name}": KEYS for name in NAMES}
