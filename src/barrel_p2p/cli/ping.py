"""``barrel ping NODE``: check that a node answers."""

from __future__ import annotations

import argparse
import time

from barrel_p2p import NotConnected
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import client_parser, open_client

TEXT = "Connect to a node and check that it answers (net_adm:ping). Exit status 0 if it does, 3 if not."
EXAMPLES = (
    "barrel ping bob@127.0.0.1",
    "barrel ping bob@10.0.0.2 --peers bob@10.0.0.2=10.0.0.2:9100",
    "barrel ping bob@10.0.0.2 --config node.toml && echo bob is up",
)


def parser(name: str) -> Parser:
    return client_parser(name, TEXT, EXAMPLES)


async def run(arguments: argparse.Namespace) -> None:
    async with open_client(arguments) as client:
        started = time.perf_counter()
        if not await client.node.ping(client.target):
            raise NotConnected(f"{client.target} accepted the connection, but its net_kernel does not answer")
        milliseconds = (time.perf_counter() - started) * 1000
    print(f"pong from {client.target}: {milliseconds:.1f} ms")
