"""A cluster of the last release without any secret moves to one, node by node, and no call fails."""

from contextlib import ExitStack

import pytest

from barrel_p2p.auth.user_secret import user_directory
from harness.net.switch import Switch
from upgrade.releases import TODAY
from upgrade.running import Program, addresses

SECRET = "the-secret-to-which-the-cluster-moves"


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


def test_on_one_machine_the_upgrade_alone_suffices(tmp_path, last_release):
    peers = addresses([f"{name}@127.0.0.1" for name in ("ann", "ben", "cem")])
    with Cluster(tmp_path, peers, {}) as cluster:
        for release in (last_release, TODAY):
            for name in peers:
                cluster.restart(release, name)
        assert_strangers_stay_out(cluster, last_release)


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
            cluster.restart(last_release, name)
        both = {"cluster_secret": SECRET, "cookie": "barrel_p2p", "trust_mode": "tofu"}
        cluster.restart(TODAY, first, **both)
        cluster.restart(last_release, newcomer)
        for name in (*others, newcomer):
            cluster.restart(TODAY, name, **both)
        for name in ("client", *peers):
            cluster.restart(TODAY, name, cluster_secret=SECRET)
        assert [cluster.running[name].ask("pins") for name in peers] == [[]] * len(peers)
        assert_strangers_stay_out(cluster, last_release)


@pytest.mark.parametrize("has_secret", [False, True])
def test_a_node_goes_back_with_the_secret_that_it_got(has_secret, tmp_path, last_release):
    ann, ben, cem = peers = addresses([f"{name}@127.0.0.1" for name in ("ann", "ben", "cem")])
    upgraded, back = {}, {"cluster_secret_file": str(user_directory() / "cluster-secret")}
    if has_secret:
        back = {"cluster_secret": SECRET, "cookie": "barrel_p2p"}
        upgraded = {**back, "trust_mode": "tofu"}
    with Cluster(tmp_path, peers, {}) as cluster:
        for name in (ann, ben, cem):
            cluster.restart(last_release, name)
        for release, options in ((TODAY, upgraded), (last_release, back)):
            for name in (ann, ben):
                cluster.restart(release, name, **options)


def assert_strangers_stay_out(cluster, release):
    with pytest.raises(AssertionError, match="NotConnected"):
        cluster.restart(release, "client")
