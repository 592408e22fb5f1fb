"""``erlang_global`` against OTP's real ``global``. The Python nodes treat their TCP channels as they treat QUIC."""

import asyncio
import random

import pytest

from barrel_p2p import Atom, CallTimeout, NotSupported, call, exit, global_, spawn
from barrel_p2p.global_names import driver
from harness.erlang.erlang_net import ECHO, until_erlang
from harness.internals import runtime_of
from harness.process.processes import Adder, idle
from harness.samples import seeds
from harness.waiting import until

pytestmark = [pytest.mark.newest_erlang, pytest.mark.slow]

X = Atom("x")
KNOWN = "gen_server:call(global_name_server, get_known)"
# The table in which the Erlang library notes the channels that it will close. It is public there too.
NOTE_CHANNELS = """Shell = self(), spawn(fun() ->
    ets:new(barrel_p2p_dist_gc_ages, [named_table, public]),
    register(barrel_p2p_dist_gc, self()),
    net_kernel:monitor_nodes(true),
    Shell ! noting,
    (fun Loop() ->
        receive
            {nodeup, Node} -> ets:insert(barrel_p2p_dist_gc_ages, {Node, 0});
            {system, From, get_state} -> gen:reply(From, {ok, none})
        end,
        Loop()
    end)()
end), receive noting -> ok end.""".replace("\n", " ")


@pytest.fixture(autouse=True)
def as_over_quic(monkeypatch):
    monkeypatch.setattr(driver, "has_stock_peers", lambda options: False)


async def member(net, name, seed=None, **options):
    node = await net.python(name, **{"erlang_global": True, **options})
    if seed is not None:
        await node.join(seed.name)
        await until(lambda: node.name in seed.members() and seed.name in node.members())
    return node


async def mixed(net, pythons=2, erlangs=1):
    """Only the first Python node is told of an Erlang node. The protocol must find the rest."""
    first, *others = theirs = [await net.erlang(f"erl{number}") for number in range(erlangs)]
    for erlang in others:
        await erlang.ask(f"pong = net_adm:ping('{first.name}'), global:sync().")
    seed = await member(net, "py0")
    await seed.connect(first.name)
    ours = [seed] + [await member(net, f"py{number}", seed) for number in range(1, pythons)]
    for node in ours:
        await node.global_.sync()
    return ours, theirs


async def run(node, erlang, function, *args):
    return await node.rpc(erlang.name, "global", function, list(args), timeout=60)


async def erlang_process(node, erlang):
    return await node.rpc(erlang.name, "erlang", "spawn", [Atom("timer"), Atom("sleep"), [Atom("infinity")]])


async def all_show(ours, theirs, pid, name=X):
    await until(lambda: all(node.global_.whereis_name(name) == pid for node in ours))
    for erlang in theirs:
        while await run(ours[0], erlang, "whereis_name", name) != pid:  # noqa: ASYNC110
            await asyncio.sleep(0.01)


@pytest.mark.parametrize("seed", seeds(1))
async def test_each_operation_means_the_same_from_each_node(net, seed):
    rng = random.Random(seed)
    ours, theirs = await mixed(net, erlangs=2)
    holder = None
    for _ in range(80):
        actor, home = rng.choices([*ours, *theirs], k=2)
        pid = spawn(idle, node=home) if home in ours else await erlang_process(ours[0], home)
        function = rng.choice(["register_name", "register_name", "re_register_name", "unregister_name"])
        args = [X] if function == "unregister_name" else [X, pid]
        if actor in ours:
            result = await getattr(actor.global_, function)(*args)
        else:
            result = await run(ours[0], actor, function, *args) == "yes"
        if function == "register_name":
            assert result == (holder is None)
        holder = {"register_name": holder or pid, "re_register_name": pid}.get(function)
        await all_show(ours, theirs, holder)
        if holder is not None and rng.random() < 0.1:
            exit(holder, "kill")
            holder = None
            await all_show(ours, theirs, None)


async def test_each_race_has_one_winner(net):
    ours, theirs = await mixed(net, pythons=3, erlangs=2)

    async def race(node, name):
        await asyncio.sleep(random.random() / 50)
        if node in ours:
            pid = spawn(idle, node=node)
            return await node.global_.register_name(name, pid) and pid
        pid = await erlang_process(ours[0], node)
        return await run(ours[0], node, "register_name", name, pid) == "yes" and pid

    for name in seeds(5):
        [winner] = filter(None, await asyncio.gather(*(race(node, name) for node in (*ours, *theirs))))
        await all_show(ours, theirs, winner, name)


