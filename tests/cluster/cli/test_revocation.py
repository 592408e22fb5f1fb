"""Which keys a command trusts, and how an operator takes the trust from a machine."""

import asyncio
import itertools
import shutil
from contextlib import suppress

import pytest

from barrel_p2p import AuthError, BarrelError
from barrel_p2p.distribution.connect.establish_quic import QuicAccepting
from harness.cli.shell import Shell
from harness.net.ports import reserve_port
from harness.waiting import until

OPS = "ops@127.0.0.1"


async def strict_nodes(cluster, *names):
    nodes = [await cluster.node(name, cookie="secret", trust_mode="strict", admin_nodes=[OPS]) for name in names]
    for one, other in itertools.permutations(nodes, 2):
        one.keys.pin(other.name, other.keys.public_key)
    return nodes


async def test_unpin_closes_the_connections_and_names_the_nodes_that_it_missed(cluster, tmp_path):
    *servers, laptop = await strict_nodes(cluster, "a", "b", "laptop")
    shell = Shell(tmp_path)
    operator = bytes.fromhex(shell.run("keys", "export", OPS, "--own").split()[-1])
    for server in servers:
        server.keys.pin(OPS, operator)
        await laptop.connect(server.name)
    on = ["--on", servers[0].name, "--on", "gone@127.0.0.1", "--on", servers[1].name]
    options = ["--as", OPS, "--discovery-dir", str(laptop.options.discovery_dir)]
    options += ["--peers", f"gone@127.0.0.1=127.0.0.1:{reserve_port()}", "--setup-timeout-ms", "2000"]
    told = await asyncio.to_thread(shell.run, "keys", "unpin", laptop.name, *on, *options, status=1)
    assert f"{laptop.name} may still reach gone@127.0.0.1" in told.splitlines()[-1]
    await until(lambda: not laptop.nodes())
    for server in servers:
        with pytest.raises(AuthError, match="no key pinned"):
            await laptop.connect(server.name)


@pytest.mark.slow
async def test_unpin_with_trust_on_first_use_keeps_the_connection_and_admits_the_next_key(cluster, tmp_path):
    server = await cluster.node("server", cookie="secret", admin_nodes=[OPS])
    old = await cluster.node("worker", cookie="secret")
    await old.join(server.name)
    options = ["--on", server.name, "--as", OPS, "--discovery-dir", str(server.options.discovery_dir)]
    await asyncio.to_thread(Shell(tmp_path).run, "keys", "unpin", old.name, *options)
    assert await old.ping(server.name)
    await old.stop()
    new = await cluster.node("worker", cookie="secret", data_dir=tmp_path / "new disk")
    assert await new.ping(server.name)


async def test_a_handshake_does_not_outlive_the_pin_that_admitted_it(cluster, monkeypatch, caplog):
    server, laptop = await strict_nodes(cluster, "server", "laptop")
    authenticated = QuicAccepting._authenticated

    def unpin_meanwhile(accepting, event):
        authenticated(accepting, event)
        server.keys.unpin(laptop.name)

    monkeypatch.setattr(QuicAccepting, "_authenticated", unpin_meanwhile)
    with suppress(BarrelError):  # The server's last message may have left before it refuses.
        await laptop.connect(server.name)
    await until(lambda: not laptop.nodes())
    assert server.nodes() == []
    assert "was removed during its handshake" in caplog.text


@pytest.mark.slow
def test_a_command_trusts_a_new_key_only_in_the_directory_of_the_running_node(tmp_path):
    bob = "bob@127.0.0.1"
    with Shell(tmp_path) as shell:
        shell.start(bob)
        shell.run("ping", bob)
        shell.stop()
        shutil.rmtree(tmp_path / "data")
        shell.start(bob)
        shell.run("ping", bob)
        shell.stop()

        shutil.copytree(tmp_path / "data" / bob, tmp_path / "elsewhere")
        shell.start(bob, "--data-dir", "elsewhere")
        assert "is pinned for it" in shell.run("ping", bob, status=3)
        shell.run("ping", bob, BARREL_DATA_DIR="elsewhere")
