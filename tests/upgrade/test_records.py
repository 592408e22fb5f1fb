"""Records keep their reminders and replies through an upgrade, and the reminders of 0.2.0 move into them."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

from harness.storage.postgres import Postgres
from harness.waiting import block_until
from upgrade.releases import TODAY, V0_2_0, V0_3_0, V0_12_0, built, needs_release, since
from upgrade.running import Program, addresses

pytestmark = pytest.mark.timeout(600)

NAMES = [BERLIN, LISBON] = ["shop-berlin@127.0.0.1", "shop-lisbon@127.0.0.1"]
DAY = 86_400
either_store = pytest.mark.parametrize("store", ["embedded", "postgres"], indirect=True)


@pytest.fixture
def store(request):
    if getattr(request, "param", None) != "postgres":
        yield None
        return
    with Postgres() as server:
        yield server.new_schema()


@pytest.fixture
def start(tmp_path, store):
    peers = addresses(NAMES)

    def start(release, file, name, **options):
        if name in peers:
            options |= {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES}
        program = stack.enter_context(Program(release, file, tmp_path, name, **options))
        program.ask("host", store)
        return program

    with ExitStack() as stack:
        yield start


@either_store
def test_atomic_calls_and_their_reminders_take_effect_once_in_a_rolling_upgrade(start, last_release):
    hosts, done = {name: start(last_release, "bank.py", name) for name in NAMES}, []
    replies = hosts[BERLIN].ask("deposit", "first", DAY)
    for name, host in hosts.items():
        host.ask("ready")
        host.ask("begin", f"old {name}")
    for name in NAMES:
        done += hosts[name].ask("rest")
        hosts[name].terminate()
        hosts[name] = start(TODAY, "bank.py", name)
        hosts[name].ask("ready")
        hosts[name].ask("begin", f"new {name}")
        assert [host.ask("deposit", "first", DAY) for host in hosts.values()] == [replies, replies]
    for host in hosts.values():
        done += host.ask("rest")
    block_until(lambda: all(waiting == ["first"] for _, _, waiting in hosts[BERLIN].ask("accounts")), 60)
    assert hosts[BERLIN].ask("accounts") == [[sorted(["first", *done]), sorted(done), ["first"]]] * len(replies)


def test_retries_pass_between_two_releases(start, last_release):
    old, new = hosts = start(last_release, "bank.py", BERLIN), start(TODAY, "bank.py", LISBON)
    for host in hosts:
        host.ask("host_tills")
    block_until(lambda: all(host.ask("owners_of_tills") == NAMES for host in hosts), 60)
    assert old.ask("add", "first") == new.ask("add", "first") == [1] * 8
    assert new.ask("add", "second") == old.ask("add", "second") == [2] * 8
    new.terminate()  # The earlier release now answers from the records of today's.
    assert old.ask("add", "second") == [2] * 8
    assert old.ask("add", None) == [3] * 8


def test_the_replies_and_holds_of_nested_calls_of_0_12_0_open(start, old_files):
    def write():
        old = start(built(V0_12_0), "bank.py", "shop@127.0.0.1")
        old.ask("host_tills")
        replies = old.ask("pay_all", "first")
        old.kill()
        return replies

    replies = old_files("nested-calls", write)
    new = start(TODAY, "bank.py", "shop@127.0.0.1")
    new.ask("host_tills")
    assert new.ask("pay_all", "first") == replies
    assert new.ask("add", None) == [len(replies) + 1] * 8


@pytest.mark.parametrize("commit", since(V0_3_0))
def test_the_slot_of_a_worker_and_its_backup_have_whole_records(start, commit, old_files):
    def write():
        old = start(built(commit), "bank.py", "web-{slot}@127.0.0.1", slots=4)
        name, replies = old.ask("name"), old.ask("deposit", "first", DAY)
        old.ask("deposit", "second", DAY)
        accounts = old.ask("accounts")
        old.ask("backup", "accounts.backup")
        old.kill()
        return name, replies, accounts

    name, replies, accounts = old_files(f"records-{commit}", write)
    worker = start(TODAY, "bank.py", "web-{slot}@127.0.0.1", slots=4)
    other = start(TODAY, "bank.py", "other@127.0.0.1")
    other.ask("restore", "accounts.backup")
    assert worker.ask("name") == name
    for program in worker, other:
        assert program.ask("deposit", "first", DAY) == replies
        assert program.ask("accounts") == accounts


def plan_on_0_2_0(start):
    hosts = [start(built(V0_2_0), "alarms.py", name) for name in NAMES]
    hosts[0].ask("see_hosts", NAMES)
    hosts[0].ask("plan", "tomorrow", DAY)
    for host in hosts:
        host.kill()


def test_the_reminders_of_0_2_0_are_neither_lost_nor_doubled(start, last_release, old_files):
    old_files("reminders-of-entities", lambda: plan_on_0_2_0(start))
    move_reminders(start, last_release)


@needs_release(V0_2_0)
@pytest.mark.parametrize("store", ["postgres"], indirect=True)
def test_the_reminders_of_0_2_0_move_into_postgres(start, last_release):
    plan_on_0_2_0(start)
    move_reminders(start, last_release)


def move_reminders(start, last_release):
    """One host returns with the last release, so two releases move the reminders at once."""
    old, new = start(last_release, "alarms.py", BERLIN), start(TODAY, "alarms.py", LISBON)
    old.ask("see_hosts", NAMES)
    old.ask("plan", "now", 0)
    old.ask("plan", "next week", 7 * DAY)
    old.ask("rung", "now")
    block_until(lambda: all(names == ["next week", "tomorrow"] for names in new.ask("waiting")), 60)
    old.terminate()
    block_until(lambda: new.ask("count_in_table") == 0, 60)
    assert new.ask("rung", "now") == [["now"]] * 22
    assert new.ask("waiting") == [["next week", "tomorrow"]] * 22
