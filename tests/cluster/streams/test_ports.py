"""Exposed servers, forwarded ports and ``to_socket``. The test holds the bare sockets at both ends."""

import asyncio
import select
import signal
import socket
from contextlib import ExitStack, suppress
from random import Random

import pytest

from barrel_p2p import (
    BadTag,
    ConfigError,
    GenServer,
    NameTaken,
    Node,
    NotConnected,
    StreamClosed,
    StreamRefused,
    StreamReset,
    client,
    receive,
    self_pid,
)
from barrel_p2p.net import tcp_dial, tunnel_sockets
from barrel_p2p.streams import ports, service, tunnel
from barrel_p2p.support.platform.machine import LINUX
from barrel_p2p.support.platform.sockets import reset_at_close, writable_only_when_sent
from harness.async_tests import async_fixture
from harness.cluster import COOKIE, ask
from harness.logs import warnings_in
from harness.net.ports import reserve_port
from harness.samples import seeds
from harness.waiting import until

MiB = 1 << 20
DATA = Random(0).randbytes(3 * MiB)
keeps_bytes_before_a_reset = pytest.mark.unix("a reset also drops the bytes that a socket has received")


class Sockets:
    """A server, and clients for it. All their sockets are closed after the test."""

    def __init__(self, stack):
        self._stack = stack
        self.listener = self.adopt(socket.create_server(("127.0.0.1", 0), backlog=500))
        self.port = self.listener.getsockname()[1]

    def adopt(self, sock):
        sock.setblocking(False)
        return self._stack.enter_context(sock)

    def dial(self, port, host="127.0.0.1"):
        return self.adopt(socket.create_connection((host, port)))

    async def accept(self):
        server, _ = await asyncio.get_running_loop().sock_accept(self.listener)
        return self.adopt(server)

    async def pair(self, port):
        """A client of the forwarded port, and its connection at the server."""
        return self.dial(port), await self.accept()


@pytest.fixture
def sockets():
    with ExitStack() as stack:
        yield Sockets(stack)


@async_fixture
async def nodes(cluster, sockets):
    far, near = await cluster.node("far"), await cluster.node("near")
    far.streams.expose("server", sockets.port, to=["near@*", "far@127.0.0.1"])
    yield near, far


@async_fixture
async def port(nodes):
    near, far = nodes
    async with near.streams.forward("server", far.name) as port:
        yield port


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    """For the connections that tests leave open."""
    monkeypatch.setattr(ports, "CLOSING_S", 0.01)
    monkeypatch.setattr(service, "IDLE_S", 0.05)


def send(sock, data):
    return asyncio.get_running_loop().sock_sendall(sock, data)


def recv(sock):
    return asyncio.get_running_loop().sock_recv(sock, MiB)


async def rest_of(sock):
    """The bytes up to the end, and whether that was an "end" or a "reset"."""
    data = bytearray()
    try:
        while piece := await recv(sock):
            data += piece
    except ConnectionError:
        return bytes(data), "reset"
    return bytes(data), "end"


async def send_all_and_end(sock, data):
    await send(sock, data)
    sock.shutdown(socket.SHUT_WR)


async def flood(sock):
    with suppress(ConnectionError):
        while True:
            await send(sock, DATA)
            await asyncio.sleep(0)


async def fill(sock):
    """Write until nothing more fits for a while, and return the number of bytes."""
    total = pauses = 0
    while pauses < 10:
        try:
            total += sock.send(DATA)
            pauses = 0
        except BlockingIOError:
            pauses += 1
            await asyncio.sleep(0.005)
    return total


def reset(sock):
    reset_at_close(sock, True)
    sock.close()


async def echoes(one, other):
    await send(one, b"ping")
    await send(other, await recv(other))
    return await recv(one) == b"ping"


async def all_streams_have_ended(*nodes):
    await until(lambda: not any(counts.open for node in nodes for counts in node.streams.statistics().values()))


# --- bytes and their ends ---------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("first", ["client", "server"])
async def test_the_end_of_one_direction_leaves_the_other_open(nodes, sockets, port, caplog, first):
    ends = await sockets.pair(port)
    one, other = ends if first == "client" else reversed(ends)
    for writer, reader in ((one, other), (other, one)):
        _, received = await asyncio.gather(send_all_and_end(writer, DATA), rest_of(reader))
        assert received == (DATA, "end")
    await all_streams_have_ended(*nodes)
    assert warnings_in(caplog) == []


