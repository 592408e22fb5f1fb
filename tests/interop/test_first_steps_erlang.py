"""What an Erlang developer meets first: familiar functions, names with IPv6, and a killed node."""

import asyncio
import signal

import pytest

from barrel_p2p import Atom
from barrel_p2p.membership.erlang import disconnects
from harness.distribution.tcp_peer import tcp_node
from harness.erlang.nodes import Epmd, Erlang
from harness.internals import kernel_of, service_of
from harness.waiting import until

pytestmark = [pytest.mark.newest_erlang, pytest.mark.slow]


async def test_familiar_functions_answer_unless_the_program_exports_its_own(node, erlang):
    await erlang.ask(f"Ask = fun(M, F, Args) -> rpc:call('{node.name}', M, F, Args) end, ok.")
    await erlang.ask(f"Ended = spawn('{node.name}', erlang, node, []), monitor(process, Ended), receive _ -> ok end.")
    for match in (
        f"'{node.name}' = Ask(erlang, node, [])",
        f"['{erlang.name}'] = Ask(erlang, nodes, [])",
        "undefined = Ask(erlang, whereis, [nobody])",
        "true = Ask(erlang, is_process_alive, [Ask(erlang, whereis, [test])])",
        "false = Ask('Elixir.Process', 'alive?', [Ended])",
        "{badrpc, {'EXIT', {badarg, _}}} = Ask(erlang, is_process_alive, [self()])",
        "{badrpc, {'EXIT', {badarg, _}}} = Ask(erlang, whereis, [1])",
        "[] = Ask(barrel_p2p, active_view, [])",
    ):
        assert await erlang.ask(f"{match}, ok.") == "ok"
    node.export(lambda: 42, module="erlang", name="node")
    assert await erlang.ask("Ask(erlang, node, []).") == "42"


async def test_nodes_with_ipv6_addresses_in_their_names_dial_each_other(tmp_path):
    with Epmd("::1") as epmd, Erlang(epmd, "app", "-proto_dist", "inet6_tcp") as erlang:
        async with tcp_node(epmd, tmp_path, "one@::1") as one, tcp_node(epmd, tmp_path, "two@::1"):
            assert await one.rpc(erlang.name, "erlang", "node") == "app@::1"
            assert await erlang.ask("rpc:call('two@::1', erlang, node, []).") == "'two@::1'"


@pytest.mark.parametrize(
    ("close_kind", "is_silent", "dropped"),
    [("unreachable", True, ["python", "erlang"]), ("unreachable", False, []), ("timeout", True, ["python"])],
)
@pytest.mark.parametrize("language", ["python", "erlang"])
async def test_erlang_drops_only_a_silent_node_that_was_killed_or_can_dial_again(
    net, monkeypatch, language, close_kind, is_silent, dropped
):
    """TCP tells Erlang of a kill. So the member is frozen instead, and the test reports the end of its channel."""
    monkeypatch.setattr(disconnects, "PROBE_MS", 50 if is_silent else 9000)
    monkeypatch.setattr(disconnects, "TIMEOUT_S", 0.1)
    erlang = await net.erlang("erl", "-connect_all", "false")
    member = await (net.member("member") if language == "python" else net.erlang("member", "-connect_all", "false"))
    node = await net.python(published=False)
    assert await node.rpc(erlang.name, "net_adm", "ping", [Atom(member.name)]) == "pong"
    await node.connect(member.name)
    channel = kernel_of(node).channels[member.name]
    node.disconnect(member.name)
    if is_silent:
        member.signal(signal.SIGSTOP)
    channel.close_kind = close_kind
    service = service_of(node, disconnects.ErlangDisconnects)
    service._erlang_has_ticks = False  # as over QUIC
    service.peer_down(channel, "connection_closed", lost=True)
    await asyncio.gather(*service._tasks)
    assert (member.name in await node.rpc(erlang.name, "erlang", "nodes")) == (language not in dropped)


async def test_a_hidden_erlang_node_keeps_its_channel_to_a_slow_member(net, monkeypatch):
    """The member's ``erlang:nodes/0`` doesn't list the hidden node, as if a new run lacked that channel."""
    monkeypatch.setattr(disconnects, "PROBE_MS", 0)  # Each answer comes too late.
    hidden = await net.erlang("hidden", "-hidden")
    member = await net.erlang("member", "-connect_all", "false")
    node = await net.python(published=False)
    assert await node.rpc(hidden.name, "net_adm", "ping", [Atom(member.name)]) == "pong"
    await node.connect(member.name)
    channel = kernel_of(node).channels[member.name]
    node.disconnect(member.name)
    channel.close_kind = "reset"
    service = service_of(node, disconnects.ErlangDisconnects)
    service._erlang_has_ticks = False  # as over QUIC
    service.peer_down(channel, "connection_closed", lost=True)
    assert member.name in service._suspects
    await until(lambda: not service._checks)
    assert member.name in await node.rpc(hidden.name, "erlang", "nodes", [Atom("connected")])
