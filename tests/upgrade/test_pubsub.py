"""Publish/subscribe in one cluster with a real node of the last release."""

from __future__ import annotations

import asyncio
import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from barrel_p2p import receive
from barrel_p2p.pubsub.send_window import MAX_DIRECT
from harness.cluster import Cluster, run
from harness.os_process import Command
from harness.waiting import until
from upgrade.releases import TODAY, Release
from upgrade.running import Program, addresses

OLD = "billing@127.0.0.1"

#: A node that publishes each order again as an invoice.
PROGRAM = """
import asyncio, json, sys
from barrel_p2p import Node, receive

async def main():
    async with Node(sys.argv[1], **json.loads(sys.argv[2])) as node:
        node.pubsub.subscribe("orders")
        await node.join(sys.argv[3])
        while (order := await receive()) != "stop":
            node.pubsub.broadcast("invoices", ("invoice", order))

asyncio.run(main())
"""


def test_messages_pass_between_releases_once(tmp_path: Path, last_release: Release) -> None:
    async def story(cluster: Cluster) -> None:
        nodes = [await cluster.node(f"shop{number}", active_size=3) for number in range(6)]
        for node in nodes[1:]:
            await node.join(nodes[0].name)
        nodes[-1].pubsub.subscribe("orders")
        nodes[-1].pubsub.subscribe("invoices")
        options = json.dumps(cluster.options("billing", active_size=3))
        with Command(OLD, [last_release.python, "-c", PROGRAM, OLD, options, nodes[0].name]) as program:
            await until(lambda: all(OLD in node.members() for node in nodes))
            for at, node in enumerate(nodes):  # at least half of them are no neighbours of the old node
                orders = list(range(100 * at, 100 * at + 20))
                for order in orders:
                    await node.pubsub.publish("orders", order)
                got = [await receive(timeout=30) for _ in range(2 * len(orders))]
                assert [one for one in got if isinstance(one, int)] == orders
                assert sorted(one[1] for one in got if isinstance(one, tuple)) == orders
            nodes[0].pubsub.broadcast("orders", "stop")
            assert await receive(timeout=30) == "stop"
            await asyncio.to_thread(program.stop)

    run(story, tmp_path)


@pytest.mark.costly
def test_a_cluster_with_subscribing_clients_is_upgraded_under_load(tmp_path: Path, last_release: Release) -> None:
    names = [f"chat-{number}@127.0.0.1" for number in range(3)]
    peers = addresses(names)

    def start(release, name):
        port = {"listen_port": peers[name][1]} if name in peers else {}
        program = Program(release, "chat.py", tmp_path, name, peers=peers, contact_nodes=names, **port)
        started.append(stack.enter_context(program))
        return program

    started = []
    with ExitStack() as stack:
        members = [start(last_release, name) for name in names]
        clients = [start(last_release, f"web-{number}") for number in range(MAX_DIRECT)]  # so frames take the tree
        for program in started:
            program.ask("meet", names)
        first_lines = dict.fromkeys(started, 0)
        talker = clients[0]
        talker.ask("talk")

        def check(program, count):
            lines = program.ask("lines", count)
            assert lines[0] <= first_lines.pop(program), program
            assert lines == list(range(lines[0], lines[-1] + 1)), program

        for old in [clients[1], *members, clients[2]]:
            check(old, talker.ask("go_on", 8))
            old.stop()
            new = start(TODAY, old.name)
            new.ask("meet", names)
            first_lines[new] = talker.ask("go_on", 1)
        talker.ask("go_on", 8)
        count = talker.ask("rest")
        for program in list(first_lines):
            check(program, count)
        complaints = [line for program in started for line in program.complaints()]
        assert not [line for line in complaints if "counts as dead" in line or line.startswith("ERROR")]
