"""Columns and bundles beside nodes of the last release, and the files and backups of both."""

from contextlib import ExitStack
from random import Random

import pytest

from harness.samples import seeds
from upgrade.releases import TODAY
from upgrade.running import OPS, Program, addresses, barrel

NAMES = [f"n{number}@127.0.0.1" for number in range(6)]


@pytest.mark.costly
@pytest.mark.parametrize("seed", seeds(1, for_release=10))
def test_each_broadcast_arrives_once_in_a_mixed_overlay_with_cuts(tmp_path, last_release, seed):
    rng, peers = Random(seed), addresses(NAMES)
    with ExitStack() as stack:

        def start(number, name):
            options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES[:2], "active_size": 3}
            release = last_release if number % 3 == seed % 3 else TODAY
            return stack.enter_context(Program(release, "replicas.py", tmp_path, name, **options))

        programs = [start(*each) for each in enumerate(NAMES)]
        for program in programs:
            program.ask("meet", len(NAMES))
        orders, broadcasts = {}, []
        for burst in range(12):
            keys = rng.sample(range(80), rng.randint(5, 35))  # A new neighbour hears of 64 broadcasts.
            removed = rng.sample(range(80), 3)
            cuts = [(rng.choice(programs), rng.randrange(3)) for _ in range(2)]
            cuts[0][0].ask("cut", cuts[0][1])
            rng.choice(programs).ask("write", burst, keys, removed)
            cuts[1][0].ask("cut", cuts[1][1])
            orders = {key: value for key, value in (orders | dict.fromkeys(keys, burst)).items() if key not in removed}
            broadcasts += [[burst, key] for key in keys]
            for program in programs:
                assert sorted(program.ask("has", list(orders.items()), len(broadcasts))) == sorted(broadcasts)


def test_each_release_opens_the_files_and_backups_of_the_other(tmp_path, last_release):
    name = NAMES[0]
    orders = {}
    for burst, release in enumerate([last_release, TODAY, last_release, TODAY]):
        with Program(release, "replicas.py", tmp_path, name, admin_nodes=[OPS]) as node:
            expected = sorted(map(list, orders.items()))
            assert node.ask("stored") == expected
            if burst:
                node.ask("clear")
                barrel(release, tmp_path, "restore", name, f"{burst - 1}.backup")
                assert node.ask("stored") == expected
            keys = list(range(10 * burst, 10 * burst + 20))
            node.ask("write", burst, keys, keys[:1])
            orders |= dict.fromkeys(keys, burst)
            del orders[keys[0]]
            if burst < 3:
                barrel(release, tmp_path, "backup", name, f"{burst}.backup")
            assert not node.complaints()
