"""A Python node beside a real Elixir node: GenServers, a Registry, supervisors, errors and output, both ways."""

from __future__ import annotations

import dataclasses
import datetime as dt
import re
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest

from barrel_p2p import (
    NOREPLY,
    Atom,
    CallError,
    CallTimeout,
    GenServer,
    NoProc,
    RemoteError,
    call,
    cast,
    monitor,
    receive,
    self_pid,
    send,
    sendable,
    spawn,
    stop,
    via,
)
from barrel_p2p.cluster.phash2 import phash2
from harness.erlang.beside_erlang import PY, python_node
from harness.erlang.elixir import Elixir
from harness.erlang.erlang_net import until_erlang
from harness.erlang.nodes import Epmd
from harness.internals import runtime_of
from harness.paths import ROOT
from harness.process.processes import nothing_more

pytestmark = [pytest.mark.slow, pytest.mark.newest_erlang]


@sendable("Shop.Order")
@dataclasses.dataclass
class Order:
    item: str
    due: dt.date | None


TILL = Atom("Elixir.Shop.Till")


@pytest.fixture(scope="module")
def elixir(epmd: Epmd) -> Iterator[Elixir]:
    with Elixir(epmd, "ex") as node:
        node.compile("shop.ex")
        yield node


async def test_a_gen_server_of_elixir(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    async with python_node(epmd, tmp_path, none_atom="nil"):
        await elixir.run("{:ok, _} = Shop.Till.start(Shop.Till, 10)")
        till = (TILL, Atom(elixir.name))
        assert await call(till, (Atom("add"), 5)) == 15
        assert await call(till, Atom("state")) == {Atom("total"): 15, Atom("last"): 5}
        cast(till, (Atom("tell"), self_pid()))
        assert await receive(timeout=5) == ("told", 15)
        assert await call(till, (Atom("later"), 20)) == ("late", 15)
        with pytest.raises(CallTimeout):
            await call(till, (Atom("later"), 100), timeout=0.02)
        await nothing_more(0.25)
        with pytest.raises(CallError) as crash:
            await call(till, Atom("crash"))
        exception, stack = crash.value.reason
        assert exception[Atom("__struct__")] == "Elixir.ArgumentError" and exception[Atom("message")] == b"no change"
        assert stack[0][0] == TILL
        with pytest.raises(NoProc):
            await call(till, Atom("state"))
        assert await elixir.run("{:ok, _} = Shop.Till.start(Shop.Till, 0); :ok") == "ok"
        assert (await call(till, Atom("state")))[Atom("last")] is None, "nil, with none_atom='nil'"
        await stop(till)


async def test_values_of_python_are_values_of_elixir(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    """Each value is compared in Elixir with the one that Elixir makes, and comes back equal and with its type."""
    berlin = ZoneInfo("Europe/Berlin")
    decimal = "%{__struct__: Decimal, sign: -1, coef: 120, exp: -2}"
    pairs: list[tuple[Any, str]] = [
        (dt.datetime(2026, 1, 2, 3, 4, 5, 678, tzinfo=dt.UTC), "~U[2026-01-02 03:04:05.000678Z]"),
        (dt.datetime(2026, 1, 2, 3, 4, 5, tzinfo=dt.UTC), "~U[2026-01-02 03:04:05Z]"),
        (dt.datetime(2026, 1, 2, 3, 4, 5), "~N[2026-01-02 03:04:05]"),
        (dt.date(2026, 1, 2), "~D[2026-01-02]"),
        (dt.time(3, 4, 5, 678), "~T[03:04:05.000678]"),
        (Decimal("-1.20"), decimal),
        (Order("tea", dt.date(2026, 1, 2)), '%{__struct__: Shop.Order, item: "tea", due: ~D[2026-01-02]}'),
    ]

    async with python_node(epmd, tmp_path, none_atom="nil") as node:
        for value, code in pairs:
            await elixir.run(f"send({{:test, :'{PY}'}}, {{:value, {code}, self()}}); :ok")
            _, arrived, _ = await receive(timeout=5)
            assert type(arrived) is type(value) and arrived == value, code
            judge = f"spawn(fn -> receive do x -> send({{:test, :'{PY}'}}, x === {code}) end end)"
            await elixir.run(f"Process.register({judge}, :judge)")
            send((Atom("judge"), Atom(elixir.name)), value)
            assert await receive(timeout=5) is True, code
            assert phash2(value) == await node.rpc(elixir.name, "erlang", "phash2", [value]), "nodes place keys by it"
        summer = dt.datetime(2026, 7, 2, 12, tzinfo=berlin)
        text = await node.rpc(elixir.name, "Elixir.DateTime", "to_iso8601", [summer])
        assert text == b"2026-07-02T12:00:00+02:00"
        shifted = await node.rpc(elixir.name, "Elixir.DateTime", "add", [dt.datetime(2026, 1, 1, tzinfo=dt.UTC), 86400])
        assert shifted == dt.datetime(2026, 1, 2, tzinfo=dt.UTC)


async def test_a_set_is_a_map_set(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    async with python_node(epmd, tmp_path, none_atom="nil") as node:
        node.export(lambda: {1, b"a", frozenset()}, module="py", name="items")
        ours, theirs = f":erpc.call(:'{PY}', :py, :items, [])", 'MapSet.new([1, "a", MapSet.new()])'
        assert await node.rpc(elixir.name, "Elixir.MapSet", "member?", [frozenset({1, 2}), 2]) is True
        assert await node.rpc(elixir.name, "Elixir.MapSet", "equal?", [{1}, frozenset({1})]) is True
        assert await node.rpc(elixir.name, "Elixir.MapSet", "union", [{1}, {frozenset({2})}]) == {1, frozenset({2})}
        is_current = await elixir.run('Version.match?(System.version(), ">= 1.15.0")')
        assert await elixir.run(f"{ours} === {theirs}") == is_current


async def test_structs_come_back_as_they_were(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    changed = f"""
        times = [~T[01:02:03.120], ~T[01:02:03.120000], ~T[01:02:03.000000], ~N[2026-01-02 03:04:05.6]]
        sets = [MapSet.new(times), MapSet.new([MapSet.new([1])]), %{{MapSet.new() => 1}}, MapSet.new([[1]])]
        durations = if Code.ensure_loaded?(Duration), do: [struct(Duration, hour: 2, week: 1)], else: []
        others = [DateTime.from_unix!(1_800_000_000_120, :millisecond), Map.new(times, &{{&1, 1}}), 1..9//2]
        Enum.reject(times ++ sets ++ durations ++ others, &(:erpc.call(:'{PY}', :py, :same, [&1]) === &1))
    """
    async with python_node(epmd, tmp_path, none_atom="nil") as node:
        node.export(lambda value: value, module="py", name="same")
        assert await elixir.run(changed) == "[]"


async def test_names_in_a_registry_of_elixir(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    async with python_node(epmd, tmp_path):
        start = """
            test = self()
            spawn(fn -> Shop.start_names(); send(test, :names_up); Process.sleep(:infinity) end)
            receive do :names_up -> :ok end
            {:ok, _} = Shop.Till.start(Shop.via("till-1"), 1)
            {:ok, _} = Shop.Till.start(Shop.via({:till, 2}), 2)
            :ok
        """
        assert await elixir.run(start) == "ok"
        names = (Atom("Elixir.Registry"), Atom(elixir.name))
        assert await call(via(names, (Atom("Elixir.Shop.Names"), b"till-1")), (Atom("add"), 1)) == 2
        assert await call(via(names, (Atom("Elixir.Shop.Names"), (Atom("till"), 2))), (Atom("add"), 1)) == 3
        with pytest.raises(NoProc):
            await call(via(names, (Atom("Elixir.Shop.Names"), b"till-3")), (Atom("add"), 1))
        await stop(via(names, (Atom("Elixir.Shop.Names"), b"till-1")))
        with pytest.raises(NoProc):
            await call(via(names, (Atom("Elixir.Shop.Names"), b"till-1")), (Atom("add"), 1))


class Counter(GenServer):
    async def init(self, n: int = 0) -> None:
        self.n = n

    async def handle_call(self, request: Any, from_: Any) -> Any:
        match request:
            case ("add", int(n)):
                self.n += n
                return (Atom("ok"), self.n)
            case "never":
                return NOREPLY
        raise KeyError("what?")

    async def handle_cast(self, request: Any) -> None:
        self.n = request


async def test_elixir_calls_a_python_server(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    async with python_node(epmd, tmp_path, admin_nodes=("*@127.0.0.1",)):
        pid = await Counter.start(1, name="counter")
        server = f'{{:counter, :"{PY}"}}'
        assert await elixir.run(f'Node.ping(:"{PY}")') == "pong"
        assert await elixir.run(f"GenServer.call({server}, {{:add, 2}})") == "{ok,3}"
        assert await elixir.run(f"GenServer.cast({server}, 40); GenServer.call({server}, {{:add, 2}})") == "{ok,42}"
        late = f"try do GenServer.call({server}, :never, 30) catch :exit, {{why, _}} -> why end"
        assert await elixir.run(late) == "timeout"
        state = await elixir.run(f":sys.get_state({server})")
        assert state in ("#{n => 42}", "{ok,#{n => 42}}"), "OTP 25 shows what later ones take off"
        crash = f"try do GenServer.call({server}, :nonsense) catch :exit, {{{{why, _}}, _}} -> why end"
        assert await elixir.run(crash) == '{exception,<<"KeyError">>,<<"\'what?\'">>}'
        ref = monitor(pid)
        assert (await receive(timeout=5))[:2] == ("DOWN", ref)
        await Counter.start(1, name="counter")
        assert await elixir.run(f"GenServer.stop({server})") == "ok"
        assert await elixir.run(f"try do GenServer.call({server}, 1) catch :exit, {{why, _}} -> why end") == "noproc"


async def test_remote_calls_and_their_errors(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    async with python_node(epmd, tmp_path) as node:

        def add(a: int, b: int) -> int:
            return a + b

        def fail() -> None:
            raise ValueError("no stock")

        node.export(add, module="shop")
        node.export(fail, module="Elixir.Shop.Python")
        assert await elixir.run(f':erpc.call(:"{PY}", :shop, :add, [1, 2])') == "3"
        rescued = f"""
            try do :erpc.call(:"{PY}", Shop.Python, :fail, []) rescue e in ErlangError -> elem(e.original, 1) end
        """
        assert await elixir.run(rescued) == '{exception,<<"ValueError">>,<<"no stock">>}'
        assert await elixir.run(f'elem(:rpc.call(:"{PY}", :shop, :steal, []), 0)') == "badrpc"
        text = "Grüße"
        assert await node.rpc(elixir.name, "Elixir.String", "upcase", [text]) == "GRÜSSE".encode()
        with pytest.raises(RemoteError) as failed:
            await node.rpc(elixir.name, "Elixir.String", "to_integer", [b"x"])
        assert (failed.value.kind, failed.value.reason) == ("error", "badarg")
        with pytest.raises(RemoteError) as raised:
            await node.rpc(elixir.name, "Elixir.Enum", "fetch!", [[], 0])
        assert raised.value.reason[Atom("__struct__")] == "Elixir.Enum.OutOfBoundsError"


async def test_what_elixir_prints_for_python_appears_here(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    printed: list[str] = []

    async with python_node(epmd, tmp_path, on_output=printed.append) as node:
        assert await node.rpc(elixir.name, "Elixir.Shop", "shout", ["grüße"]) == "shouted"
        assert "".join(printed) == "GRÜSSE\n%{done: true}\n"
        printed.clear()
        user = f':erpc.call(:"{PY}", :shop, :user, [])'
        node.export(lambda: runtime_of(node).user, module="shop", name="user")
        assert await elixir.run(f'IO.write({user}, ["a", ?b, "€"]); IO.gets({user}, "> ")') == "eof"
        assert "".join(printed) == "ab€"


async def test_an_elixir_supervisor_with_a_python_child(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    async with python_node(epmd, tmp_path) as node:

        async def work() -> None:
            send("test", (Atom("works"), self_pid()))
            if await receive() == "crash":
                raise RuntimeError("as told")

        node.export(work, module="workers")
        keep = f'spawn(fn -> {{:ok, _}} = Shop.supervise(:"{PY}"); Process.sleep(:infinity) end)'
        await elixir.run(keep)
        _, first = await receive(timeout=10)
        send(first, Atom("crash"))
        _, second = await receive(timeout=10)
        assert first != second
        # count_children would crash an OTP supervisor whose child lives on another node
        children = "[{:worker, pid, _, _}] = Supervisor.which_children(Shop.Supervisor); node(pid)"
        assert await elixir.run(children) == f"'{PY}'"
        ref = monitor(second)
        await elixir.run("Supervisor.stop(Shop.Supervisor)")
        assert (await receive(timeout=10)) == ("DOWN", ref, "process", second, "shutdown")


async def test_processes_of_elixir_and_python_are_in_one_group(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    async with python_node(epmd, tmp_path) as node:
        assert await elixir.run("{:ok, _} = :pg.start(:pg); :pg.join({:room, 1}, home)") == "ok"
        ref, members = node.groups.monitor((Atom("room"), 1))
        assert members == []
        await node.connect(elixir.name)
        _, _, _, [theirs] = await receive(match=lambda message: message[:2] == (ref, "join"), timeout=10)
        assert theirs.node == elixir.name
        assert node.groups.demonitor(ref)
        node.groups.join((Atom("room"), 1))
        await until_erlang(elixir, "length(pg:get_members({room, 1})) =:= 2")
        await elixir.run("for pid <- :pg.get_members({:room, 1}), do: send(pid, :tea)")
        assert await receive(timeout=10) == "tea"


async def test_a_phoenix_pubsub(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    """With ``Shop.Topics`` in the place of the package, and a pool of two."""

    async with python_node(epmd, tmp_path) as node:
        await elixir.run("{:ok, _} = :pg.start(Phoenix.PubSub)")
        groups = ("Elixir.Shop.PubSub.Adapter", "Elixir.Shop.PubSub.Adapter_2")
        for group in groups:
            await elixir.run(f'{{:ok, _}} = Shop.Topics.start(:"{group}", home)')
        shop = node.pubsub.phoenix("Shop.PubSub")
        shop.subscribe("orders")
        await node.connect(elixir.name)
        for group in groups:
            await until_erlang(elixir, f"length(pg:get_members('Elixir.Phoenix.PubSub', '{group}')) =:= 2")
            assert await elixir.run(f'Shop.Topics.broadcast(:"{group}", "other", 0)') == "1"
            assert await elixir.run(f'Shop.Topics.broadcast(:"{group}", "orders", {{:paid, 17}})') == "1"
            assert await receive(timeout=10) == ("paid", 17)

        next_one = "receive do {:forward_to_local, _, _, _} = message -> message after 10_000 -> :none end"
        shop.broadcast(b"orders", {"tea": 2})
        assert await receive(timeout=1) == {"tea": 2}
        told_there = '{forward_to_local,<<"orders">>,#{<<"tea">> => 2},\'Elixir.Phoenix.PubSub\'}'
        assert await elixir.run(next_one) == told_there
        shop.push("room:1", "new_msg", {"body": "tea"})
        push = f"{{:forward_to_local, _, message, Phoenix.Channel.Server}} = {next_one}; "
        push += "for {_, value} <- Enum.sort(Map.to_list(message)), do: value"
        assert await elixir.run(push) == (
            '[\'Elixir.Phoenix.Socket.Broadcast\',<<"new_msg">>,#{<<"body">> => <<"tea">>},<<"room:1">>]'
        )
        shop.unsubscribe("orders")
        await elixir.run('Shop.Topics.broadcast(Shop.PubSub.Adapter, "orders", 1)')
        await nothing_more(0.1)


async def test_the_page_about_elixir(epmd: Epmd, tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/erlang-cluster.md").read_text()
    section = page.partition("## Elixir")[2].partition("\n## ")[0]
    modules, python = (re.findall(rf"```{kind}\n(.*?)```", section, re.DOTALL) for kind in ("elixir", "python"))
    starts = re.findall(r"`(Shop\.Till\.start\(.*?\)|Registry\.start_link\(.*?\))`", section.replace("\n", " "))
    calls = re.findall(r"`(GenServer\.call\(.*?\}\))`|`(:erpc\.call\(.*?\))`", section.replace("\n", " "))
    assert len(modules) == len(python) == 1 and len(starts) == 3 and len(calls) == 2

    with Elixir(epmd, "shop") as elixir:
        async with python_node(epmd, tmp_path) as node:
            await elixir.run(modules[0])
            for start in sorted(starts):  # the Registry first
                keep = f"{{:ok, _}} = {start}; send(test, :up); Process.sleep(:infinity)"
                await elixir.run(f"test = self(); spawn(fn -> {keep} end)")
                assert await elixir.run("receive do :up -> :up end") == "up"
            scope: dict[str, Any] = {}
            exec(python[0], scope)
            await scope["use_the_shop"](node)
            await Counter.start(0, name="counter")
            node.export(lambda name: 3.5, module="shop", name="price")
            assert [await elixir.run("".join(call)) for call in calls] == ["{ok,2}", "3.5"]


async def test_the_tutorial_about_phoenix(epmd: Epmd, tmp_path: Path) -> None:
    program = (ROOT / "examples/phoenix/clerk.py").read_text()
    [quoted] = re.findall(r"```python\n# clerk.py\n(.*?)```", (ROOT / "docs/how-to/phoenix.md").read_text(), re.DOTALL)
    assert program.endswith(quoted)
    clerk: dict[str, Any] = {"__name__": "clerk"}
    exec(program, clerk)

    with Elixir(epmd, "shop") as elixir:
        elixir.compile("shop.ex")
        async with python_node(epmd, tmp_path) as node:
            await elixir.run(
                "{:ok, _} = :pg.start(Phoenix.PubSub); {:ok, _} = Shop.Topics.start(Shop.PubSub.Adapter, home)"
            )
            spawn(clerk["main"], node)
            await until_erlang(
                elixir, "length(pg:get_members('Elixir.Phoenix.PubSub', 'Elixir.Shop.PubSub.Adapter')) =:= 2"
            )
            said = '%{event: "said", payload: %{text: "a cup of Tea"}}'
            await elixir.run(f'Shop.Topics.broadcast(Shop.PubSub.Adapter, "room:lobby", {said})')
            answer = "receive do {:forward_to_local, _, message, Phoenix.Channel.Server} -> message.payload end"
            assert await elixir.run(answer) == '#{<<"text">> => <<"tea is 4.50 today">>}'


async def test_the_questions_of_the_how_to_are_answered(epmd: Epmd, elixir: Elixir, tmp_path: Path) -> None:
    page = (ROOT / "docs/how-to/erlang-cluster.md").read_text()
    code: dict[str, Any] = {}
    exec(re.search(r"```python\n(import time\n.*?)```", page, re.DOTALL)[1], code)  # type: ignore[index]

    async with python_node(epmd, tmp_path) as node:
        code["answer_erlang"](node)
        ask = f"""
            py = :"{PY}"
            true = is_integer(:rpc.call(py, :os, :system_time, []))
            pid = :rpc.call(py, :erlang, :whereis, [:test])
            alive = [:rpc.call(py, :erlang, :is_process_alive, [pid]), :rpc.call(py, Process, :alive?, [pid])]
            {{alive, :rpc.call(py, :erlang, :whereis, [:nobody]), :rpc.call(py, :erlang, :node, [])}}
        """
        assert await elixir.run(ask) == f"{{[true,true],undefined,'{PY}'}}"
