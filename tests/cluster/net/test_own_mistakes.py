"""What a program does to its own node: interrupts, finalizers, endless values, forks, and an exit beside threads."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
from contextlib import suppress
from dataclasses import dataclass

import pytest

from barrel_p2p import CallError, GenServer, call, cast, sendable
from barrel_p2p.net.quic import QuicTransport
from barrel_p2p.net.tcp_connection import TcpConnection
from harness.cluster import new_cluster
from harness.internals import kernel_of
from harness.term.structs import struct
from harness.waiting import until

SINK = ("sink", "bob@127.0.0.1")


class Sink(GenServer):
    async def init(self):
        self.casts = []

    async def handle_cast(self, request):
        self.casts.append(request)

    async def handle_call(self, request, from_):
        return self.casts


@pytest.fixture(params=["barrel_p2p", "inet_tcp"])
def carrier(request):
    epmd = {"epmd_port": request.getfixturevalue("epmd").port} if request.param == "inet_tcp" else {}
    return {"proto_dist": request.param, **epmd}


async def connected(cluster, carrier):
    bob = await cluster.node("bob", **carrier)
    await Sink.start(name="sink", node=bob)
    alice = await cluster.node("alice", **carrier)
    await call(SINK, "casts", timeout=30, node=alice)
    return alice, bob


@sendable("Mistakes.Meddler", dump=lambda meddler: {"result": meddler.action()}, load=lambda fields: "meddler")
class Meddler:
    """Runs code in the middle of an encoding, as a finalizer can."""

    def __init__(self, action):
        self.action = action


@pytest.mark.slow
@pytest.mark.parametrize("inner", [b"short", bytes(200_000), "x" * 40_000], ids=["short", "apart", "copied"])
async def test_frames_stay_whole_if_a_message_is_sent_while_another_is_encoded(cluster, carrier, inner):
    alice, _ = await connected(cluster, carrier)
    meddler = Meddler(lambda: cast(SINK, (inner, "tail"), node=alice))
    expected = []
    for outer in (b"short", b"y" * 50_000):
        cast(SINK, (b"z" * 50_000, "tail"), node=alice)
        cast(SINK, "earlier", node=alice)
        cast(SINK, (outer, meddler, "tail"), node=alice)
        expected += [(b"z" * 50_000, "tail"), "earlier", (inner, "tail"), (outer, "meddler", "tail")]
    is_whole = await call(SINK, "casts", timeout=30, node=alice) == expected
    assert is_whole


@sendable("Mistakes.Interrupter")
@dataclass
class Interrupter:
    """Ctrl-C arrives while this is decoded."""

    is_armed: bool = False

    def __post_init__(self):
        if self.is_armed:
            raise KeyboardInterrupt


@pytest.mark.slow
@pytest.mark.parametrize("place", ["decoding", "delivery"])
@pytest.mark.parametrize("ballast", [b"", bytes(30_000), [0.5] * 40_000], ids=["at once", "in slices", "in a thread"])
def test_a_caught_interrupt_closes_the_connection_whose_messages_it_has_cost(tmp_path, carrier, place, ballast):
    async def story():
        async with new_cluster(tmp_path) as cluster:
            alice, bob = await connected(cluster, carrier)
            channel = kernel_of(bob).channel(alice.name)
            kernel_of(bob).serve("interrupted", lambda *_: Interrupter(is_armed=True))
            interrupter = struct("Mistakes.Interrupter", is_armed=place == "decoding")
            with pytest.raises(CallError, match=r"noconnection|nodedown|connection"):
                cast(("interrupted", bob.name), (ballast, interrupter), node=alice)
                await call(SINK, "casts", timeout=30, node=alice)
            await until(lambda: channel.close_kind == "local")
            assert await call(SINK, ballast, timeout=30, node=alice) == []

    with asyncio.Runner() as runner:
        loop = runner.get_loop()
        task = loop.create_task(story())
        while not task.done():
            with suppress(KeyboardInterrupt):
                loop.run_until_complete(task)
        task.result()


async def test_messages_still_leave_after_a_caught_interrupt_of_a_send(cluster, carrier):
    def interrupt(frame, event, _):
        """Ctrl-C during an encoding is raised in the next function of Python."""
        if event == "call" and frame.f_code in (QuicTransport.wake.__code__, TcpConnection._wake.__code__):
            raise KeyboardInterrupt

    alice, _ = await connected(cluster, {**carrier, "net_ticktime_ms": 600_000})
    sent = []
    with pytest.raises(KeyboardInterrupt):
        for number in range(100):  # Only the first message after a flush asks for another.
            await asyncio.sleep(0.01)
            sent.append(number)
            sys.setprofile(interrupt)
            try:
                cast(SINK, number, node=alice)
            finally:
                sys.setprofile(None)
    assert await call(SINK, "casts", timeout=30, node=alice) == sent


PRELUDE = """
import asyncio, json, multiprocessing, sys, threading, time
from barrel_p2p import EncodeError, GenServer, Node, call, sendable, spawn

ECHO = ("echo", "bob@127.0.0.1")

class Echo(GenServer):
    async def handle_call(self, request, from_):
        return request

