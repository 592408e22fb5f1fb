"""Nodes find each other through a real name server, in a network namespace with its own ``resolv.conf``."""

from __future__ import annotations

import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from harness.net.name_server import NameServer, with_files
from harness.net.switch import Switch
from harness.net.wire import skip_without_namespaces

pytestmark = pytest.mark.slow

ZONE = "prod.example.test"
ADDRESS = "10.99.0.1"
RECORDS = [
    f"srv-host=_barrel-p2p._udp.shop.{ZONE},spare.{ZONE},9102,20,100",
    f"srv-host=_barrel-p2p._udp.shop.{ZONE},db.{ZONE},9101,10,1",
    f"srv-host=_barrel-p2p._udp.db.{ZONE},db.{ZONE},9101",
    # The search goes on after a name that has records of other types only.
    "txt-record=_barrel-p2p._udp.shop.other.test,nothing",
    # The target of a service record is complete, so the search list must not lead here.
    f"host-record=db.{ZONE}.other.test,10.99.0.1",
]
PROGRAM = f"""
import asyncio, itertools, pathlib, socket
from barrel_p2p import Node, NotConnected, Way

DB, SPARE = "shop@db.{ZONE}", "shop@spare.{ZONE}"
numbers = itertools.count()

def node(name=None, **options):
    number = next(numbers)
    usual = dict(data_dir=str(number), cookie="c" * 32, cluster_secret="s" * 32, discovery_dir=None)
    return Node(name or f"web{{number}}@{ADDRESS}", **usual | options)

async def first_neighbour(node):
    while not node.active_view():
        await asyncio.sleep(0.01)
    return node.active_view()[0]

async def main():
    async with (
        node(DB, listen_host="127.0.0.11", listen_port=9101) as db,
        node(SPARE, listen_host="127.0.0.12", listen_port=9102) as spare,
    ):
STEPS

asyncio.run(main())
"""


@pytest.fixture
def run(tmp_path: Path) -> Iterator[Callable[..., None]]:
    """Runs some steps beside the nodes ``DB`` and ``SPARE``."""
    skip_without_namespaces()
    with Switch(1) as switch, NameServer(switch.hosts[0], tmp_path, RECORDS) as server:
        server.set_addresses({f"db.{ZONE}": ["127.0.0.11"], f"spare.{ZONE}": ["127.0.0.12"]})

        def run(steps: str, servers: tuple[str, ...] = (ADDRESS,)) -> None:
            resolver = tmp_path / "resolv.conf"
            lines = [f"search other.test {ZONE}", "options ndots:5", *(f"nameserver {server}" for server in servers)]
            resolver.write_text("".join(f"{line}\n" for line in lines))
            program = PROGRAM.replace("STEPS", textwrap.indent(textwrap.dedent(steps), " " * 8))
            inside = with_files(switch.hosts[0], {"/etc/resolv.conf": resolver})
            subprocess.run([*inside, sys.executable, "-c", program], cwd=tmp_path, check=True, timeout=100)

        yield run


def test_a_host_name_serves_wherever_an_address_can_be_given(run: Callable[..., None]) -> None:
    run("""
        async with node() as web:
            await web.connect(DB, ("db", 9101))
            try:
                await web.connect(SPARE, ("sprae", 9102))
            except NotConnected as error:
                assert error.reason == "unknown_address" and "sprae does not resolve" in str(error), error
            else:
                raise AssertionError("connected")

        pathlib.Path("found").mkdir()
        pathlib.Path(f"found/{DB}.endpoint").write_text('{"db", 9101}.')
        for options in (
            dict(peers={DB: ("db", 9101)}),
            dict(discover=lambda name: [("db", 9101)]),
            dict(discovery_dir="found"),
            dict(dns_srv=True),
            dict(on_address=lambda name, address: ("db", 9101)),
            dict(on_address=lambda name, address: Way(("db", 9101))),
        ):
            async with node(**options) as web:
                await web.connect(DB)
                await web.migrate_peer(DB)
    """)


def test_a_host_name_is_resolved_at_each_dial(run: Callable[..., None]) -> None:
    run("""
        hosts = pathlib.Path("hosts")
        hosts.touch()
        mount = await asyncio.create_subprocess_exec("mount", "--bind", hosts, "/etc/hosts")
        assert await mount.wait() == 0
        async with node() as web:
            for address in ("127.0.0.21", "127.0.0.22"):
                hosts.write_text(f"{address} moving\\n")
                async with node("shop@moving", listen_host=address, listen_port=9103):
                    await web.connect("shop@moving", ("moving", 9103) if address.endswith("1") else None)
                    web.disconnect("shop@moving")
    """)


def test_service_records_are_found_by_the_search_list_and_tried_by_priority(run: Callable[..., None]) -> None:
    run("""
        dialled = []

        def note(name, address):
            dialled.append(name)
            return address

        options = dict(contact_nodes=["srv:shop@_barrel-p2p._udp.shop"], on_address=note)
        async with node(**options) as web:
            await first_neighbour(web)
            assert dialled[0] == DB, dialled
        await db.stop()
        async with node(**options) as web:
            await first_neighbour(web)
            assert SPARE in dialled and DB not in web.active_view(), dialled
    """)


def test_the_second_name_server_is_asked_if_the_first_is_down(run: Callable[..., None]) -> None:
    steps = """
        silent = socket.socket(type=socket.SOCK_DGRAM)
        silent.bind(("127.0.0.2", 53))

        async def connects():
            async with node() as web:
                await web.connect(DB, ("db", 9101))  # the second domain of the search list has it

        async def joins():
            async with node(contact_nodes=["srv:shop@_barrel-p2p._udp.shop"]) as web:
                await first_neighbour(web)

        await asyncio.gather(connects(), joins())
    """
    run(steps, servers=("127.0.0.2", ADDRESS))