async def test_a_node_takes_part_from_its_first_use_and_only_with_the_option(net):
    erlang, plain = await net.erlang("erl"), await member(net, "plain", erlang_global=False)
    await plain.connect(erlang.name)
    assert await erlang.ask(f"global:register_name(x, {ECHO}).") == "yes"
    node = await member(net, "py", plain)
    await plain.global_.sync()
    assert await erlang.ask(f"global:sync(), {KNOWN}.") == "[]"

    assert await call(global_(X), 1) == ("echo", 1)
    await Adder.start(10, name=global_(Atom("adder")))
    assert await erlang.ask("gen_server:call({global, adder}, 5).") == "15"
    assert await erlang.ask(f"{KNOWN}.") == f"['{node.name}']"
    assert plain.global_.registered_names() == ["adder"]

    await erlang.ask("sys:suspend(global_name_server).")
    assert await plain.global_.register_name(X, spawn(idle, node=plain))
    with pytest.raises(CallTimeout):
        await node.global_.register_name("other", spawn(idle), timeout=0.1)
    await erlang.ask("sys:resume(global_name_server).")
    await plain.global_.unregister_name(Atom("adder"))
    await until_erlang(erlang, "global:registered_names() =:= [x]")
    assert node.global_.whereis_name(X).node == erlang.name


async def test_clashes_are_settled_by_the_node_with_the_smaller_name(net):
    [witness], [erlang] = await mixed(net, pythons=1)
    for name, resolve, keeps in [
        ("a1", "random_exit_name", "ours"),
        ("a2", lambda name, pid, other: other, "theirs"),
        ("a3", "none", "nobody"),
        ("z", "none", "theirs"),
    ]:
        node = await member(net, name)
        pids = {"ours": spawn(idle), "theirs": await erlang_process(witness, erlang), "nobody": None}
        assert await run(witness, erlang, "register_name", name, pids["theirs"]) == "yes"
        assert await node.global_.register_name(name, pids["ours"], resolve)
        await node.join(witness.name)
        await node.global_.sync()
        await all_show([node, witness], [erlang], pids[keeps], name)
    await until(lambda: not runtime_of(node).runs(pids["ours"]))


async def test_the_tables_agree_after_a_lost_channel_and_after_restarts(net):
    ours, theirs = await mixed(net, erlangs=2)
    node, pid = ours[1], spawn(idle)
    assert await node.global_.register_name(X, pid)
    node.disconnect(theirs[0].name)  # The other Erlang node then forgets this one, and is joined again.
    for erlang in theirs:
        await until(lambda: theirs[0].name in node.nodes())
        await until_erlang(erlang, f"length({KNOWN}) =:= 3")
    await all_show(ours, theirs, pid)

    assert await theirs[1].ask("global:register_name(y, self()).") == "yes"
    theirs.pop().kill()
    await all_show(ours, theirs, None, Atom("y"))
    theirs.append(await net.erlang("erl1"))
    await theirs[1].ask(f"yes = global:register_name(y, self()), pong = net_adm:ping('{theirs[0].name}').")
    await until(lambda: all(each.global_.whereis_name(Atom("y")) for each in ours))
    await all_show(ours, theirs, pid)


@pytest.mark.parametrize("meet_first", [True, False])
async def test_the_channels_between_erlang_nodes_are_exempt_from_their_sweep(net, meet_first):
    first, second = theirs = [await net.erlang("erl0"), await net.erlang("erl1")]
    node = await member(net, "py")
    for erlang in theirs:
        await erlang.ask(NOTE_CHANNELS)
        await node.connect(erlang.name)
    if not meet_first:
        await node.global_.sync()
    await second.ask(f"pong = net_adm:ping('{first.name}'), global:sync().")
    await node.global_.sync()
    for erlang in theirs:
        await erlang.ask("sys:get_state(barrel_p2p_dist_gc).")
        await until_erlang(erlang, f"ets:tab2list(barrel_p2p_dist_gc_ages) =:= [{{'{node.name}', 0}}]")


async def test_a_node_without_connect_all_is_left_out(net, caplog):
    erlang, node = await net.erlang("erl", "-connect_all", "false"), await member(net, "py")
    await node.connect(erlang.name)
    assert await node.global_.register_name(X, spawn(idle))
    assert await erlang.ask("global:registered_names().") == "[]"
    assert "because it has -connect_all false" in caplog.text


@pytest.mark.parametrize("change", ["setelement(2, S, other)", "ets:insert(global_names, {y, #{}}), S"])
async def test_an_unknown_form_of_global_is_an_error(net, change):
    erlang, node = await net.erlang("erl"), await member(net, "py")
    await node.connect(erlang.name)
    await erlang.ask(f"global:sync(), sys:replace_state(global_name_server, fun(S) -> {change} end), ok.")
    with pytest.raises(NotSupported, match=f"on {erlang.name} has an unknown form"):
        await node.global_.register_name(X, spawn(idle))
