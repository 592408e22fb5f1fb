"""The option ``max_streams``."""

import pytest

from barrel_p2p import ConfigError, Node, receive, self_pid
from harness.cluster import ask
from harness.member import echo_stream

BASE_WINDOW = 256 << 10


async def open_all(opener, peer):
    """Open streams until the limit, and return them with the error."""
    streams = []
    while True:
        try:
            streams.append(await opener.streams.open("hold", peer.name, timeout=0))
        except TimeoutError as error:
            return streams, str(error)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("dialer", "acceptor", "limit", "opened"),
    [
        ({}, {}, 200, (239, 240)),
        ({"max_streams": 5000}, {}, 200, (239, 240)),
        ({}, {"max_streams": 5000}, 200, (239, 240)),
        ({"max_streams": 300}, {"max_streams": 5000}, 300, (346, 347)),
    ],
)
async def test_the_lower_value_of_two_nodes_holds_for_both(cluster, dialer, acceptor, limit, opened):
    alice, bob = await cluster.node("alice", **dialer), await cluster.node("bob", **acceptor)
    await alice.connect(bob.name)
    for opener, peer, count in ((alice, bob, opened[0]), (bob, alice, opened[1])):
        peer.streams.register_acceptor("hold", echo_stream)
        streams = [await opener.streams.open("hold", peer.name) for _ in range(limit)]
        more, error = await open_all(opener, peer)
        assert len(streams + more) == count
        assert f"limit of about {limit} open streams" in error
        for stream in streams + more:
            stream.reset()


@pytest.mark.slow
async def test_each_stream_that_ends_makes_room_for_another(cluster):
    """QUIC announces free places in batches, and these must not come out of the option."""
    alice, bob = [await cluster.node(name, max_streams=400) for name in ("alice", "bob")]
    bob.streams.register_acceptor("hold", echo_stream)
    streams = [await alice.streams.open("hold", bob.name) for _ in range(400)]
    for _ in range(150):
        oldest = streams.pop(0)
        await oldest.close()
        await oldest.read()
        streams.append(await alice.streams.open("hold", bob.name))
    for stream in streams:
        stream.reset()


@pytest.mark.slow
@pytest.mark.parametrize("opener_writes", [True, False], ids=["uploads", "downloads"])
async def test_unread_streams_never_hold_up_messages(cluster, opener_writes):
    """Together they have more than a connection of 256 streams may buffer, and than its window."""
    count = 720
    options = {"max_streams": count, "max_unread_bytes": 1}
    alice, bob = await cluster.node("alice", **options), await cluster.node("bob", **options)
    bob.streams.register_acceptor("hold", self_pid())
    writer, reader = (alice, bob) if opener_writes else (bob, alice)
    data, streams = bytes(BASE_WINDOW - 100), []
    for _ in range(count):
        opened = await alice.streams.open("hold", bob.name)
        _, accepted, _, _ = await receive()
        streams += [opened, accepted]
        writing = opened if opener_writes else accepted
        await writing.write(data)
        await writing.close()  # The reader's node has all bytes.
    assert await writer.ping(reader.name)
    for stream in streams:
        stream.reset()


@pytest.mark.slow
async def test_an_idle_stream_takes_little_memory(cluster):
    count = 3000
    bob = await cluster.member("bob", max_streams=count)
    alice = await cluster.node("alice", max_streams=count)
    before = await ask(alice, bob.name, "rss_mb")
    streams = [await alice.streams.open("echo", bob.name) for _ in range(count)]
    for stream in streams:
        await stream.write(b"x")
    for stream in streams:
        await stream.read(1)
    assert (await ask(alice, bob.name, "rss_mb") - before) * 1000 / count < 15, "kB"


@pytest.mark.parametrize("value", [199, 100_001, 250.5, "many", None])
def test_a_value_that_can_not_be(value):
    with pytest.raises(ConfigError, match="max_streams"):
        Node("alice@127.0.0.1", max_streams=value)
