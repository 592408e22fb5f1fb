"""A data directory that a release has just written opens whole with today's code.

A *history* is the releases that have used a directory, one after the other. Each of them adds, overwrites and removes
keys. Today's code does the same, and then lets the tombstones expire. A row that it has failed to replace shows then.
"""

from __future__ import annotations

import shutil
import time
from contextlib import ExitStack
from hashlib import sha256

import pytest

from barrel_p2p.auth.endorsement import MAX_LINKS
from harness.storage.postgres import Postgres
from harness.waiting import block_until
from upgrade.ledger import Ledger
from upgrade.releases import COMMITS, TODAY, V0_1_0, V0_2_0, V0_4_0, V0_5_0, V0_12_0, V0_13_0, between, built
from upgrade.running import Program, addresses
from upgrade.scripts.samples import EVERYTHING, KEYS, LARGE, describe

pytestmark = pytest.mark.timeout(600)

SHOP, WAREHOUSE = "shop@127.0.0.1", "warehouse@127.0.0.1"
DAY = 86_400
WITH_SERVICES = between(V0_1_0)  # the first build of 0.1.0 has no reminders and no entities


def histories(commits):
    """Each release alone, and all of them in turn."""
    chains = dict.fromkeys([*((commit,) for commit in commits), commits])
    return pytest.mark.parametrize("history", chains, ids="-".join)


def handovers(commits):
    """The versions that write, how their nodes end, and the version that takes over.

    The last case is the way back, which the upgrade page offers. It fails if today's code has changed a layout, even if
    it migrates old files well. Such a change needs a new version of the format, and a line on that page.
    """
    cases = [((commit,), Program.stop, TODAY.commit) for commit in commits]
    cases += [(commits, Program.kill, TODAY.commit)]
    cases += [((TODAY.commit,), Program.stop, commits[-1])]
    ids = ["-".join([*history, end.__name__, heir]) for history, end, heir in cases]
    return pytest.mark.parametrize(("history", "end", "heir"), cases, ids=ids)


def version(commit):
    return TODAY if commit == TODAY.commit else built(commit)


@pytest.fixture
def start(tmp_path):
    """Start a node, always with the same directory and port. No version may find fault with a file."""
    peers = addresses([SHOP, WAREHOUSE])
    started = []

    def start(release, name=SHOP, **options):
        program = Program(release, "keeper.py", tmp_path, name, listen_port=peers[name][1], peers=peers, **options)
        started.append(stack.enter_context(program))
        return program

    with ExitStack() as stack:
        yield start
    assert [line for program in started for line in program.complaints() if not line.startswith("WARNING")] == []
    assert list(tmp_path.rglob("*.corrupt-*")) == []


