"""A newcomer's wrong guess leads to the right form."""

import pytest

from barrel_p2p import Node
from barrel_p2p.cli import sim
from barrel_p2p.testing import load, standard
from barrel_p2p.testing.simulate import needed_duration
from harness.logs import warnings_in


@pytest.mark.parametrize("name", ["spawn", "send", "broadcast", "migrate", "metrics"])
def test_a_missing_method_names_the_real_one(name):
    node = Node("alice@127.0.0.1")
    with pytest.raises(AttributeError, match=f"use .*{name}"):
        getattr(node, name)
    assert name not in dir(node)
    assert not hasattr(Node, name)
    assert name not in dir(Node)


def test_hints_hide_nothing():
    class Sender:
        def send(self):
            return "sent"

    class Own(Node, Sender):
        pass

    node = Own("alice@127.0.0.1")
    node.metrics = "own"
    assert (node.send(), Own.send(node), node.metrics) == ("sent", "sent", "own")
    with pytest.raises(AttributeError, match="has no keys"):
        _ = node.keys


@pytest.mark.parametrize("method", [Node.subscribe, Node.monitor_nodes])
@pytest.mark.parametrize(("argument", "warnings"), [("news", 1), (print, 1), (True, 0), (0, 0)])
async def test_a_topic_or_a_callback_in_place_of_a_flag_warns_once(cluster, caplog, method, argument, warnings):
    node = await cluster.node("alice")
    async with node.process():
        method(node, argument)
        method(node, argument)
    assert sum("node.pubsub" in line for line in warnings_in(caplog)) == warnings


async def test_an_exported_function_stays_and_an_rpc_asks_for_its_module(cluster, caplog):
    node = await cluster.node("alice")

    @node.export
    def add(x, y):
        return x + y

    assert await node.rpc(node.name, __name__, "add", [1, 2], None) == add(1, 2)
    for guess in add, "add":
        with pytest.raises(TypeError, match="names of a module and a function"):
            await node.rpc(node.name, guess, [1, 2])
    node.rpc_cast(node.name, add, [1, 2])
    assert any("names of a module and a function" in line for line in warnings_in(caplog))


@pytest.mark.parametrize(("duration", "is_late"), [(24, True), (25, False)])
def test_the_simulator_names_the_duration_that_a_late_broadcast_needs(tmp_path, capsys, duration, is_late):
    path = tmp_path / "late.toml"
    path.write_text(f'name = "late"\nnodes = 3\nduration = {duration}\n[[broadcasts]]\nat = 5\ncount = 1\n')
    assert sim.run(sim.parser("sim").parse_args([str(path), "--json"])) == 0
    report, complaints = capsys.readouterr()
    assert ("Set duration = 25" in complaints) == is_late
    assert ('"outcomes": []' in report) == is_late


def test_no_standard_scenario_has_a_late_broadcast():
    assert all(needed_duration(plan) <= plan.duration for plan in map(load, standard()))
