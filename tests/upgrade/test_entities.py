"""Saved states pass from the releases to today's code, in each way that the upgrade page describes.

Every host appends to every conversation all the time. Each append that has returned must be there once and in order.
"""

from __future__ import annotations

import shutil
from contextlib import ExitStack

import pytest

from harness.net.switch import Switch
from harness.waiting import block_until
from upgrade.releases import RELEASES, TODAY, V0_1_0, built, needs_release
from upgrade.running import Program, addresses

pytestmark = pytest.mark.timeout(600)

NAMES = [BERLIN, LISBON, OSAKA] = ["shop-berlin@127.0.0.1", "shop-lisbon@127.0.0.1", "shop-osaka@127.0.0.1"]
QUITO = "shop-quito@127.0.0.1"


class Hosts:
    """``options`` are those of the nodes, and ``kind`` has those of ``register``."""

    def __init__(self, directory, stack, machines=()):
        self._directory, self._stack = directory, stack
        self._insides = {f"shop@{machine.address}": machine.inside for machine in machines}
        self._peers = {f"shop@{machine.address}": (machine.address, 4433) for machine in machines}
        self._peers = self._peers or addresses([*NAMES, QUITO])
        self._programs = []
        self._earlier_lives = 0
        self._lives = {}  # of the running nodes
        self._rounds = {}  # by life
        self.options = {"contact_nodes": NAMES}
        self.kind = {}
        self.running = {}

    def start(self, release, name):
        life = self._lives[name] = self._earlier_lives + len(self._programs)
        options = {"listen_port": self._peers[name][1], "peers": self._peers, "life": life, **self.options}
        options["inside"] = self._insides.get(name, ())
        program = self._stack.enter_context(Program(release, "talker.py", self._directory, name, **options))
        self._programs.append(program)
        self.running[name] = program
        return program

    def add(self, release, *names, inits=False):
        """They register the kind after they have joined, because a lone host of 0.1.0 starts entities anew."""
        programs = [self.start(release, name) for name in names]
        if inits:
            programs[0].ask("meet", list(self.running))
            programs[0].ask("init")
        for command in (("meet", list(self.running)), ("host", self.kind), ("see_hosts", list(self.running))):
            for program in programs:
                program.ask(*command)
        for program in programs:
            program.ask("talk")
        self.go_on()

    def go_on(self):
        for program in self.running.values():
            program.ask("go_on", 2)

    def rest(self, name):
        self._rounds[self._lives[name]] = self.running[name].ask("rest")

    def stop(self, name):
        self.rest(name)
        self.running.pop(name).terminate()

    def replace(self, name, release, *, keeps_disk):
        self.stop(name)
        self.go_on()
        if not keeps_disk:
            for path in (self._directory / "data" / name).iterdir():
                if path.name not in ("keys", "quic"):  # the others have pinned its key
                    shutil.rmtree(path) if path.is_dir() else path.unlink()
        self.add(release, name)

    def rest_all(self):
        for name in self.running:
            self.rest(name)

    def history(self):
        return self._earlier_lives + len(self._programs), list(self._rounds.items())

    def resume(self, history):
        """Go on after the hosts that have written a fixture."""
        lives, rounds = history
        self._earlier_lives, self._rounds = lives - len(self._programs), dict(rounds)

    def check_states(self, program):
        expected = {life: list(range(rounds)) for life, rounds in self._rounds.items()}
        for lines in program.ask("conversations"):
            assert {life: [line for writer, line in lines if writer == life] for life in expected} == expected

    def check(self, *expected):
        self.check_states(next(iter(self.running.values())))
        away = ("WARNING barrel_p2p.connect ", "WARNING barrel_p2p.membership ", *expected)
        complaints = [line for program in self._programs for line in program.complaints() if not line.startswith(away)]
        assert complaints == []


@pytest.fixture
def hosts(tmp_path):
    with ExitStack() as stack:
        yield Hosts(tmp_path, stack)


@pytest.mark.costly
@pytest.mark.parametrize("way", ["node by node", "stopped"])
def test_a_cluster_of_several_machines_is_upgraded_without_init(way, tmp_path, last_release):
    with ExitStack() as stack:
        machines = stack.enter_context(Switch(3)).hosts
        names = [f"shop@{machine.address}" for machine in machines]
        hosts = Hosts(tmp_path, stack, machines)
        hosts.options = {"contact_nodes": names, "cookie": None, "cluster_secret": "s" * 40}
        hosts.add(last_release, *names, inits=True)
        if way == "stopped":
            hosts.rest_all()
            for name in names:
                hosts.running.pop(name).terminate()
            hosts.add(TODAY, *names)
        else:
            for name in names:
                hosts.replace(name, TODAY, keeps_disk=name != names[1])
        hosts.rest_all()
        hosts.check_states(hosts.running[names[0]])


