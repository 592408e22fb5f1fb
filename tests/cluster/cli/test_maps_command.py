"""``barrel maps`` reads and changes the map of a running cluster."""

import asyncio
import json
import subprocess
from dataclasses import dataclass

import pytest

from barrel_p2p import Atom
from harness.async_tests import async_fixture
from harness.cli.shell import BARREL, Shell
from harness.waiting import until


@dataclass(frozen=True)
class Route:
    share: float


class Fleet:
    """The command joins through a member that doesn't have the map."""

    def __init__(self, gateway, flags, directory):
        self.gateway = gateway
        self.flags = flags
        self.shell = Shell(directory)

    def words(self, action, *words):
        return ("maps", action, self.gateway.name, *words, "--discovery-dir", str(self.gateway.options.discovery_dir))

    async def run(self, action, *words, status=0):
        return await asyncio.to_thread(self.shell.run, *self.words(action, *words), status=status)


@async_fixture
async def fleet(cluster, tmp_path):
    gateway, worker = await cluster.neighbours("gateway", "worker", cookie="secret")
    flags = worker.maps.open("flags", validator=lambda value: value != 1.0 or value is True, max_value_bytes=100)
    yield Fleet(gateway, flags, tmp_path)


@pytest.mark.slow
async def test_a_member_has_each_change_when_the_command_returns(fleet):
    for value, expected in (("true", True), ("(:a, 2)", (Atom("a"), 2)), ("null", None)):
        await fleet.run("put", "flags", '"dark"', value)
        assert fleet.flags["dark"] == expected
        assert await fleet.run("show", "flags", '"dark"') == f"{value}\n"
    for _ in range(2):
        await fleet.run("delete", "flags", '"dark"')
        assert "dark" not in fleet.flags
    assert await fleet.run("show", "flags") == "{}\n"
    await until(lambda: len(fleet.gateway.members()) == 2)


@pytest.mark.slow
async def test_put_replaces_an_object_only_by_one_of_its_class(fleet):
    fleet.flags.update(top=Route(0.25), inner={"routes": [Route(0.25)]})
    for key, wrong in ("top", '{"share": 0.5}'), ("top", "2"), ("inner", '{"routes": [{"share": 0.5}]}'):
        error = await fleet.run("put", "flags", f'"{key}"', wrong, status=1)
        assert "an object of the class" in error
        present = error.partition("first:")[2]
        await fleet.run("put", "flags", f'"{key}"', present.strip().replace("0.25", "0.5"))
    assert fleet.flags == {"top": Route(0.5), "inner": {"routes": [Route(0.5)]}}


@pytest.mark.slow
@pytest.mark.parametrize("value", ["1", json.dumps("long" * 100)], ids=["validator", "size"])
async def test_a_refused_value_fails_the_command(fleet, value):
    fleet.flags["dark"] = True
    assert "has refused the change" in await fleet.run("put", "flags", '"dark"', value, status=1)
    assert fleet.flags["dark"] is True


@pytest.mark.slow
async def test_what_does_not_exist_is_an_error_and_not_empty(fleet):
    for words in (("show", "falgs"), ("put", "falgs", "1", "2"), ("delete", "falgs", "1")):
        assert "no member that answers has the map falgs" in await fleet.run(*words, status=1)
    assert 'has no key "dark"' in await fleet.run("show", "flags", '"dark"', status=1)
    assert """write '"dark"'""" in await fleet.run("show", "flags", "dark", status=2)
    assert "write false" in await fleet.run("put", "flags", "1", "False", status=2)
    assert "had no key 1" in await fleet.run("delete", "flags", "1")
    fleet.flags.update({"dark": True, 1: 2, "1": 3})
    assert "the same in JSON" in await fleet.run("show", "flags", "--json", status=1)


@pytest.mark.slow
async def test_a_pipe_gets_only_the_data_and_stored_text_controls_no_terminal(fleet):
    fleet.flags["\x1b[2J"] = "\x9b31m\u202e"
    shell = fleet.shell

    async def piped(*words):
        command = [*BARREL, *fleet.words(*words)]
        return await asyncio.to_thread(subprocess.check_output, command, cwd=shell.directory, env=shell.environ)

    assert await piped("put", "flags", '"limit"', "3") == b""
    shown = await piped("show", "flags")
    assert shown.decode().rstrip("\n").isprintable()
    assert json.loads(shown) == dict(fleet.flags)
