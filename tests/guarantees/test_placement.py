from __future__ import annotations

import asyncio
import json
import os
import sys
from pathlib import Path

import pytest

from guarantees import program
from guarantees.hosts import COOKIE, each, together, until
from guarantees.promises import promise
from harness.names import many
from harness.paths import VECTORS

pytestmark = pytest.mark.slow

KEYS = many(500)


@promise("placement", "same-owner", "minimal-moves", "changing-owner")
@pytest.mark.machines(4)
async def test_keys_move_only_to_a_node_that_comes_and_from_a_node_that_goes(site):
    async def agreed_owners(hosts):
        first, *others = await each(hosts, program.places, KEYS)
        assert all(other == first for other in others)
        return first

    def moves(old, new):
        return {(one, other) for one, other in zip(old, new, strict=True) if one != other}

    *staying, stopped = hosts = await site.cluster(3)
    three = await agreed_owners(hosts)
    killed = await site.start(3)
    await together([*hosts, killed])
    four = await agreed_owners([*hosts, killed])
    assert {new for _, new in moves(three, four)} == {killed.name}

    async def is_gone(host):
        return [host.name not in members for members in await each(staying, "placement.members")]

    async def stop_is_known():
        return all(await is_gone(stopped))

    await asyncio.gather(killed.kill(), stopped.stop())
    await until(stop_is_known)
    without = await agreed_owners(staying)
    assert killed.name in without, "a stop is quicker than the end of a lease"
    assert {old for old, _ in moves(four, without)} == {stopped.name}
    await together(staying)
    assert {old for old, _ in moves(without, await agreed_owners(staying))} == {killed.name}


@promise("placement", "same-owner")
@pytest.mark.machines(1)
async def test_the_owners_are_those_of_the_erlang_vectors(site):
    cases = json.loads((VECTORS / "placement.json").read_text())["owners"]
    case = next(case for case in cases if len(case["members"]) == 3 and case["ring_size"] == 64)
    names = case["members"]
    hosts = [await site.start(0, name=name, listen_port=0, contact_nodes=names[:1]) for name in names]
    await together(hosts)
    assert await each(hosts, program.partition_owners) == [case["owners"]] * 3


@promise("placement", "clients")
async def test_clients_and_commands_own_no_keys(site, tmp_path):
    hosts = await site.cluster(2, program.export_members)
    owners = await hosts[0].do(program.places, KEYS)
    client = await site.client(1)
    command = await asyncio.create_subprocess_exec(
        *site.switch.hosts[0].inside,
        *(Path(sys.executable).with_name("barrel"), "call", hosts[0].name, "shop", "members"),
        *("--cookie", COOKIE, "--timeout", "30"),
        cwd=hosts[0].directory,
        env={"HOME": str(tmp_path), "PATH": os.environ["PATH"]},
        stdout=asyncio.subprocess.PIPE,
    )
    printed, _ = await command.communicate()
    assert json.loads(printed) == [host.name for host in hosts]
    assert await each([*hosts, client], program.places, KEYS) == [owners] * 3
