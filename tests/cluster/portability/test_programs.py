"""Programs, clients, the command and ``LocalCluster`` on the default event loop of each system."""

from __future__ import annotations

import subprocess
import sys
from contextlib import nullcontext
from pathlib import Path

import pytest

from barrel_p2p import ConfigError, NotSupported, client
from barrel_p2p.testing import LocalCluster
from harness.cli.shell import BARREL, Shell
from harness.cluster import COOKIE, Cluster
from harness.waiting import until
from harness.wine import WINE

WINDOWS = sys.platform == "win32"

SIGNALLED = """
import asyncio, os, signal, sys
from barrel_p2p import GenServer, offload, process_flag, receive, run

class Server(GenServer):
    async def init(self):
        process_flag("trap_exit", True)

    async def terminate(self, reason):
        print("terminated")

async def main(node):
    await Server.start()
    if "WINEPREFIX" in os.environ:  # Wine calls a socket full while another thread sends on it
        signal.set_wakeup_fd(signal.set_wakeup_fd(-1), warn_on_full_buffer=False)
    number = getattr(signal, sys.argv[1])
    if sys.argv[1] == "SIGBREAK":  # what the C library makes of Ctrl-Break, in each process
        await offload(signal.raise_signal, number)
        await asyncio.to_thread(signal.raise_signal, number)
    else:  # On Unix, a terminal signals the group of the node, and a worker has another.
        await offload(os.kill, 0 if sys.platform == "win32" else -os.getpgrp(), number)
    await receive()

if __name__ == "__main__":
    if sys.platform == "win32":
        import ctypes
        ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)  # a parent may have switched Ctrl-C off
    print(run(main, "bob@127.0.0.1", cookie="secret"))
"""


@pytest.mark.slow
@pytest.mark.parametrize("name", ["CTRL_C_EVENT", "CTRL_BREAK_EVENT", "SIGBREAK"] if WINDOWS else ["SIGINT"])
def test_a_key_stops_a_node_gracefully(tmp_path: Path, name: str) -> None:
    if WINE and name == "CTRL_BREAK_EVENT":
        pytest.skip("Wine's console can't send Ctrl-Break")
    (tmp_path / "program.py").write_text(SIGNALLED)
    # The signal goes to all processes of a console or a session, so the program gets its own.
    alone = {"creationflags": subprocess.CREATE_NO_WINDOW} if WINDOWS else {"start_new_session": True}
    words = [sys.executable, "program.py", name]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=120, **alone)
    assert (done.stdout, done.returncode) == ("terminated\nNone\n", 0), done.stderr
    assert "Traceback" not in done.stderr


APP = """
from barrel_p2p import Entity, method, receive

class Cart(Entity):
    kind = "cart"

    async def init(self, key, state=None):
        pass

    @method
    async def put(self, item: str) -> None:
        await self.save(item)

async def main(node):
    node.entities.register(Cart)
    await Cart.ref("ann").put("tea")
    print("saved", flush=True)
    await receive()
"""


@pytest.mark.slow
def test_the_command(shell: Shell) -> None:
    bob = "bob@127.0.0.1"
    del shell.environ["BARREL_COOKIE"]
    shell.run("cookie", "shop.cookie")
    shell.environ["BARREL_COOKIE_FILE"] = "shop.cookie"
    shell.start(bob, "--observable", "--admin-nodes", "ops@127.0.0.1", "--app", "shop:main", until="saved")
    assert "round trip" in shell.run("doctor", bob)
    assert bob in shell.run("keys", "list")
    assert bob in shell.run("top", bob, "--once", "--interval", "0.1")
    (shell.directory / "carts").touch()
    shell.run("entities", "backup", bob, "cart", "carts", "--as", "ops@127.0.0.1")
    assert b"tea" in (shell.directory / "carts").read_bytes()


@pytest.mark.slow
def test_pipes_of_the_command_keep_all_characters(shell: Shell) -> None:
    bob = "bob@127.0.0.1"
    shell.start(bob)
    program = "print(len('größe 茶'), '\\u8336')".encode()
    command = [*BARREL, "shell", bob]
    output = subprocess.check_output(command, input=program, cwd=shell.directory, env=shell.environ, timeout=60)
    assert output.decode().split() == ["7", "茶"]


async def test_a_client_leaves_no_directory(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    async with client(
        contact_nodes=[alice.name], cookie=COOKIE, discovery_dir=alice.options.discovery_dir
    ) as client_node:
        assert await client_node.ping(alice.name)
    assert not client_node._data_dir.path.exists()


@pytest.mark.usefixtures("carrier")
async def test_a_port_belongs_to_one_node(cluster: Cluster) -> None:
    alice = await cluster.node("alice")
    with pytest.raises(ConfigError, match="is in use"):
        await cluster.node("bob", listen_port=alice.listen_address[1])


async def test_a_local_cluster_kills_and_restarts() -> None:
    async with LocalCluster(2) as cluster:
        alice, bob = cluster.nodes
        await cluster.kill(bob)
        await until(lambda: bob.name not in alice.nodes())
        bob = await cluster.restart(bob)
        assert await alice.ping(bob.name)
        with nullcontext() if sys.platform == "linux" else pytest.raises(NotSupported, match="filters of Linux"):
            cluster.partition(alice, bob)
        cluster.heal()
