"""Real nodes that start together, alone, or again. ``TEST_COLD_STARTS=50`` asks for more cold starts."""

import asyncio
import os
import socket
import sqlite3
from contextlib import AsyncExitStack, closing

import pytest

from barrel_p2p import ConfigError, Node
from barrel_p2p.auth.keys import TrustStore
from barrel_p2p.membership.joining import machine
from barrel_p2p.membership.joining.file import FILE, MembersFile
from barrel_p2p.migrations.former_members import MARK
from harness.internals import kernel_of
from harness.waiting import until

NAMES = [f"shop@127.0.0.{number}" for number in range(2, 8)]


@pytest.fixture
def pod(tmp_path):
    """Makes nodes that have the same port and an address each, like pods. The socket reserves the port."""
    with socket.socket(type=socket.SOCK_DGRAM) as holder:
        holder.bind(("127.0.0.1", 0))
        usual = {"cookie": "a cookie for tests", "discovery_dir": None, "listen_port": holder.getsockname()[1]}
        yield lambda name, **options: Node(name, data_dir=tmp_path / name, **usual | options)


@pytest.mark.slow
@pytest.mark.parametrize("_", range(int(os.environ.get("TEST_COLD_STARTS", "2"))))
async def test_six_nodes_are_one_cluster_before_any_is_ready(pod, monkeypatch, _):
    monkeypatch.setattr(machine, "GRACE", 60.0)  # a busy machine must not make a contact look dead

    async def members_when_ready(node):
        await until(lambda: node.ready)
        return node.members()

    async with AsyncExitStack() as stack:
        nodes = [pod(name, contact_nodes=NAMES) for name in NAMES]
        for node in nodes:
            stack.push_async_callback(node.stop)
        await asyncio.gather(*(node.start() for node in nodes))
        assert await asyncio.gather(*map(members_when_ready, nodes)) == [NAMES] * len(NAMES)


async def test_a_node_is_ready_if_the_ports_of_all_other_contacts_are_closed(pod, monkeypatch):
    monkeypatch.setattr(machine, "GRACE", 0.2)
    async with pod(NAMES[0], contact_nodes=NAMES) as node:
        await until(lambda: node.ready)


async def join_and_stop_seed(pod, member):
    async with pod(NAMES[0]) as seed:
        await member.join(seed.name, seed.listen_address)
        await until(seed.active_view)


async def test_a_restarted_seed_finds_a_member_on_a_port_that_only_its_file_knows(pod, tmp_path):
    async with pod(NAMES[1], listen_port=0, base_backoff_ms=300_000) as member:
        await join_and_stop_seed(pod, member)
        async with pod(NAMES[0], listen_port=0) as seed:  # so the member can't find it
            await until(lambda: seed.ready)
            assert seed.members() == NAMES[:2]

    path = tmp_path / NAMES[0] / FILE
    with closing(sqlite3.connect(path, isolation_level=None)) as file:
        file.execute("PRAGMA user_version = 2")
    before = path.read_bytes()
    with pytest.raises(ConfigError, match=r"newer version.*reads former members up to version 1"):
        await pod(NAMES[0]).start()
    assert path.read_bytes() == before


@pytest.mark.slow
async def test_a_change_of_members_costs_no_look_at_the_pins_of_past_ones(pod, tmp_path, monkeypatch):
    TrustStore(tmp_path / NAMES[0] / "keys").pin("past@127.0.0.1", bytes(32))
    looks, saved = [], []
    pins, save = TrustStore.pins, MembersFile.save

    def noted_save(file, former, **options):
        saved.extend(member.name for member in former)
        return save(file, former, **options)

    async with pod(NAMES[0]) as seed, pod(NAMES[1]) as member:
        monkeypatch.setattr(TrustStore, "pins", lambda store: looks.append(store) or pins(store))
        monkeypatch.setattr(MembersFile, "save", noted_save)
        await member.join(seed.name, seed.listen_address)
        await until(lambda: member.name in saved)
        assert kernel_of(seed).carrier.trust not in looks


async def test_a_seed_with_a_damaged_file_starts_alone(pod, tmp_path):
    (tmp_path / NAMES[0]).mkdir(0o700)
    (tmp_path / NAMES[0] / FILE).write_bytes(b"no database" * 100)
    async with pod(NAMES[0]) as seed:
        assert seed.ready


# --- a seed whose last release kept no members ------------------------------------------------------------------------


async def upgrade_seed(pod, tmp_path, member):
    """Leave the directory of a seed as 0.1.0 does: with the pin of its member, and without the file or its mark."""
    await join_and_stop_seed(pod, member)
    for name in FILE, MARK:
        (tmp_path / NAMES[0] / name).unlink()


@pytest.mark.slow
async def test_an_upgraded_seed_finds_the_node_of_a_pin_before_it_is_ready(pod, tmp_path):
    async with pod(NAMES[1], base_backoff_ms=300_000) as member:
        await upgrade_seed(pod, tmp_path, member)
        async with pod(NAMES[0]) as seed:
            await until(lambda: seed.ready)
            assert seed.members() == NAMES[:2]


@pytest.mark.slow
async def test_an_upgraded_seed_waits_for_a_member_whose_port_it_does_not_know(pod, tmp_path):
    async with pod(NAMES[1], listen_port=0, base_backoff_ms=300_000) as member:
        await upgrade_seed(pod, tmp_path, member)
        async with pod(NAMES[0]) as seed:  # it guesses its own port, which is closed on the member's address
            await asyncio.sleep(2 * machine.FIRST_ROUND)
            assert not seed.ready
            await member.join(seed.name, seed.listen_address)
            await until(lambda: seed.ready)
            assert seed.members() == NAMES[:2]


@pytest.mark.slow
async def test_an_upgraded_seed_whose_members_are_gone_waits_only_once(pod, tmp_path):
    async with pod(NAMES[1]) as member:
        await upgrade_seed(pod, tmp_path, member)
    async with pod(NAMES[0]) as seed:
        assert not seed.ready  # a stop during the wait doesn't end it
    async with pod(NAMES[0], contact_retry_ms=50) as seed:
        assert (tmp_path / NAMES[0] / "keys" / "trusted" / f"{NAMES[1]}.pub").exists()
        await until(lambda: seed.ready)
    async with pod(NAMES[0]) as seed:
        assert seed.ready


@pytest.mark.slow
async def test_a_pin_of_this_release_is_no_former_member(pod, tmp_path):
    async with pod(NAMES[1]) as other:
        TrustStore(tmp_path / NAMES[2] / "keys").pin(other.name, other.keys.public_key)  # before the first start
        for _ in range(2):
            for name in (NAMES[0], NAMES[2]):
                async with pod(name) as seed:
                    assert seed.ready
                    assert await seed.ping(other.name)
                assert not (tmp_path / name / FILE).exists()