@pytest.mark.slow
@keeps_bytes_before_a_reset
@pytest.mark.parametrize("who", ["client", "server"])
@pytest.mark.parametrize("is_local", [False, True], ids=["two nodes", "one node"])
async def test_a_reset_arrives_as_a_reset_after_the_last_words(nodes, sockets, caplog, who, is_local):
    near, far = nodes
    async with (far if is_local else near).streams.forward("server", far.name) as port:
        for _ in range(10):
            ends = await sockets.pair(port)
            one, other = ends if who == "client" else reversed(ends)
            await send(one, b"last words")
            reset(one)
            assert await rest_of(other) == (b"last words", "reset")
    await all_streams_have_ended(*nodes)
    assert warnings_in(caplog) == []


@keeps_bytes_before_a_reset
async def test_a_refusal_reaches_a_client_that_is_blocked_in_its_upload(sockets, port):
    for _ in range(5):
        visitor, server = await sockets.pair(port)
        uploading = asyncio.create_task(asyncio.to_thread(upload_until_it_fails, visitor))
        await recv(server)
        await send(server, b"too large")
        server.close()
        await uploading
        assert visitor.recv(100) == b"too large"


def upload_until_it_fails(sock):
    sock.settimeout(60)
    with pytest.raises(ConnectionError):
        while True:
            sock.sendall(DATA)


@pytest.mark.slow
@pytest.mark.skipif(not LINUX, reason="only Linux tells the test what a socket has sent")
@pytest.mark.parametrize(
    ("size", "upload"),
    [(300_000, 0), (6 * MiB, 0), (6 * MiB, 24 * MiB)],
    ids=["in the node's socket", "in the stream", "behind an upload"],
)
async def test_long_last_words_wait_for_a_slow_reader(nodes, sockets, port, monkeypatch, size, upload):
    monkeypatch.setattr(tunnel, "DROP_S", 1000)
    near, far = nodes
    visitor, server = await sockets.pair(port)
    words = (DATA * 2)[:size]
    uploading = asyncio.create_task(send(visitor, bytes(upload)))
    await send(server, words)
    writable_only_when_sent(server)
    await until(lambda: select.select([], [server], [], 0)[1])
    reset(server)
    await until(lambda: not far.streams.statistics()[near.name].open)
    await near.ping(far.name)  # The cut has arrived.
    await uploading
    assert await rest_of(visitor) == (words, "reset")


@pytest.mark.slow
@pytest.mark.usefixtures("tcp_resets")
async def test_a_download_is_cut_even_if_a_write_has_got_the_reset(nodes, sockets, port):
    """The system reports a reset once. A read after that write finds an ordinary end."""
    near, far = nodes
    visitor, server = await sockets.pair(port)
    await fill(server)
    reset(server)
    await send(visitor, b"more")
    for _ in range(3):  # The bytes reach the server's socket meanwhile.
        await near.ping(far.name)
    assert (await rest_of(visitor))[1] == "reset"


@keeps_bytes_before_a_reset
async def test_a_program_reads_the_last_words_of_a_server_however_late(nodes, sockets):
    near, far = nodes
    stream = await near.streams.open("server", far.name)
    server = await sockets.accept()
    await send(server, b"last words")
    reset(server)
    await until(lambda: not far.streams.statistics()[near.name].open)
    assert await stream.read(100) == b"last words"
    with pytest.raises(StreamReset, match="has reset its TCP connection"):
        await stream.read(100)


@pytest.mark.slow
@pytest.mark.usefixtures("tcp_resets")
async def test_a_writer_that_reads_no_answers_learns_that_its_server_has_died(nodes, sockets, port, monkeypatch):
    monkeypatch.setattr(tunnel, "DROP_S", 0.05)
    visitor, server = await sockets.pair(port)
    await fill(server)
    reset(server)
    await flood(visitor)
    await all_streams_have_ended(*nodes)


async def test_a_visitor_who_leaves_a_download_ends_it_without_a_warning(nodes, sockets, port, caplog):
    visitor, server = await sockets.pair(port)
    flooding = asyncio.create_task(flood(server))
    await recv(visitor)
    visitor.close()
    await flooding
    await all_streams_have_ended(*nodes)
    assert warnings_in(caplog) == []


