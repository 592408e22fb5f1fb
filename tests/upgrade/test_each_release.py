"""Today's code opens each kind of file that each release has written.

``test_data_directory.py`` goes deeper into each kind, but needs the builds of the releases.
"""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from harness.storage.postgres import Postgres
from harness.waiting import block_until
from upgrade.ledger import Ledger
from upgrade.old_files import WRITTEN_AT
from upgrade.releases import RELEASES, TODAY, V0_1_0, V0_2_0, built, since
from upgrade.running import Program, addresses
from upgrade.scripts.samples import EVERYTHING, KEYS, describe

pytestmark = pytest.mark.timeout(600)

NAMES = [SHOP, WAREHOUSE, OFFICE] = ["shop@127.0.0.1", "warehouse@127.0.0.1", "office@127.0.0.1"]
MAP, KIND, KIND_IN_POSTGRES, ELECTION = "price-list.eu_2026", "support-chat.v2", "invoice", "nightly report"
HOUR = 3600
#: Random bytes would make each fixture many times larger.
RANDOM = [value for value in EVERYTHING if isinstance(value, bytes) and value]


@pytest.fixture
def start(tmp_path):
    peers = addresses(NAMES)
    started = []

    def start(release, name, **options):
        program = Program(release, "keeper.py", tmp_path, name, listen_port=peers[name][1], peers=peers, **options)
        started.append(stack.enter_context(program))
        return program

    with ExitStack() as stack:
        yield start
    assert [line for program in started for line in program.complaints() if not line.startswith("WARNING")] == []
    assert list(tmp_path.rglob("*.corrupt-*")) == []


def certificate(directory):
    quic = directory / "data" / SHOP / "quic"
    return [(quic / name).read_bytes().hex() for name in ("node.crt", "node.key", "reset.key")]


def save_states(program, kind, *store):
    ledger = Ledger(without=[None, *RANDOM])  # None is no state
    program.ask("host", kind, *store)
    program.ask("save_states", kind, *ledger.writes(program.release))
    return ledger.described()


def write_reminders(shop):
    """Returns those that are due after one hour. The others are due after three hours."""
    ledger = Ledger(without=RANDOM)
    puts, removals = ledger.writes(shop.release)
    reminders = [(key, value, WRITTEN_AT + (3 if key % 2 else 1) * HOUR) for key, value in puts]
    shop.ask("write_reminders", reminders, removals)
    return [[describe(KEYS[key]), describe(EVERYTHING[value])] for key, value in ledger.stored.items() if not key % 2]


@pytest.mark.parametrize("commit", RELEASES)
def test_a_node_that_was_stopped_and_one_that_was_killed_later(commit, start, old_files, tmp_path):
    has_services = commit in since(V0_1_0)

    def write():
        release, ledger = built(commit), Ledger(without=RANDOM)
        shop, warehouse = start(release, SHOP), start(release, WAREHOUSE)
        shop.ask("write_map", MAP, *ledger.writes(release))
        warehouse.ask("join", SHOP)
        block_until(lambda: warehouse.ask("read_map", MAP) == ledger.described(), 90)
        stored = {"earlier map": ledger.described(), "warehouse": warehouse.ask("identity")}
        warehouse.stop()
        for _ in range(2):  # The warehouse misses these changes, so only the endorsements can convince it.
            shop.ask("rotate")
        shop.ask("write_map", MAP, *ledger.writes(release))
        stored |= {"map": ledger.described(), "tombstones": len(ledger.removed), "shop": shop.ask("identity")}
        if has_services:
            stored |= {"states": save_states(shop, KIND), "reminders": write_reminders(shop)}
        shop.kill()
        return stored | {"certificate": certificate(tmp_path)}

    stored = old_files(f"nodes-{commit}", write)

    two_hours_later = {"days_ago": -2 / 24, "trust_mode": "strict"}
    warehouse = start(TODAY, WAREHOUSE, **two_hours_later)  # alone at first, because seeds find each other
    assert warehouse.ask("identity") == stored["warehouse"]
    assert warehouse.ask("read_map", MAP) == stored["earlier map"] != stored["map"]
    shop = start(TODAY, SHOP, **two_hours_later)
    assert shop.ask("identity") == stored["shop"]
    assert certificate(tmp_path) == stored["certificate"]
    assert shop.ask("read_map", MAP) == stored["map"]
    assert shop.ask("tombstones", MAP) == stored["tombstones"] > 0
    warehouse.ask("join", SHOP)
    assert warehouse.ask("identity")["pins"] == {SHOP: stored["shop"]["key"]} != stored["warehouse"]["pins"]
    block_until(lambda: warehouse.ask("read_map", MAP) == stored["map"], 90)
    if has_services:
        shop.ask("host", KIND)
        assert shop.ask("read_states", KIND) == stored["states"]
        warehouse.stop()
        assert sorted(shop.ask("due_reminders", len(stored["reminders"]))) == sorted(stored["reminders"]) != []


@pytest.mark.parametrize("commit", since(V0_2_0))
def test_a_fence_token_a_table_of_postgres_and_a_backup(commit, start, old_files):
    def write():
        url = server.new_database("shop")
        office = start(built(commit), OFFICE, days_ago=-3)  # so only the file can make the next token greater
        stored = {"fence": office.ask("lead", ELECTION), "states": save_states(office, KIND_IN_POSTGRES, url)}
        office.ask("back_up", KIND_IN_POSTGRES, "states.backup")
        office.kill()
        return stored | {"dump": server.dump("shop")}

    with Postgres() as server:
        stored = old_files(f"office-{commit}", write)
        url = server.new_database("restored")
        server.restore("restored", stored["dump"])

        office = start(TODAY, OFFICE)
        assert office.ask("lead", ELECTION) > stored["fence"]
        with pytest.raises(AssertionError, match="has kept the states of"):
            office.ask("host", KIND_IN_POSTGRES)
        office.ask("host", KIND_IN_POSTGRES, url)
        assert office.ask("read_states", KIND_IN_POSTGRES) == stored["states"]

    shop = start(TODAY, SHOP)
    shop.ask("host", KIND_IN_POSTGRES)
    shop.ask("restore", KIND_IN_POSTGRES, "states.backup")
    assert shop.ask("read_states", KIND_IN_POSTGRES) == stored["states"]
