"""A cluster without a secret of its own is upgraded node by node, and no call fails."""

from contextlib import ExitStack

import pytest

from harness.net.switch import Switch
from upgrade.releases import TODAY, V0_12_0, built
from upgrade.running import Program, addresses

SECRET = "the-secret-to-which-the-cluster-moves"
PUBLIC_COOKIE = "barrel_p2p"


class Cluster(ExitStack):
    def __init__(self, directory, peers, insides):
        super().__init__()
        self.directory, self.peers, self.insides = directory, peers, insides
        self.running = {}

    def restart(self, release, name, **options):
        if name in self.running:
            self.running.pop(name).stop()
        options = {"cookie": None, "peers": self.peers, "contact_nodes": list(self.peers)[:3], **options}
        if name in self.peers:
            options["listen_port"] = self.peers[name][1]
        program = Program(release, "callers.py", self.directory, name, inside=self.insides.get(name, ()), **options)
        self.running[name] = self.enter_context(program)
        nodes = [name for name in self.running if name in self.peers]
        for program in self.running.values() if len(nodes) > 1 else ():
            assert program.ask("reach", nodes) == [], program


@pytest.mark.costly
def test_on_one_machine_both_releases_find_the_secret_of_the_user(tmp_path, last_release):
    peers = addresses([f"{name}@127.0.0.1" for name in ("ann", "ben", "cem")])
    with Cluster(tmp_path, peers, {}) as cluster:
        for release in (last_release, TODAY, last_release):
            for name in (*peers, "client"):
                cluster.restart(release, name)


def test_on_one_machine_a_stopped_cluster_of_0_12_0_needs_no_secret(tmp_path, old_files):
    peers = addresses([f"{name}@127.0.0.1" for name in ("ann", "ben", "cem")])

    def run(release):
        with Cluster(tmp_path, peers, {}) as cluster:
            for name in peers:
                cluster.restart(release, name)

    old_files("public-cookie", lambda: run(built(V0_12_0)))
    run(TODAY)


@pytest.mark.costly
@pytest.mark.parametrize("network", ["loopback", "namespaces"])
def test_the_steps_of_the_manual_also_suit_clients_and_nodes_that_have_never_met(network, tmp_path, last_release):
    with ExitStack() as stack:
        if network == "loopback":
            peers, insides = addresses([f"{name}@127.0.0.1" for name in ("ann", "ben", "cem", "dan")]), {}
        else:
            *hosts, outer = stack.enter_context(Switch(5)).hosts
            peers = {f"shop@{host.address}": (host.address, 4433) for host in hosts}
            insides = {"client": outer.inside} | {f"shop@{host.address}": host.inside for host in hosts}
        cluster = stack.enter_context(Cluster(tmp_path, peers, insides))
        first, *others, newcomer = peers
        for name in (first, *others, "client"):
            cluster.restart(last_release, name, cookie=PUBLIC_COOKIE)
        both = {"cluster_secret": SECRET, "cookie": PUBLIC_COOKIE, "trust_mode": "tofu"}
        cluster.restart(TODAY, first, **both)
        cluster.restart(last_release, newcomer, cookie=PUBLIC_COOKIE)
        for name in (*others, newcomer):
            cluster.restart(TODAY, name, **both)
        for name in ("client", *peers):
            cluster.restart(TODAY, name, cluster_secret=SECRET)
        assert [cluster.running[name].ask("pins") for name in peers] == [[]] * len(peers)
        with pytest.raises(AssertionError, match="NotConnected"):
            cluster.restart(last_release, "client", cookie=PUBLIC_COOKIE)