@pytest.mark.slow
async def test_a_slow_reader_slows_only_its_own_connection(nodes, sockets, port):
    near, far = nodes
    slow, its_server = await sockets.pair(port)
    size = await fill(its_server)
    assert size < 40 * MiB, "a window, a queue, and the buffers of four sockets"
    assert await echoes(*await sockets.pair(port))
    assert await near.ping(far.name)
    its_server.close()
    data, end = await rest_of(slow)
    assert (len(data), end) == (size, "end")


@pytest.mark.skipif(not LINUX, reason="only Linux tells these without a wait")
async def test_a_short_connection_waits_for_no_dial_and_no_flush_and_cancels_no_task(nodes, sockets, port, monkeypatch):
    waits = []
    monkeypatch.setattr(tcp_dial, "asyncio", None)
    monkeypatch.setattr(tunnel_sockets, "writable_only_when_sent", waits.append)
    monkeypatch.setattr(tunnel, "cancel_and_wait", lambda task: waits.append(task.cancelling()) or asyncio.sleep(0))
    ends = await sockets.pair(port)
    for writer, reader in (ends, reversed(ends)):
        await send_all_and_end(writer, b"hello")
        assert await rest_of(reader) == (b"hello", "end")
    await until(lambda: len(waits) >= 2)
    assert waits == [0, 0]


async def test_a_connection_survives_migrations(nodes, sockets, port):
    near, far = nodes
    visitor, server = await sockets.pair(port)
    reading = asyncio.create_task(rest_of(visitor))
    for mover, peer in ((near, far), (far, near)):
        await asyncio.gather(send(server, DATA), mover.migrate_peer(peer.name))
    server.close()
    assert await reading == (DATA * 2, "end")


async def test_a_forwarded_port_also_leads_to_a_handler(nodes, sockets):
    near, far = nodes

    async def answer_and_return(stream):
        await stream.write(await stream.readexactly(3) + DATA)

    far.streams.register_acceptor("answer", answer_and_return)
    async with near.streams.forward("answer", far.name) as port:
        visitor = sockets.dial(port)
        await send(visitor, b"ask")
        assert await rest_of(visitor) == (b"ask" + DATA, "end")
        await all_streams_have_ended(*nodes)


@pytest.mark.slow
async def test_more_clients_than_the_default_allows(cluster, sockets):
    far, near = [await cluster.node(name, max_streams=300) for name in ("far", "near")]
    far.streams.expose("server", sockets.port, to=["near@*"])
    async with near.streams.forward("server", far.name) as port:
        for ends in [await sockets.pair(port) for _ in range(300)]:
            assert await echoes(*ends)
            reset(ends[0])


class Program:
    """Reads and writes at random. A patient program then ends its direction, and reads to the end."""

    def __init__(self, sock, rng):
        self.sock, self.rng = sock, rng
        self.is_patient = rng.random() < 0.5
        self.sent = self.got = 0
        self.has_ended = self.saw_end = False

    async def run(self):
        with suppress(OSError):
            for step in self.rng.choices([self.read, self.write, self.write], k=self.rng.randrange(8)):
                with suppress(BlockingIOError):
                    step()
                await asyncio.sleep(self.rng.choice([0, 0, 0.002]))
            if self.is_patient:
                self.sock.shutdown(socket.SHUT_WR)
                self.has_ended = True
                while not self.saw_end:
                    self.took(await recv(self.sock))
        if not self.is_patient and self.rng.random() < 0.5:
            reset(self.sock)
        else:
            self.has_ended = True
            self.sock.close()

    def write(self):
        size = self.rng.choice([1, 2000, 400_000])
        self.sent += self.sock.send(DATA[self.sent : self.sent + size])

    def read(self):
        self.took(self.sock.recv(MiB))

    def took(self, data):
        is_next = DATA.startswith(data, self.got)
        assert is_next, "bytes were lost or repeated"
        self.got += len(data)
        self.saw_end |= not data


@pytest.mark.slow
@pytest.mark.usefixtures("tcp_resets")
async def test_random_programs_see_an_end_only_after_all_bytes_and_leave_nothing_behind(nodes, sockets, port, caplog):
    for seed in seeds(60):
        print("seed", seed)
        one, other = (Program(sock, Random(f"{seed} {n}")) for n, sock in enumerate(await sockets.pair(port)))
        await asyncio.gather(one.run(), other.run())
        for reader, writer in ((one, other), (other, one)):
            assert not reader.saw_end or (writer.has_ended and reader.got == writer.sent)
            assert reader.saw_end or not (reader.is_patient and writer.is_patient)
    await all_streams_have_ended(*nodes)
    await until(lambda: not [task for task in asyncio.all_tasks() if "_copy_to_stream" in repr(task)])
    assert warnings_in(caplog) == []


