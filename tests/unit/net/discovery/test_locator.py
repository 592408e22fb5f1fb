"""Settings come first, then the stated address, and a guess last."""

import asyncio

import pytest

from barrel_p2p import Atom, NotConnected
from barrel_p2p.net.discovery.locator import Cluster, Lease, Locator
from barrel_p2p.net.discovery.lookup import Discovery
from barrel_p2p.net.discovery.stated import Stated, decode, encode
from barrel_p2p.options import Options

POD, WORKER = Atom("pod@pod.test"), Atom("worker@10.0.0.2")
DNS = {"pod.test": ["10.0.0.5"], "relay.test": ["10.0.0.99"]}
MOVED = Lease(7, Stated(port=9000, ip="10.0.0.6"), is_alive=True)
FREE_PORT = Lease(7, Stated(port=9000), is_alive=True)


class Knowing(Cluster):
    def __init__(self, lease):
        self.lease = lease

    def lease_of(self, node):
        return self.lease


def find(name, lease, *, given=None, given_for=None, dns=DNS, **options):
    async def resolve(host):
        return dns.get(host, [])

    options = Options(**options)
    locator = Locator(options, {name: given} if given else {}, resolve)
    locator.cluster = Knowing(lease)
    if given_for is not None:
        locator.record_incarnation(name, given_for)
    return asyncio.run(locator.lookup(name, Discovery(options, None, resolve=resolve).lookup))


def tried(*args, **options):
    found = find(*args, **options)
    return [f"{host}:{port}" for host, port in dict.fromkeys([*found.addresses, *found.fallbacks])]


def test_a_node_without_an_address_is_tried_at_our_port_and_at_the_usual_one():
    assert tried(WORKER, Lease()) == ["10.0.0.2:4433"]
    assert tried(WORKER, Lease(), listen_port=9100) == ["10.0.0.2:9100", "10.0.0.2:4433"]


def test_a_free_port_replaces_the_guess_and_a_chosen_one_may_be_mapped():
    assert tried(WORKER, FREE_PORT) == ["10.0.0.2:9000"]
    assert tried(WORKER, Lease(7, Stated(port=5000, may_be_mapped=True))) == ["10.0.0.2:5000", "10.0.0.2:4433"]
    assert tried(WORKER, Lease(7, Stated(port=9000), is_doubtful=True)) == ["10.0.0.2:9000", "10.0.0.2:4433"]


def test_the_stated_address_stands_in_for_dns():
    assert tried(POD, MOVED) == ["10.0.0.5:9000", "10.0.0.6:9000"]
    assert tried(POD, MOVED, dns={}) == ["10.0.0.6:9000"]
    assert tried(POD, MOVED, peers={POD: ("pod.test", 4000)}) == ["10.0.0.5:4000", "10.0.0.6:4000"]


def test_no_setting_is_bypassed():
    assert tried(POD, MOVED, peers={POD: ("relay.test", 4000)}) == ["10.0.0.99:4000"]
    assert tried(WORKER, MOVED, peers={WORKER: ("10.0.0.2", 4000)}) == ["10.0.0.2:4000"]
    assert tried(POD, MOVED, discover=lambda _: [("pod.test", 4000)]) == ["10.0.0.5:4000"]
    assert tried(POD, MOVED, on_address=lambda _, address: address) == ["10.0.0.5:9000", "10.0.0.5:4433"]
    with pytest.raises(NotConnected, match=r"relay\.test does not resolve"):
        find(POD, MOVED, peers={POD: ("relay.test", 4000)}, dns={})


def test_the_address_of_connect_stands_alone_until_the_node_has_restarted():
    tunnel = ("127.0.0.1", 4000)
    assert tried(WORKER, FREE_PORT, given=tunnel) == ["127.0.0.1:4000"]
    assert tried(WORKER, FREE_PORT, given=tunnel, given_for=7) == ["127.0.0.1:4000"]
    assert tried(WORKER, FREE_PORT, given=tunnel, given_for=6) == ["127.0.0.1:4000", "10.0.0.2:9000"]


@pytest.mark.parametrize(
    ("lease", "words"),
    [
        (FREE_PORT, ["port 9000", "firewall"]),
        (Lease(7, None, is_alive=True), ["port hasn't arrived", "peers", "firewall"]),
        (Lease(7, Stated(port=0), is_alive=True), ["only on loopback", "contact_nodes"]),
        (Lease(), ["was not found"]),
    ],
)
def test_the_error_says_what_is_known(lease, words):
    text = find(WORKER, lease).doubt()
    assert all(word in text for word in words), text


@pytest.mark.parametrize("ip", ["224.0.0.1", "0.0.0.0", "255.255.255.255", "fe80::1", "::ffff:224.0.0.1"])
def test_an_ip_address_of_no_single_host_is_left_out(ip):
    assert decode(encode([Stated(port=9100, ip=ip)]), 1) == [Stated(port=9100)]