@pytest.mark.costly
def test_hosts_with_a_quorum_are_upgraded_one_by_one(hosts, last_release):
    hosts.kind = {"quorum": 2}
    hosts.options["lease_ms"] = 4000  # with a quorum, each new host waits for a lease
    hosts.add(last_release, *NAMES)
    for name in NAMES:
        hosts.replace(name, TODAY, keeps_disk=True)
    hosts.rest_all()
    hosts.check()


@pytest.mark.costly
def test_hosts_with_empty_disks_replace_the_old_ones_and_give_way_to_them_again(hosts, last_release):
    hosts.add(last_release, *NAMES)
    for release in (TODAY, last_release):
        for name in NAMES:
            hosts.replace(name, release, keeps_disk=False)
    hosts.rest_all()
    hosts.check()


def test_a_host_of_the_last_release_joins_and_stops_or_dies(hosts, last_release):
    hosts.add(TODAY, *NAMES)
    hosts.add(last_release, QUITO)
    hosts.stop(QUITO)
    hosts.go_on()
    hosts.add(last_release, QUITO)
    hosts.rest_all()
    hosts.running.pop(QUITO).kill()
    for program in hosts.running.values():
        program.ask("see_hosts", list(hosts.running))
    hosts.check()


@pytest.mark.costly
def test_a_host_of_the_last_release_joins_after_a_collection_and_is_upgraded(hosts, last_release):
    hosts.options["contact_nodes"] = [BERLIN]
    hosts.add(TODAY, BERLIN, LISBON)
    assert max(program.ask("collect") for program in hosts.running.values()) > 0
    hosts.add(last_release, OSAKA)
    hosts.replace(OSAKA, TODAY, keeps_disk=True)
    hosts.rest_all()
    hosts.check()


def is_refused(program, reason):
    return reason in (program.ask("refusal", 1) or pytest.fail(f"{program} has answered without the newest states"))


@needs_release(RELEASES[-2])
@pytest.mark.parametrize("contact", [BERLIN, OSAKA], ids=["directly", "through the last release"])
def test_a_new_host_beside_a_refused_host_starts_no_key_until_that_is_upgraded(hosts, last_release, contact):
    hosts.options["contact_nodes"] = [contact]
    if contact == OSAKA:
        hosts.start(last_release, OSAKA)
        hosts.running.clear()  # it hosts nothing
    hosts.add(built(RELEASES[-2]), BERLIN)
    hosts.rest_all()
    new = hosts.start(TODAY, QUITO)
    new.ask("host", {})
    block_until(lambda: is_refused(new, "start them upgraded"), 60)
    hosts.running.pop(BERLIN).kill()
    for _ in range(15):  # longer than its lease
        assert is_refused(new, "")
    hosts.start(TODAY, BERLIN).ask("host", {})
    hosts.check_states(new)


def test_a_stopped_cluster_of_0_1_0_starts_upgraded_and_the_host_with_the_oldest_states_is_first(hosts, old_files):
    def write():
        hosts.add(built(V0_1_0), *NAMES)
        for name in NAMES:
            hosts.stop(name)
            hosts.go_on()
        return hosts.history()

    hosts.resume(old_files("hosts-without-a-roster", write))

    first = hosts.start(TODAY, BERLIN)
    first.ask("host", {})
    block_until(lambda: is_refused(first, OSAKA), 60)
    others = [hosts.start(TODAY, name) for name in (LISBON, OSAKA)]
    first.ask("meet", NAMES)
    block_until(lambda: is_refused(first, "the states were last on"), 60)
    for other in others:  # their programs take their time before they register the kind
        other.ask("host", {})
    hosts.check("WARNING barrel_p2p.start ")  # The first host says why it waits, if the others are slow to start.


def test_an_upgraded_seed_serves_its_own_states_while_it_looks_for_former_peers(hosts, old_files):
    hosts.options["contact_nodes"] = [BERLIN]

    def write():
        hosts.add(built(V0_1_0), BERLIN)
        hosts.start(built(V0_1_0), LISBON).ask("meet", [BERLIN, LISBON])
        hosts.running.pop(LISBON).terminate()
        hosts.stop(BERLIN)
        return hosts.history()

    hosts.resume(old_files("seed-without-members", write))
    seed = hosts.start(TODAY, BERLIN)
    seed.ask("host", {})
    hosts.check_states(seed)
    assert "still looking for the other nodes" in seed.ask("refusal", 2, "a key that a former peer may have")
    hosts.start(TODAY, LISBON)
    assert seed.ask("refusal", 60, "a key that a former peer may have") is None