# --- nodes that fail --------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.usefixtures("closed_ports")
async def test_a_kill_resets_the_connections_and_the_port_works_again_after_a_restart(cluster, sockets):
    near = await cluster.node("near")
    async with near.streams.forward("server", "far@127.0.0.1") as port:
        for _ in range(2):
            far = await cluster.member("far")
            await ask(near, far.name, "expose", "server", sockets.port)
            (reader, sender), (stalled, its_sender), (writer, listener) = [await sockets.pair(port) for _ in range(3)]
            await send(sender, b"first half")
            assert await recv(reader) == b"first half"
            await fill(its_sender)
            await far.kill()
            assert await rest_of(reader) == await rest_of(writer) == await rest_of(listener) == (b"", "reset")
            await until(lambda: stalled.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))  # noqa: B023


@pytest.mark.slow
@pytest.mark.usefixtures("closed_ports")
async def test_a_server_learns_that_the_forwarding_node_was_killed(cluster, sockets, caplog):
    near, far = await cluster.member("near"), await cluster.node("far")
    far.streams.expose("server", sockets.port, to=["near@*"])
    port = await ask(far, near.name, "forward", "server", far.name)
    (uploader, reader), (asker, silent) = await sockets.pair(port), await sockets.pair(port)
    await send(uploader, b"first half")
    assert await recv(reader) == b"first half"
    await send_all_and_end(asker, b"a request")
    assert await rest_of(silent) == (b"a request", "end")
    await near.kill()
    assert await rest_of(reader) == await rest_of(asker) == (b"", "reset")
    await until(lambda: silent.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR))
    assert not [line for line in warnings_in(caplog) if "'server'" in line]


@pytest.mark.slow
@pytest.mark.unix("the test freezes a node with a signal")
async def test_a_block_ends_beside_a_hung_node_and_few_connections_wait_for_it(cluster, sockets, monkeypatch):
    monkeypatch.setattr(ports, "MAX_OPENING", 3)
    far, near = await cluster.member("far"), await cluster.node("near")
    far.signal(signal.SIGSTOP)
    async with near.streams.forward("echo", far.name) as port:
        tasks = len(asyncio.all_tasks())
        visitors = [sockets.dial(port) for _ in range(20)]
        await asyncio.sleep(0.1)
        assert len(asyncio.all_tasks()) - tasks < 10
    assert [await rest_of(visitor) for visitor in visitors] == [(b"", "reset")] * 20
    async with near.streams.forward("echo", far.name) as port:
        visitors = [sockets.dial(port) for _ in range(20)]
        far.signal(signal.SIGCONT)
        for visitor in visitors:
            await send_all_and_end(visitor, b"late")
            assert await rest_of(visitor) == (b"late", "end")


@pytest.mark.slow
@pytest.mark.parametrize("who", ["near", "far"])
@pytest.mark.usefixtures("tcp_resets")
async def test_a_stop_cuts_no_download_in_silence(cluster, sockets, who):
    near, far = (Node(f"{name}@127.0.0.1", **cluster.options(name)) for name in ("near", "far"))
    async with far, near, near.streams.forward("server", far.name) as port:
        far.streams.expose("server", sockets.port, to=["near@*"])
        visitor, server = await sockets.pair(port)
        assert await echoes(visitor, server)
        await (near if who == "near" else far).stop()
        assert await rest_of(visitor) == await rest_of(server) == (b"", "reset")
        if who == "near":
            socket.create_server(("127.0.0.1", port)).close()  # The port is free.
            with pytest.raises(NotConnected, match="has stopped"):
                async with near.streams.forward("server", far.name):
                    pass


async def test_a_server_can_use_a_forwarded_port_while_its_node_stops(cluster, sockets):
    class Saver(GenServer):
        async def init(self, ends):
            yield
            saved.append(await echoes(*ends))

    saved = []
    far = await cluster.node("far")
    far.streams.expose("server", sockets.port, to=["near@*"])
    near = Node("near@127.0.0.1", **cluster.options("near"))
    async with near, near.streams.forward("server", far.name) as port:
        await Saver.start(await sockets.pair(port), node=near)
        await near.stop()
    assert saved == [True]