@histories(COMMITS)
def test_keys_pins_endorsements_and_the_certificate_stay(history, start, tmp_path):
    first = built(history[0])
    shop, warehouse = start(first), start(first, WAREHOUSE)
    warehouse.ask("join", SHOP)
    shop.ask("pin", "till-7@branch.example.org", "5a" * 32)
    pinned = warehouse.ask("identity")
    warehouse.stop()
    shop.stop()
    for commit in history:  # the warehouse misses these changes, so only the endorsements can convince it
        shop = start(built(commit))
        for _ in range(MAX_LINKS // len(history)):  # as many as a peer may miss
            shop.ask("rotate")
        identity = shop.ask("identity")
        shop.stop()
    assert len(identity["pins"]) == 2 and pinned["pins"][SHOP] != identity["key"]
    quic = tmp_path / "data" / SHOP / "quic"
    certificate = {name: (quic / name).read_bytes() for name in ("node.crt", "node.key", "reset.key")}

    shop, warehouse = start(TODAY, trust_mode="strict"), start(TODAY, WAREHOUSE, trust_mode="strict")
    assert shop.ask("identity") == identity
    assert warehouse.ask("identity") == pinned
    warehouse.ask("join", SHOP)
    assert warehouse.ask("identity")["pins"] == {SHOP: identity["key"]}
    assert {name: (quic / name).read_bytes() for name in certificate} == certificate


@handovers(COMMITS)
def test_a_map_opens_whole_and_removed_keys_stay_removed(history, end, heir, start):
    heir = version(heir)
    name, ledger = "price-list.eu_2026", Ledger()
    for release in map(version, history):
        shop = start(release, days_ago=4)
        shop.ask("write_map", name, *ledger.writes(release))
        assert shop.ask("read_map", name) == ledger.described()
        end(shop)

    shop = start(heir, days_ago=4)
    assert shop.ask("read_map", name) == ledger.described()
    assert shop.ask("tombstones", name) == len(ledger.removed) > 0
    shop.ask("write_map", name, *ledger.writes(heir))
    shop.stop()

    shop = start(heir, days_ago=4)
    assert shop.ask("read_map", name) == ledger.described()
    shop.ask("write_map", name, [], list(ledger.stored))
    shop.stop()

    shop = start(heir, days_ago=4)
    assert shop.ask("tombstones", name) > 0
    shop.ask("run_for", 4)
    block_until(lambda: shop.ask("tombstones", name) == 0, 60)
    shop.stop()
    assert start(heir).ask("read_map", name) == {}, "removed keys are back after their tombstones have expired"


@histories(COMMITS)
def test_tombstones_of_a_release_remove_the_keys_of_a_node_that_was_away(history, start):
    name, ledger, first = "sessions", Ledger(without=[LARGE]), built(history[0])
    shop, warehouse = start(first), start(first, WAREHOUSE)
    shop.ask("write_map", name, *ledger.writes(first))
    warehouse.ask("join", SHOP)
    block_until(lambda: warehouse.ask("read_map", name) == ledger.described(), 90)
    warehouse.stop()
    shop.stop()
    for release in map(built, history):
        shop = start(release)
        shop.ask("write_map", name, *ledger.writes(release))
        shop.stop()

    warehouse = start(TODAY, WAREHOUSE)  # alone at first, because upgraded seeds find each other by their pins
    assert warehouse.ask("read_map", name) != ledger.described()
    shop = start(TODAY)
    assert shop.ask("read_map", name) == ledger.described()
    warehouse.ask("join", SHOP)
    block_until(lambda: warehouse.ask("read_map", name) == ledger.described(), 90)
    assert shop.ask("read_map", name) == ledger.described()


@handovers(WITH_SERVICES)
def test_reminders_fire_once_and_at_their_time(history, end, heir, start):
    heir = version(heir)
    ledger, now = Ledger(without=[LARGE]), time.time()

    def is_early(key):
        return key % 2 == 0

    def write(shop):
        puts, removals = ledger.writes(shop.release)
        reminders = [(key, value, now - (3 if is_early(key) else 1) * DAY) for key, value in puts]
        shop.ask("write_reminders", reminders, removals)

    def fire(shop, keys):
        due = [[describe(KEYS[key]), describe(EVERYTHING[ledger.stored[key]])] for key in keys]
        assert sorted(shop.ask("due_reminders", len(due))) == sorted(due)
        ledger.remove(keys)

    for release in map(version, history):
        shop = start(release, days_ago=6)
        write(shop)
        end(shop)

    shop = start(heir, days_ago=6)
    fire(shop, [])
    write(shop)
    shop.stop()

    shop = start(heir, days_ago=2.5)
    fire(shop, [key for key in ledger.stored if is_early(key)])
    shop.stop()

    shop = start(heir, days_ago=2.5)
    shop.ask("run_for", 2.5)
    shop.ask("forget_reminders", len(ledger.stored))
    shop.stop()

    assert ledger.stored
    fire(start(heir), list(ledger.stored))


@handovers(WITH_SERVICES)
def test_entities_begin_with_their_saved_states(history, end, heir, start):
    heir = version(heir)
    kind, ledger = "support-chat.v2", Ledger(without=[None])  # None is no state
    for release in [*map(version, history), heir, heir]:
        shop = start(release)
        shop.ask("host", kind)
        assert shop.ask("read_states", kind) == ledger.described(), f"{shop} lacks states, or has deleted ones"
        shop.ask("save_states", kind, *ledger.writes(release))
        end(shop)


# --- what 0.2.0 has added ---------------------------------------------------------------------------------------------

since_0_2_0 = pytest.mark.parametrize("commit", between(V0_2_0))
KIND = "support-chat.v2"


def saved_by(shop):
    """Save the samples, and return what must open afterwards."""
    ledger = Ledger(without=[None])
    shop.ask("host", KIND)
    shop.ask("save_states", KIND, *ledger.writes(shop.release))
    return ledger.described()


@since_0_2_0
def test_fence_tokens_keep_growing(commit, start):
    shop = start(built(commit), days_ago=-3)
    before = shop.ask("lead", "nightly report")
    shop.kill()
    assert start(TODAY).ask("lead", "nightly report") > before


@since_0_2_0
def test_a_seed_dials_its_former_members(commit, start, tmp_path):
    """With a cluster secret there are no pins, which would name the members too."""
    shop, warehouse = [start(built(commit), name, cluster_secret="s" * 40) for name in (SHOP, WAREHOUSE)]
    warehouse.ask("join", SHOP)
    block_until(lambda: shop.ask("members") == [SHOP, WAREHOUSE], 60)
    shop.stop()
    warehouse.kill()
    shutil.rmtree(tmp_path / "data" / WAREHOUSE)  # so only the seed knows of the other node
    _, shop = [start(TODAY, name, cluster_secret="s" * 40) for name in (WAREHOUSE, SHOP)]
    block_until(lambda: shop.ask("members") == [SHOP, WAREHOUSE], 60)


@since_0_2_0
def test_a_node_remembers_the_kinds_that_have_saved_elsewhere(commit, start, tmp_path):
    shop, warehouse = start(built(commit)), start(built(commit), WAREHOUSE)
    warehouse.ask("join", SHOP)
    saved = saved_by(shop)
    block_until((tmp_path / "data" / WAREHOUSE / "kinds.db").exists, 60)
    warehouse.stop()
    shop.kill()
    warehouse = start(TODAY, WAREHOUSE)
    warehouse.ask("host", KIND)
    assert warehouse.ask("why_no_state", KIND).startswith(("StateUnavailable", "CallTimeout"))
    start(TODAY).ask("host", KIND)
    warehouse.ask("join", SHOP)  # The shop may have been killed before it had noted its neighbour.
    assert warehouse.ask("read_states", KIND) == saved


#: Since 0.5.0, a key with a list of small numbers gives its kind records, and so the layout 3.
BACKUPS = [
    *((commit, 1) for commit in between(V0_2_0, V0_2_0)),
    *((commit, 2) for commit in between(V0_2_0, V0_4_0)),
    *((commit, 3) for commit in between(V0_5_0, V0_12_0)),
    *((commit, 4) for commit in between(V0_13_0)),
]


@pytest.mark.parametrize(("commit", "layout"), BACKUPS)
def test_a_backup_is_restored_whole(commit, layout, start, tmp_path):
    shop, file = start(built(commit)), tmp_path / "states.backup"
    saved = saved_by(shop)
    assert shop.ask("back_up", KIND, file.name) == len(saved)
    shop.stop()
    if layout == 1:  # it lacks the end mark of the reminders, of which this backup has none
        body = file.read_bytes()[: -6 - 32].replace(b"states\n\0\2", b"states\n\0\1", 1)
        file.write_bytes(body + sha256(body).digest())
    assert file.read_bytes().startswith(b"barrel_p2p states\n\0" + bytes([layout]))
    warehouse = start(TODAY, WAREHOUSE)
    warehouse.ask("host", KIND)
    warehouse.ask("restore", KIND, file.name)
    assert warehouse.ask("read_states", KIND) == saved


@since_0_2_0
def test_states_in_postgres_open_and_the_host_insists_on_its_database(commit, start):
    with Postgres() as server:
        url = server.new_schema()
        shop = start(built(commit), entity_store=url)
        saved = saved_by(shop)
        shop.stop()
        shop = start(TODAY)
        with pytest.raises(AssertionError, match="has kept the states of"):
            shop.ask("host", KIND)
        shop.stop()
        for release in (TODAY, built(commit), TODAY):  # with a rollback, after the store has got its identity
            shop = start(release, entity_store=url)
            shop.ask("host", KIND)
            assert shop.ask("read_states", KIND) == saved
            shop.stop()


@since_0_2_0
def test_a_host_that_has_moved_to_postgres_ignores_the_states_on_its_disk(commit, start):
    shop = start(built(commit))
    saved = saved_by(shop)
    shop.ask("back_up", KIND, "states.backup")
    shop.stop()
    with Postgres() as server:
        url = server.new_schema()
        shop = start(built(commit), entity_store=url)
        shop.ask("host", KIND)
        shop.ask("restore", KIND, "states.backup")
        shop.stop()
        shop = start(TODAY, entity_store=url)  # with a mark of that release, and outdated states on its disk
        shop.ask("host", KIND)
        assert shop.ask("read_states", KIND) == saved
        shop.stop()
