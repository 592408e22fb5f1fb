"""A dial goes on to the next address of a host name until the node of that name answers."""

import asyncio
import functools
import socket

import pytest
from cryptography import x509

from barrel_p2p import AuthError, HandshakeError, Node, NotConnected
from harness.net.authority import Authority
from harness.net.discovery import resolving
from harness.net.ports import reserve_port
from harness.tcp_server import serving

FIRST, SECOND = "127.0.0.2", "127.0.0.3"
SEED = "seed@seed.test"
NEVER_MS = 600_000


@pytest.fixture(autouse=True)
def two_addresses(monkeypatch):
    resolving(monkeypatch, {"seed.test": [FIRST, SECOND]})


@pytest.fixture(params=["barrel_p2p", "inet_tcp", "inet_tls"])
def any_carrier(request, tmp_path):
    """Return the options of a node by its name."""
    if request.param == "barrel_p2p":
        return lambda name: {}
    epmd_port = request.getfixturevalue("epmd").port
    if request.param == "inet_tcp":
        return lambda name: {"proto_dist": "inet_tcp", "epmd_port": epmd_port}
    authority = Authority(tmp_path, "ca")
    return lambda name: authority.issue([x509.DNSName(name.partition("@")[2])]) | {"epmd_port": epmd_port}


def node(cluster, name, host, port, **options):
    options = cluster.options(f"{name}-{host}", discovery_dir=None, listen_host=host, listen_port=port, **options)
    return Node(name, **options)


@pytest.mark.slow
@pytest.mark.parametrize("at_first", ["the dialer", "another node"])
async def test_the_second_address_is_tried_if_the_first_leads_to(cluster, any_carrier, at_first):
    port = reserve_port()
    web_host, other_host = (FIRST, "127.0.0.4") if at_first == "the dialer" else ("127.0.0.4", FIRST)
    peers = {SEED: ("seed.test", port)}
    async with (
        node(cluster, SEED, SECOND, port, **any_carrier(SEED)),
        node(cluster, "other@other.test", other_host, port, **any_carrier("other@other.test")) as other,
        node(cluster, "web@web.test", web_host, port, peers=peers, **any_carrier("web@web.test")) as web,
    ):
        await web.connect(SEED)
        assert web.nodes() == [SEED] and not other.nodes()


async def test_a_node_of_another_cluster_does_not_end_the_dial(cluster):
    port = reserve_port()
    async with (
        node(cluster, SEED, SECOND, port),
        node(cluster, "other@other.test", FIRST, port, trust_mode="strict"),
        node(cluster, "web@web.test", "127.0.0.4", port) as web,
    ):
        await web.connect(SEED)
        assert list(web.keys.pins) == [SEED]


async def test_a_wrong_key_under_the_right_name_ends_the_dial(cluster):
    port = reserve_port()
    async with node(cluster, SEED, SECOND, port), node(cluster, "web@web.test", "127.0.0.4", port) as web:
        await web.connect(SEED)
        web.disconnect(SEED)
        pins = dict(web.keys.pins)
        async with node(cluster, SEED, FIRST, port):
            with pytest.raises(AuthError) as raised:
                await web.connect(SEED)
        assert raised.value.reason == "key_mismatch"
        assert dict(web.keys.pins) == pins


@pytest.mark.slow
@pytest.mark.parametrize("seed_host", [FIRST, SECOND])
@pytest.mark.parametrize(
    ("fault", "reason"), [({"trust_mode": "strict"}, "rejected:untrusted_key"), ({"cookie": "other"}, "closed")]
)
async def test_the_error_is_that_of_the_dialled_node(cluster, seed_host, fault, reason):
    port = reserve_port()
    web_host = SECOND if seed_host == FIRST else FIRST
    async with node(cluster, SEED, seed_host, port, **fault), node(cluster, "web@web.test", web_host, port) as web:
        with pytest.raises((AuthError, HandshakeError)) as raised:
            await web.connect(SEED)
        assert raised.value.reason == reason


async def tell_port(port, reader, writer):
    """Answer as an epmd that knows every name, or none."""
    await reader.readexactly(int.from_bytes(await reader.readexactly(2)))
    writer.write(b"w\1" if port is None else b"w\0" + port.to_bytes(2))
    writer.close()


@pytest.mark.parametrize("first_knows_the_name", [True, False])
async def test_the_epmd_of_each_address_is_asked(cluster, epmd, first_knows_the_name):
    options = {"proto_dist": "inet_tcp", "epmd_port": epmd.port}
    async with (
        node(cluster, SEED, SECOND, 0, **options) as seed,
        node(cluster, "web@web.test", FIRST, 0, **options) as web,
    ):
        first_port = web.listen_address[1] if first_knows_the_name else None
        async with (
            serving(functools.partial(tell_port, first_port), FIRST, epmd.port),
            serving(functools.partial(tell_port, seed.listen_address[1]), SECOND, epmd.port),
        ):
            await web.connect(SEED)
        assert web.nodes() == [SEED]


@pytest.mark.slow
async def test_a_silent_second_address_does_not_hold_back_a_refusal(cluster):
    port = reserve_port()
    async with (
        node(cluster, SEED, FIRST, port, trust_mode="strict"),
        node(cluster, "web@web.test", "127.0.0.4", port, setup_timeout_ms=NEVER_MS) as web,
    ):
        with socket.socket(type=socket.SOCK_DGRAM) as silent:
            silent.bind((SECOND, port))
            with pytest.raises(AuthError):
                await asyncio.wait_for(web.connect(SEED), 30)


@pytest.mark.slow
async def test_a_silent_second_epmd_does_not_hold_back_the_answer_of_the_first(cluster, epmd):
    options = {"proto_dist": "inet_tcp", "epmd_port": epmd.port, "setup_timeout_ms": NEVER_MS}
    async with (
        node(cluster, "web@web.test", FIRST, 0, **options) as web,
        serving(functools.partial(tell_port, None), FIRST, epmd.port),
    ):
        with socket.create_server((SECOND, epmd.port)), pytest.raises(NotConnected, match="does not know seed"):
            await asyncio.wait_for(web.connect(SEED), 30)