# --- the block --------------------------------------------------------------------------------------------------------


async def test_the_end_of_the_block_delivers_what_a_client_has_finished(nodes, sockets, monkeypatch):
    monkeypatch.setattr(ports, "CLOSING_S", 60)
    near, far = nodes

    async def serve():
        with await sockets.accept() as server:
            return await rest_of(server)

    serving = asyncio.create_task(serve())
    async with near.streams.forward("server", far.name) as port:
        with socket.create_connection(("127.0.0.1", port)) as visitor:
            visitor.sendall(b"goodbye")
    assert await serving == (b"goodbye", "end")


@pytest.mark.parametrize("how", ["returns", "raises", "is cancelled"])
@pytest.mark.usefixtures("tcp_resets")
async def test_the_end_of_the_block_resets_open_connections_and_frees_the_port(nodes, sockets, monkeypatch, how):
    monkeypatch.setattr(ports, "CLOSING_S", 0.01 if how == "returns" else 1000)
    near, far = nodes
    port = reserve_port()
    with suppress(KeyError, TimeoutError):
        async with asyncio.timeout(None) as limit, near.streams.forward("server", far.name, port) as listening:
            assert listening == port
            visitor, server = await sockets.pair(port)
            if how == "raises":
                raise KeyError
            if how == "is cancelled":
                limit.reschedule(0)
                await asyncio.Event().wait()
    socket.create_server(("127.0.0.1", port)).close()
    assert await rest_of(visitor) == await rest_of(server) == (b"", "reset")


@pytest.mark.unix("the test lowers the limit of descriptors")
async def test_a_port_outlives_a_lack_of_descriptors(sockets, port, caplog, monkeypatch):
    import resource

    monkeypatch.setattr(ports, "ACCEPT_RETRY_S", 0.01)
    assert await echoes(*await sockets.pair(port))
    visitor = sockets.dial(port)
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        await until(lambda: f"the forwarded port {port} can't accept a connection" in caplog.text)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert await echoes(visitor, await sockets.accept())


# --- who may use what -------------------------------------------------------------------------------------------------


@pytest.mark.usefixtures("tcp_resets")
async def test_only_the_named_nodes_reach_the_server(cluster, nodes, sockets, caplog):
    _, far = nodes
    other = await cluster.node("other")
    async with other.streams.forward("server", far.name) as port:
        assert [await rest_of(sockets.dial(port)) for _ in range(5)] == [(b"", "reset")] * 5
    with pytest.raises(StreamRefused):
        await (await other.streams.open("server", far.name)).close()
    with pytest.raises(BlockingIOError):
        sockets.listener.accept()
    offering, forwarding = warnings_in(caplog)
    assert "other@127.0.0.1 may not use 'server', which is exposed only to near@*, far@127.0.0.1" in offering
    assert "a connection to 'server' of far@127.0.0.1 was reset: no process of the peer accepts" in forwarding


async def test_a_client_may_match_too(cluster, sockets):
    far = await cluster.node("far")
    far.streams.expose("server", sockets.port, to=["*@127.0.0.1"])
    contact = {"contact_nodes": [far.name], "peers": {far.name: far.listen_address}}
    async with client(cookie=COOKIE, **contact) as tool, tool.streams.forward("server", far.name) as port:
        assert await echoes(*await sockets.pair(port))


@pytest.mark.usefixtures("tcp_resets")
async def test_the_end_of_an_offer_leaves_its_connections_open(nodes, sockets, port):
    _, far = nodes
    ends = await sockets.pair(port)
    with pytest.raises(NameTaken):
        far.streams.expose("server", 1, to=[])
    assert far.streams.unregister_acceptor("server")
    assert await rest_of(sockets.dial(port)) == (b"", "reset")
    assert await echoes(*ends)


@pytest.mark.usefixtures("tcp_resets")
async def test_a_server_that_is_down_costs_each_visitor_its_connection_and_the_log_one_line(nodes, sockets, caplog):
    near, far = nodes
    address = ("127.0.0.1", reserve_port())
    far.streams.expose("late", address[1], host="localhost", to=["near@*"])
    async with near.streams.forward("late", far.name, host="localhost") as port:
        assert [await rest_of(sockets.dial(port)) for _ in range(3)] == [(b"", "reset")] * 3
        offering, forwarding = warnings_in(caplog)
        assert f"near@127.0.0.1 can't use 'late': no connection to localhost:{address[1]}" in offering
        assert "far@127.0.0.1 can't connect to the server that it exposes" in forwarding
        sockets.listener = sockets.adopt(socket.create_server(address))
        assert await echoes(*await sockets.pair(port))


