"""The carrier ``inet_tls`` beside real Erlang nodes: both directions, and certificates that must be refused."""

from __future__ import annotations

import asyncio
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from barrel_p2p import Atom, Entity, HandshakeError, Node, method, receive, self_pid
from harness.cli.shell import Shell
from harness.erlang.beside_erlang import PY, python_node
from harness.erlang.erlang_net import until_erlang
from harness.erlang.nodes import COOKIE, Epmd, Erlang
from harness.net.authority import Authority
from harness.paths import ROOT
from harness.waiting import until

pytestmark = pytest.mark.newest_erlang

PAGE = (ROOT / "docs" / "how-to" / "erlang-cluster.md").read_text()
FROM_FILE = ("-proto_dist", "inet_tls", "-ssl_dist_optfile")


@pytest.fixture(scope="module")
def ca(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    return Authority(tmp_path_factory.mktemp("tls"), "ours")


@pytest.fixture(scope="module")
def secure(epmd: Epmd, ca: Authority) -> Iterator[Erlang]:
    """An Erlang node with OTP's default, TLS 1.2. Its options can be changed by ``configure``."""
    empty = ca.file.with_name("empty.conf")
    empty.write_text("[{server, []}, {client, []}].")
    with Erlang(epmd, "secure", *FROM_FILE, str(empty)) as erlang:
        yield erlang


async def configure(erlang: Erlang, files: dict[str, Any], version: str = "1.2", *, shows: bool = True) -> None:
    """OTP reads the table of the option file for each connection. Only its owner may write to it."""
    own = f'{{certfile, "{files["tls_cert_file"]}"}}, {{keyfile, "{files["tls_key_file"]}"}}, '
    common = f"""{{cacertfile, "{files["tls_ca_file"]}"}}, {{verify, verify_peer}}, {{versions, ['tlsv{version}']}}"""
    server, client = f"[{own}{common}, {{fail_if_no_peer_cert, true}}]", f"[{own if shows else ''}{common}]"
    insert = f"ets:insert(ssl_dist_opts, [{{server, {server}}}, {{client, {client}}}])"
    await erlang.ask(f"sys:replace_state(ets:info(ssl_dist_opts, owner), fun(S) -> {insert}, S end), ok.")
    await until_erlang(erlang, "nodes(connected) =:= []")


async def refusals(node: Node, erlang: Erlang, caplog: pytest.LogCaptureFixture) -> tuple[str, str]:
    """What the Python node says when it dials, and when it is dialled."""
    with pytest.raises(HandshakeError) as dialled:
        await node.connect(erlang.name)
    assert dialled.value.reason == "tls"
    assert await erlang.ask(f"net_adm:ping('{PY}').") == "pang"
    await until(lambda: "refused a connection" in caplog.text)
    return str(dialled.value), next(line for line in caplog.messages if "refused a connection" in line)


@pytest.mark.slow
@pytest.mark.parametrize("dialer", ["python", "erlang"])
@pytest.mark.parametrize("version", ["1.2", "1.3"])
async def test_messages_of_all_sizes_pass(
    epmd: Epmd, tmp_path: Path, ca: Authority, secure: Erlang, version: str, dialer: str
) -> None:
    await configure(
        secure, ca.issue(key=rsa.generate_private_key(65537, 2048) if dialer == "python" else None), version
    )
    async with python_node(epmd, tmp_path, **ca.issue()) as node:
        if dialer == "erlang":
            assert await secure.ask(f"net_adm:ping('{PY}').") == "pong"
        for size in (0, 16_384, 5_000_000):
            data = os.urandom(size)
            assert await node.rpc(secure.name, "erlang", "hd", [[data]], timeout=60) == data


@pytest.mark.slow
@pytest.mark.parametrize("version", ["1.2", "1.3"])
@pytest.mark.parametrize(
    ("fault", "said"),
    [
        ("its CA", "no CA in our tls_ca_file"),
        ("expired", "certificate that has expired"),
        ("our CA", "alert UnknownCA"),
    ],
)
async def test_a_bad_certificate_is_refused_in_both_directions(
    epmd: Epmd,
    tmp_path: Path,
    ca: Authority,
    secure: Erlang,
    caplog: pytest.LogCaptureFixture,
    version: str,
    fault: str,
    said: str,
) -> None:
    foreign = Authority(tmp_path, "other").issue() | {"tls_ca_file": ca.file}
    theirs = {"its CA": foreign, "expired": ca.issue(days=(-2, -1)), "our CA": ca.issue()}[fault]
    await configure(secure, theirs, version)
    async with python_node(epmd, tmp_path, **(foreign if fault == "our CA" else ca.issue())) as node:
        dialling, dialled = await refusals(node, secure, caplog)
        assert said in dialling and said in dialled


@pytest.mark.slow
@pytest.mark.parametrize("version", ["1.2", "1.3"])
async def test_a_dialer_without_a_certificate_is_refused(
    epmd: Epmd, tmp_path: Path, ca: Authority, secure: Erlang, caplog: pytest.LogCaptureFixture, version: str
) -> None:
    await configure(secure, ca.issue(), version, shows=False)
    async with python_node(epmd, tmp_path, **ca.issue()):
        assert await secure.ask(f"net_adm:ping('{PY}').") == "pang"
        await until(lambda: "showed no certificate" in caplog.text)


@pytest.mark.slow
async def test_a_plain_python_node_names_tls(
    epmd: Epmd, tmp_path: Path, ca: Authority, secure: Erlang, caplog: pytest.LogCaptureFixture
) -> None:
    await configure(secure, ca.issue())
    async with python_node(epmd, tmp_path) as node:
        assert all("speaks TLS (inet_tls)" in text for text in await refusals(node, secure, caplog))


@pytest.mark.slow
async def test_a_plain_erlang_node_is_named(
    epmd: Epmd, tmp_path: Path, ca: Authority, caplog: pytest.LogCaptureFixture
) -> None:
    with Erlang(epmd, "plain", "-kernel", "net_setuptime", "2") as plain:  # it waits so long for more of our hello
        async with python_node(epmd, tmp_path, **ca.issue()) as node:
            assert all("Most likely it uses inet_tcp" in text for text in await refusals(node, plain, caplog))


@pytest.mark.slow
async def test_the_doctor_connects(epmd: Epmd, tmp_path: Path, ca: Authority, secure: Erlang) -> None:
    await configure(secure, ca.issue())
    with Shell(tmp_path) as shell:
        shell.environ |= {f"BARREL_{name.upper()}": str(value) for name, value in ca.issue().items()}
        shell.environ |= {"ERL_EPMD_PORT": str(epmd.port), "BARREL_COOKIE": COOKIE}
        text = await asyncio.to_thread(shell.run, "doctor", secure.name)
    assert "carrier inet_tls" in text and "no encryption" not in text


@pytest.mark.slow
async def test_the_documented_setup_makes_a_full_member(epmd: Epmd, tmp_path: Path) -> None:
    section = PAGE.partition("## Encrypt with TLS")[2]
    commands, conf = (re.findall(rf"```{kind}\n(.*?)```", section, re.DOTALL)[0] for kind in ("sh", "erlang"))
    await asyncio.to_thread(subprocess.run, ["sh", "-ec", commands], cwd=tmp_path, check=True, capture_output=True)
    (tmp_path / "tls.conf").write_text(conf)
    [flags] = re.findall(r"`(-proto_dist .*?)`", section)
    files = {option: tmp_path / name for option, name in re.findall(r'(tls_\w+_file)="(.*?)"', section)}
    with Erlang(epmd, "erl", *flags.split(), cwd=tmp_path) as erlang:
        async with python_node(epmd, tmp_path, proto_dist="inet_tls", published=True, **files) as node:
            assert await erlang.ask(f"net_adm:ping('{PY}').") == "pong"
            await node.global_.sync()
            await node.global_.register_name(Atom("python"), self_pid())
            await erlang.ask("global:send(python, hello).")
            assert await receive(timeout=30) == "hello"
            node.pubsub.export("prices", subscribe=True)
            await erlang.ask(f"""erpc:call('{PY}', barrel_p2p_pubsub, subscribe, [<<"prices">>, self()]).""")
            await node.pubsub.publish("prices", 3)
            assert await erlang.ask("receive Price -> Price end.") == "3"
        await until_erlang(erlang, "nodes(connected) =:= []")
        async with python_node(epmd, tmp_path, proto_dist="inet_tls", **files) as node:
            await node.connect(erlang.name)


@pytest.mark.slow
async def test_erlang_calls_an_entity_and_uses_a_topic(
    epmd: Epmd, tmp_path: Path, ca: Authority, secure: Erlang
) -> None:
    class Till(Entity):
        kind = "till"

        @method
        async def double(self, price: int) -> int:
            return 2 * price

    await configure(secure, ca.issue())
    async with python_node(epmd, tmp_path, **ca.issue()) as node:
        node.entities.register(Till)
        node.entities.export(Till)
        node.pubsub.export("prices", subscribe=True, publish=True)
        call = f"""erpc:call('{PY}', barrel_p2p_entity, call, [till, <<"one">>, {{double, 21}}, 60000])."""
        assert await secure.ask(call) == "42"
        await secure.ask(f"""{{ok, _}} = erpc:call('{PY}', barrel_p2p_pubsub, subscribe, [<<"prices">>, self()]).""")
        await secure.ask(f"""ok = erpc:call('{PY}', barrel_p2p_pubsub, publish, [<<"prices">>, {{tea, 3}}]).""")
        assert await secure.ask("receive {tea, Price} -> Price end.") == "3"
