"""The error of a connection says which node it was for, and whose fault it is."""

import pytest

from barrel_p2p import NotConnected
from harness.net.ports import reserve_port


async def test_the_error_names_the_node(cluster):
    worker = "worker@127.0.0.1"
    web = await cluster.node("web", peers={worker: ("127.0.0.1", reserve_port())}, setup_timeout_ms=2000)
    for dial in (lambda: web.connect(worker), lambda: web.streams.open("upload", worker)):
        with pytest.raises(NotConnected, match=worker) as raised:
            await dial()
        assert raised.value.reason in ("unreachable", "no_answer")


async def test_the_error_of_a_lost_stream_names_the_node(cluster):
    web, worker = await cluster.neighbours("web", "worker")

    async def store(stream):
        await stream.read()

    worker.streams.register_acceptor("upload", store)
    stream = await web.streams.open("upload", worker.name)
    web.disconnect(worker.name)
    with pytest.raises(NotConnected, match=worker.name):
        await stream.read()


@pytest.mark.parametrize(
    "hook",
    [lambda name, _: {}[name], lambda *_: None, lambda *_: "relay", lambda *_: ("127.0.0.1", "4433")],
    ids=["raises", "nothing", "no port", "port as text"],
)
async def test_a_mistake_in_on_address_names_the_hook(cluster, hook):
    bob = await cluster.node("bob")
    alice = await cluster.node("alice", on_address=hook)
    with pytest.raises(NotConnected, match=f"on_address.*{bob.name}"):
        await alice.connect(bob.name)


async def test_the_error_never_suggests_the_name_of_the_dialer(cluster):
    shop = await cluster.node("shop", listen_port=reserve_port(), setup_timeout_ms=2000)
    with pytest.raises(NotConnected, match="Check its name, and that it runs"):
        await shop.connect("shop@127.0.0.2")