@pytest.mark.skipif(not LINUX, reason="only Linux has all of 127.0.0.0/8")
async def test_a_port_listens_only_where_it_is_told_to(nodes, sockets, port):
    near, far = nodes
    with pytest.raises(ConnectionRefusedError):
        sockets.dial(port, "127.0.0.2")
    async with near.streams.forward("server", far.name, host="127.0.0.2") as other:
        assert await echoes(sockets.dial(other, "127.0.0.2"), await sockets.accept())


async def test_arguments_that_can_not_be(nodes, sockets):
    near, far = nodes
    for port, options in [(0, {}), (65536, {}), ("5432", {}), (True, {}), (1, {"host": ""}), (1, {"host": None})]:
        with pytest.raises(ConfigError, match="must be"):
            far.streams.expose("tag", port, to=[], **options)
    for to in ("web@*", None, ["web"], ["w*b@*"]):
        with pytest.raises(ConfigError, match=r"list of node names|not a node pattern"):
            far.streams.expose("tag", 1, to=to)
    with pytest.raises(BadTag):
        near.streams.forward("", far.name)
    with pytest.raises(ConfigError, match="port must be"):
        near.streams.forward("tag", far.name, -1)
    with pytest.raises(OSError, match=str(sockets.port)):
        async with near.streams.forward("tag", far.name, sockets.port):
            pass
    assert list(far.streams.list_acceptors()) == [b"server"]


# --- to_socket --------------------------------------------------------------------------------------------------------


async def test_a_socket_outlives_its_handler_and_its_block(nodes, sockets):
    near, far = nodes
    accepted = asyncio.Queue()

    async def hand_over(stream):
        assert await stream.readexactly(1) == b"h"
        accepted.put_nowait(sockets.adopt(stream.to_socket()))

    far.streams.register_acceptor("socket", hand_over)
    async with await near.streams.open("socket", far.name) as stream:
        await stream.write(b"head")
        ours = sockets.adopt(stream.to_socket())
        assert stream.owner is None
        for misuse in (stream.read, stream.close, lambda: stream.write(b"x")):
            with pytest.raises(StreamClosed, match="use that socket"):
                await misuse()
        with pytest.raises(StreamClosed, match="use that socket"):
            stream.to_socket()
    theirs = await accepted.get()
    assert (await asyncio.gather(send_all_and_end(ours, DATA), rest_of(theirs)))[1] == (b"ead" + DATA, "end")
    assert (await asyncio.gather(send_all_and_end(theirs, DATA), rest_of(ours)))[1] == (DATA, "end")
    await all_streams_have_ended(*nodes)


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["the peer resets", "this side resets", "the connection ends", "a refusal"])
@pytest.mark.usefixtures("tcp_resets")
async def test_a_stream_that_breaks_resets_its_socket(nodes, sockets, caplog, cause):
    near, far = nodes
    near.streams.register_acceptor("socket", self_pid())
    stream = await far.streams.open("unknown" if cause == "a refusal" else "socket", near.name)
    sock = sockets.adopt(stream.to_socket())
    if cause != "a refusal":
        _, accepted, _, _ = await receive()
        if cause == "the connection ends":
            near.disconnect(far.name)
        else:
            (accepted if cause == "the peer resets" else stream).reset()
    assert await rest_of(sock) == (b"", "reset")
    await all_streams_have_ended(*nodes)
    await until(lambda: len([line for line in warnings_in(caplog) if "was reset" in line]) == (cause == "a refusal"))


async def test_a_stop_delivers_what_was_written_to_a_socket(cluster, monkeypatch):
    monkeypatch.setattr(service, "IDLE_S", 5.0)
    far = await cluster.node("far")
    stored = asyncio.Queue()

    async def store(stream):
        stored.put_nowait(await stream.read())

    far.streams.register_acceptor("store", store)
    async with Node("near@127.0.0.1", **cluster.options("near")) as near:
        _, writer = await asyncio.open_connection(sock=(await near.streams.open("store", far.name)).to_socket())
        writer.write(DATA * 4)
        writer.close()
    assert await stored.get() == DATA * 4
