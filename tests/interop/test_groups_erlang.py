"""Groups of Erlang, Elixir and Python processes, with the real ``pg``."""

from __future__ import annotations

from pathlib import Path

import pytest

from barrel_p2p import Atom, Node, Pid, receive, self_pid, send, spawn
from barrel_p2p.groups import pg
from harness.erlang.beside_erlang import PY, beside_erlang
from harness.erlang.erlang_net import until_erlang
from harness.erlang.nodes import Epmd, Erlang
from harness.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.newest_erlang]

START = "{ok, Scope} = pg:start(pg), Scope =:= whereis(pg)."
ECHO = "spawn(fun L() -> receive {From, M} -> From ! {echo, M}, L(); stop -> ok end end)"


def on(node: str, pids: list[Pid]) -> int:
    return sum(pid.node == node for pid in pids)


async def test_processes_of_both_kinds_are_in_one_group(node: Node, erlang: Erlang) -> None:
    groups = node.groups
    assert await erlang.ask(START) == "true"
    await erlang.ask(f'P = {ECHO}, ok = pg:join({{"room", 1}}, P), ok = pg:join(<<"workers">>, [P, P]).')
    mine = spawn(receive)  # ends with the first message
    groups.join("workers", mine)
    ref, members = groups.monitor(b"workers")
    assert members == [mine]

    await node.connect(erlang.name)
    joined = await receive(timeout=10)
    assert joined[:3] == (ref, "join", b"workers") and on(erlang.name, joined[3]) == 2
    assert sorted(groups.which(), key=repr) == ["workers", (list(b"room"), 1)]
    [theirs] = groups.members((list(b"room"), 1))
    send(theirs, (self_pid(), Atom("hello")))
    assert await receive(timeout=10) == ("echo", "hello")
    assert groups.local_members("workers") == [mine] and len(groups.members("workers")) == 3
    await until_erlang(erlang, 'length(pg:get_members(<<"workers">>)) =:= 3')

    # whoever joins and leaves later
    groups.join("workers", mine)
    groups.join(Atom("x"), mine)
    await until_erlang(erlang, f"[node(Q) || Q <- pg:get_members(x)] =:= ['{PY}']")
    assert await erlang.ask('length(pg:get_members(<<"workers">>)).') == "4"
    assert groups.leave("workers", mine)
    await until_erlang(erlang, 'length(pg:get_members(<<"workers">>)) =:= 3')
    await erlang.ask('pg:leave(<<"workers">>, P).')
    await until(lambda: len(groups.members("workers")) == 2)
    send(mine, "end")
    await erlang.ask("P ! stop.")
    await until(lambda: groups.which() == [])
    # OTP 29.0 goes on listing a group whose last member was on another node.
    await until_erlang(erlang, "lists:flatmap(fun pg:get_members/1, pg:which_groups()) =:= []")
    assert await erlang.ask("Scope =:= whereis(pg).") == "true", "it has not crashed"


async def test_members_leave_with_their_node_and_come_back_with_it(
    epmd: Epmd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A hidden node has to look for scopes that start later, because they only look for visible nodes."""
    monkeypatch.setattr(pg, "DISCOVER_S", 0.1)

    async with beside_erlang(epmd, tmp_path) as (node, erlang):
        ref, _ = node.groups.monitor("workers", scope="shop")
        node.groups.join("workers", scope="shop")
        assert (await receive(timeout=1))[1:] == ("join", "workers", [self_pid()])
        await node.connect(erlang.name)
        ours, theirs = 'pg:get_members(shop, <<"workers">>)', 'pg:join(shop, <<"workers">>, self()).'
        assert await erlang.ask(f"{{ok, One}} = pg:start(shop), {theirs}") == "ok"
        joined = await receive(timeout=10)
        assert joined[:3] == (ref, "join", "workers") and on(erlang.name, joined[3]) == 1
        await until_erlang(erlang, f"length({ours}) =:= 2")

        node.disconnect(erlang.name)
        assert await receive(timeout=10) == (ref, "leave", "workers", joined[3])
        await until_erlang(erlang, f"length({ours}) =:= 1")
        await node.connect(erlang.name)
        assert await receive(timeout=10) == joined
        await until_erlang(erlang, f"length({ours}) =:= 2")

        await erlang.ask("gen_server:stop(One).")
        assert await receive(timeout=10) == (ref, "leave", "workers", joined[3])
        assert await erlang.ask(f"{{ok, Two}} = pg:start(shop), {theirs}") == "ok"
        assert await receive(timeout=10) == joined
        await until_erlang(erlang, f"length({ours}) =:= 2")
        assert await erlang.ask("Two =:= whereis(shop).") == "true"


@pytest.mark.parametrize("dialer", ["python", "erlang"])
async def test_otp_29_gets_no_legacy_message(node: Node, erlang: Erlang, dialer: str) -> None:
    if await erlang.ask("code:which(data_publisher).") == "non_existing":
        pytest.skip("the new messages of pg need OTP 29: make test-newest")
    await erlang.ask(f"{START[:-1]}, pg:join(early, self()), sys:log(pg, {{true, 1000}}).")
    groups = node.groups
    groups.join([1])
    if dialer == "python":
        await node.connect(erlang.name)
    else:
        await erlang.ask(f"net_kernel:connect_node('{PY}').")
    await until_erlang(erlang, "pg:which_groups() -- [early] =:= [[1]]")
    groups.join(Atom("late"))
    groups.leave([1])
    await until_erlang(erlang, "{length(pg:get_members(late)), pg:get_members([1])} =:= {1, []}")
    await until(lambda: len(groups.members(Atom("early"))) == 1)
    await erlang.ask("pg:join(late, self()), pg:leave(early, self()).")
    await until(lambda: groups.which() == ["late"] and len(groups.members(Atom("late"))) == 2)

    kinds = f"""{{ok, Log}} = sys:log(pg, get),
        Got = [case M of {{'$gen_cast', Cast}} -> Cast; _ -> M end || {{in, M}} <- Log],
        lists:usort([{{element(1, M), size(M)}} || M <- Got, is_pid(element(2, M)), node(element(2, M)) =:= '{PY}'])."""
    assert await erlang.ask(kinds) == "[{discover,3},{local_data,4},{update,3}]"


async def test_members_that_are_left_out_are_logged_once(
    node: Node, erlang: Erlang, caplog: pytest.LogCaptureFixture
) -> None:
    await erlang.ask(f"{START[:-1]}, [pg:join({{N, <<0:16000>>}}, self()) || N <- lists:seq(1, 6000)], ok.")
    await node.connect(erlang.name)
    await until(lambda: node.groups.which())
    await erlang.ask(
        """pg:join({0, <<0:16000>>}, self()), pg:join(<<0:80000>>, self()), pg:join(<<1:80000>>, self()),
        [pg:leave(G, self()) || G <- pg:which_groups()], pg:join(last, self())."""
    )
    await until(lambda: node.groups.which() == ["last"], 60)
    warnings = [record.getMessage() for record in caplog.records if record.name == "barrel_p2p.groups"]
    assert len(warnings) == 2 and all(erlang.name in warning for warning in warnings)
    assert "more than 16 MiB" in warnings[0] and "name of a group" in warnings[1]