def node(name):
    return Node(f"{name}@127.0.0.1", cookie="secret", **json.loads(sys.argv[1]))

async def main(story):
    async with node("bob"):
        await Echo.start(name="echo")
        async with node("alice"):
            await story()
"""


def output_of(program, directory, **options):
    command = [sys.executable, "-c", PRELUDE + program, json.dumps(options)]
    return subprocess.check_output(command, cwd=directory, text=True, timeout=100).strip()


AFTER_THE_MAIN_THREAD = """
async def story():
    started.set()
    while threading.main_thread().is_alive():
        await asyncio.sleep(0.01)
    print(len(await call(ECHO, [0.5] * 40_000, timeout=30)))

started = threading.Event()
threading.Thread(target=asyncio.run, args=(main(story),)).start()
started.wait()
"""


@pytest.mark.slow
def test_a_node_connects_and_reads_heavy_messages_after_the_main_thread_has_ended(tmp_path):
    assert output_of(AFTER_THE_MAIN_THREAD, tmp_path) == "40000"


FILES_AFTER_THE_MAIN_THREAD = """
from pathlib import Path
from barrel_p2p import Entity, method
from barrel_p2p.process.io import put_chars

class Note(Entity):
    kind = "note"

    async def init(self, key, state=None): ...

    @method
    async def write(self, text):
        await self.save(text)
        await put_chars(text)

async def store(stream):
    await Note.ref("key").write(b"".join([chunk async for chunk in stream]).decode())
    await stream.close()

async def story():
    async with node("bob") as bob:
        started.set()
        while threading.main_thread().is_alive():
            await asyncio.sleep(0.01)
        bob.entities.register(Note)
        bob.streams.register_acceptor("file", store)
        kept = bob.maps.open("kept", persist=True)
        for number in range(200):  # enough for a checkpoint
            kept[number] = bytes(50_000)
        async with node("alice") as alice, await alice.streams.open("file", bob.name) as stream:
            await stream.send_file("file")
            await stream.close()
            await stream.read()
    print(" and stopped")

Path("file").write_text("saved")
started = threading.Event()
threading.Thread(target=asyncio.run, args=(story(),)).start()
started.wait()
"""


@pytest.mark.slow
def test_a_node_reads_saves_and_prints_after_the_main_thread_has_ended(tmp_path, capfd):
    assert output_of(FILES_AFTER_THE_MAIN_THREAD, tmp_path) == "saved and stopped"
    assert "shutdown" not in capfd.readouterr().err


EXIT = """
from barrel_p2p.term.codec import decode, encode

def spin(*_):
    spinning.release()
    while True:
        time.sleep(0.001)

async def work():
    spin()

async def story():
    spawn(work)
    await asyncio.Event().wait()

@sendable("Out", dump=spin, load=dict)
class Out: ...

@sendable("In", dump=vars, load=spin)
class In: ...

class Lingerer:
    def __del__(self, sleep=time.sleep):
        sleep(0.3)  # all threads ask for the GIL during finalization

sys.lingerer = Lingerer()
spinning = threading.Semaphore(0)
for function, argument in [(asyncio.run, main(story)), (encode, Out()), (decode, encode(In()))]:
    threading.Thread(target=function, args=(argument,), daemon=True).start()
    spinning.acquire()
print("exits")
"""


@pytest.mark.slow
def test_a_program_exits_while_daemon_threads_run_python_below_the_extension(tmp_path):
    assert output_of(EXIT, tmp_path) == "exits"


ENDLESS = """
def peak_mib():
    return int(open("/proc/self/status").read().split("VmHWM:")[1].split()[0]) >> 10

async def story():
    await call(ECHO, "hello", timeout=30)
    cyclic = ["x" * 1_000_000]
    cyclic.append(cyclic)
    before = peak_mib()
    for value in (cyclic, [[2**8000] * 1000] * 500):
        try:
            await call(ECHO, value)
        except EncodeError:
            print(peak_mib() - before)

asyncio.run(main(story))
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_a_refusal_costs_about_max_message(tmp_path, carrier):
    cyclic, repeated = map(int, output_of(ENDLESS, tmp_path, max_message=32 << 20, **carrier).split())
    assert cyclic <= repeated < 100  # each term has 500 MB, and the allocator may copy a buffer that grows


FORK = """
async def idle():
    async with node("child") as child:
        await call(ECHO, "hello", timeout=30)
        connection = child._kernel.channel(ECHO[1]).connection
        time.sleep(0.5)
        before = connection.stats()["bytes_sent"]
        for _ in range(300):  # the loop is blocked, so only ticks leave
            time.sleep(0.1)
            if connection.stats()["bytes_sent"] > before:
                return print("ticks")

async def story():
    await call(ECHO, "hello", timeout=30)
    child = multiprocessing.get_context("fork").Process(target=lambda: asyncio.run(idle()))
    child.start()
    await asyncio.to_thread(child.join)

asyncio.run(main(story))
"""


@pytest.mark.slow
def test_the_node_of_a_forked_child_sends_ticks(tmp_path, epmd):
    assert output_of(FORK, tmp_path, proto_dist="inet_tcp", epmd_port=epmd.port, net_ticktime_ms=8000) == "ticks"
