"""Tunnels and dials on a machine with few ports and short timeouts. Each story has a network namespace of its own."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from barrel_p2p import Node, NotConnected
from barrel_p2p.net import tunnel_sockets
from barrel_p2p.net.discovery.dns import HostResolver
from barrel_p2p.net.discovery.epmd import Epmd
from barrel_p2p.net.tcp import TcpTransport
from barrel_p2p.options import Options
from barrel_p2p.storage.postgres.resolving import ResolvingLoop
from harness.net.wire import do, skip_without_namespaces
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.unix("it needs network namespaces")]

HOST = "127.0.0.1"
FIRST_PORT = 40_000


def set_tcp(setting, value):
    Path("/proc/sys/net/ipv4", setting).write_text(value)


@asynccontextmanager
async def nodes():
    async with Node(f"near@{HOST}", cookie="secret") as near, Node(f"far@{HOST}", cookie="secret") as far:
        await near.connect(far.name)
        yield near, far


async def no_dial_connects_to_itself():
    set_tcp("ip_local_port_range", f"{FIRST_PORT} {FIRST_PORT}")
    with pytest.raises(ConnectionRefusedError):
        await tunnel_sockets.connect(HOST, FIRST_PORT, HostResolver())
    with pytest.raises(ConnectionRefusedError):
        await ResolvingLoop(HostResolver()).create_connection(asyncio.Protocol, HOST, FIRST_PORT)
    with pytest.raises(NotConnected, match="nobody listens"):
        await TcpTransport(Options(), print, tls=None).dial(HOST, FIRST_PORT, timeout=60)
    with pytest.raises(NotConnected, match="refused"):
        await Epmd(FIRST_PORT).names(HOST)
    socket.create_server((HOST, FIRST_PORT)).close()


async def closed_sockets_leave_the_machine_its_ports():
    async def answer(stream):
        await stream.write(await stream.readline())

    async with nodes() as (near, far):
        set_tcp("ip_local_port_range", f"{FIRST_PORT} {FIRST_PORT + 19}")
        far.streams.register_acceptor("answer", answer)
        for number in range(100):
            stream = await near.streams.open("answer", far.name)
            reader, writer = await asyncio.open_connection(sock=stream.to_socket())
            writer.write(b"hello\n")
            if number % 2:  # The end that closes first keeps the port.
                writer.write_eof()
            assert await reader.read() == b"hello\n"
            writer.close()
            await writer.wait_closed()
    with ExitStack() as servers:
        for _ in range(19):
            servers.enter_context(socket.socket()).bind((HOST, 0))


async def clients_who_give_up_on_a_hung_server_free_their_streams():
    set_tcp("tcp_fin_timeout", "1")
    tunnel_sockets.KEEP_ALIVE_S, tunnel_sockets.WATCH_S = 1, 0.1
    with socket.create_server((HOST, 0)) as hung:
        async with nodes() as (near, far), near.streams.forward("hung", far.name) as port:
            far.streams.expose("hung", hung.getsockname()[1], to=[near.name])
            reader, patient = await asyncio.open_connection(HOST, port)
            patient.write_eof()
            server, _ = await asyncio.to_thread(hung.accept)
            with socket.create_connection((HOST, port)) as client:
                client.sendall(b"a request")
                await until(lambda: near.streams.statistics()[far.name].open == 2)
            await until(lambda: near.streams.statistics()[far.name].open == 1)
            with server:
                server.sendall(b"late")
            assert await reader.read() == b"late", "a client who has only ended its direction stays"


async def a_client_who_leaves_raises_no_sigpipe():
    async def download(stream):
        while True:
            await stream.write(b"part of a page")
            await asyncio.sleep(0.01)

    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    async with nodes() as (near, far), near.streams.forward("page", far.name) as port:
        far.streams.register_acceptor("page", download)
        socket.create_connection((HOST, port)).close()
        for streams in (1, 0):
            await until(lambda: sum(one.open for one in near.streams.statistics().values()) == streams)  # noqa: B023


STORIES = [
    no_dial_connects_to_itself,
    closed_sockets_leave_the_machine_its_ports,
    clients_who_give_up_on_a_hung_server_free_their_streams,
    a_client_who_leaves_raises_no_sigpipe,
]


@pytest.mark.costly
@pytest.mark.parametrize("name", [story.__name__ for story in STORIES])
def test_on_a_machine_of_its_own(name, tmp_path):
    skip_without_namespaces()
    paths = [str(Path(__file__).parents[2]), *filter(None, [os.environ.get("PYTHONPATH")])]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(paths)}
    command = ["unshare", "--net", sys.executable, __file__, name]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr[-5000:]


if __name__ == "__main__":
    do("ip", "link", "set", "lo", "up")
    asyncio.run(globals()[sys.argv[1]]())
