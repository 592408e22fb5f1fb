"""The same steps on ``DynamicSupervisor`` and on Elixir's have the same outcomes. Elixir's functions inspect both."""

from functools import partial
from itertools import product

import pytest

from barrel_p2p import IGNORE, Atom, DynamicSupervisor, GenServer, Pid, StartError, Stop, cast, monitor, receive, unlink
from harness.erlang.beside_erlang import python_node
from harness.erlang.elixir import Elixir

pytestmark = [pytest.mark.slow, pytest.mark.newest_erlang]

OK = Atom("ok")
PERMANENT = Atom("permanent")
RESTARTS = [PERMANENT, Atom("transient"), Atom("temporary")]
REASONS = [Atom("normal"), (Atom("shutdown"), 1), Atom("boom")]
INTENSITY = 4  # as many restarts as these combinations cause


class Session(GenServer):
    async def init(self, how):
        if how == "ignore":
            return IGNORE
        if how != "ok":
            raise Stop(how)

    async def handle_cast(self, reason):
        return Stop(reason)


async def start_in_python(supervisor, how, restart):
    try:
        pid = await DynamicSupervisor.start_child(supervisor, Session, how, restart=restart)
    except StartError as error:
        return "error", error.reason
    return ("ok", pid) if isinstance(pid, Pid) else "ignore"


async def reason_of(ref):
    *_, reason = await receive(match=lambda message: message[1] == ref, timeout=30)
    return reason


async def outcomes(rpc, supervisor, start):
    def ask(function, *arguments):
        return rpc("Elixir.DynamicSupervisor", function, supervisor, *arguments)

    async def children_after(pid):
        while True:
            children = await rpc("supervisor", "which_children", supervisor)
            if all(child[1] != pid for child in children):
                return children

    yield await start(supervisor, Atom("ignore"), PERMANENT)
    yield await start(supervisor, Atom("broken"), PERMANENT)
    for restart, reason in product(RESTARTS, REASONS):
        _, pid = await start(supervisor, OK, restart)
        cast(pid, reason)
        for id_, successor, kind, _ in await children_after(pid):
            yield restart, reason, id_, kind, await ask("count_children")
            ref = monitor(successor)
            yield await ask("terminate_child", successor), await reason_of(ref)
        yield await ask("terminate_child", pid), await ask("which_children")
    _, first = await start(supervisor, OK, PERMANENT)
    _, second = await start(supervisor, OK, PERMANENT)
    refs = [monitor(second), monitor(supervisor)]
    yield await start(supervisor, OK, PERMANENT)
    yield await rpc("supervisor", "count_children", supervisor)
    cast(first, Atom("one_too_many"))
    yield [await reason_of(ref) for ref in refs]


async def test_both_supervisors_have_the_same_outcomes(epmd, tmp_path):
    with Elixir(epmd, "dynamic", "-kernel", "logger_level", "none") as elixir:
        elixir.compile("session.ex")
        async with python_node(epmd, tmp_path) as node:

            def rpc(module, function, *arguments):
                return node.rpc(elixir.name, module, function, arguments, timeout=30)

            options = [(Atom("max_children"), 2), (Atom("max_restarts"), INTENSITY), (Atom("max_seconds"), 600)]
            theirs = await rpc("Elixir.Session", "start_supervisor", options)
            expected = [each async for each in outcomes(rpc, theirs, partial(rpc, "Elixir.Session", "start_child"))]
            ours = await DynamicSupervisor.start_link(max_children=2, intensity=INTENSITY, period=600)
            unlink(ours)
            assert [each async for each in outcomes(rpc, ours, start_in_python)] == expected
            assert ("error", "max_children") in expected and expected[-1] == ["shutdown", "shutdown"]
