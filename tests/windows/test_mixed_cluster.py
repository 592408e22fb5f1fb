"""A Windows node and a Linux node form one cluster."""

from __future__ import annotations

import random

import pytest

from barrel_p2p import Atom, receive
from harness.waiting import until
from windows.nodes import TIMEOUT, WINDOWS, addresses, ask, windows_node

LONG = random.Random(1).randbytes(3 << 20)
TERMS = [2**31, -(2**63), 2**70, 0.1, "Grüße\r\n", {Atom("key"): (b"\x1a\n", None)}]  # C's long has 32 bits there


@pytest.fixture(params=["barrel_p2p", "inet_tcp"])
def options(request):
    """The options of both nodes, for each carrier."""
    if request.param == "barrel_p2p":
        return addresses("linux", "windows")
    tcp = {"proto_dist": "inet_tcp", "epmd_port": request.getfixturevalue("epmd").port}
    return {"linux": tcp, "windows": tcp}


@pytest.mark.parametrize("dialer", ["linux", "windows"])
async def test_calls_and_maps_work_until_the_windows_node_is_killed(cluster, tmp_path, options, dialer):
    linux = await cluster.node("linux", **options["linux"])
    contacts = [linux.name] if dialer == "windows" else []
    async with windows_node(tmp_path, contact_nodes=contacts, **options["windows"]):
        if dialer == "linux":
            await linux.join(WINDOWS)
        await until(lambda: WINDOWS in linux.members(), TIMEOUT)
        assert await ask(linux, "echo", TERMS) == ("win32", TERMS)
        assert await ask(linux, "echo", LONG) == ("win32", LONG)
        prices = linux.maps.open("prices")
        prices["tea"] = 3
        await until(lambda: ask(linux, "copy_price", "tea", "mate"), TIMEOUT)
        await until(lambda: prices.get("mate") == 3, TIMEOUT)
        linux.monitor_nodes()
    assert (await receive(timeout=TIMEOUT))[:2] == ("nodedown", WINDOWS)


async def test_a_stream_survives_a_blocked_event_loop(cluster, tmp_path):
    """The extension's thread reads the socket meanwhile, and must wake the loop afterwards."""
    options = addresses("linux", "windows")
    linux = await cluster.node("linux", **options["linux"])
    async with windows_node(tmp_path, **options["windows"]):
        await linux.join(WINDOWS)
        await ask(linux, "accept_streams")
        async with await linux.streams.open("mirror", WINDOWS) as stream:
            linux.rpc_cast(WINDOWS, "program", "block", [2.0])
            await stream.write(LONG)
            await stream.close()
            assert await stream.read() == LONG[::-1]
