"""Nodes with IPv6, over each carrier."""

import pytest

from barrel_p2p import Node, client
from barrel_p2p.auth.keys import Identity, TrustStore
from barrel_p2p.cli.identity import own_host
from barrel_p2p.options import Options
from harness.cluster import Cluster
from harness.internals import kernel_of
from harness.waiting import until

pytestmark = pytest.mark.usefixtures("carrier")


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
async def test_a_node_that_listens_on_all_addresses_serves_both_families(cluster: Cluster, address: str) -> None:
    shop = await cluster.node("shop", listen_host="::")
    web = await cluster.node("web", peers={shop.name: (address, shop.listen_address[1])})
    assert await web.ping(shop.name)
    if shop.options.over_tcp:  # Its limits for strangers go by this address.
        assert kernel_of(shop).channels[web.name].connection.peer_address[0] == address


async def test_members_and_clients_have_ipv6_addresses_in_their_names(cluster: Cluster, tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    options = cluster.options("any")
    del options["data_dir"]
    async with Node("shop@::1", **options) as shop, Node("web@::1", contact_nodes=["dns:shop@::1"], **options) as web:
        await until(lambda: web.members() == [shop.name, web.name])
        async with client(contact_nodes=[shop.name], **options) as client_node:
            assert client_node.name.endswith("@::1")
            assert await web.ping(client_node.name)
            assert [path for path in tmp_path.rglob("*") if ":" in path.name] == []


def test_the_pin_of_such_a_name_is_read_again(tmp_path) -> None:
    key = Identity.generate().public_key
    TrustStore(tmp_path).pin("shop@fd00::1", key)
    assert TrustStore(tmp_path).pins() == {"shop@fd00::1": key}


async def test_a_command_takes_an_ipv6_address_for_such_a_node() -> None:
    assert await own_host("::1", Options()) == "::1"
