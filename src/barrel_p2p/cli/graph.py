"""``barrel graph NODE``: draw the overlay around a node."""

from __future__ import annotations

import argparse
from pathlib import Path

from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import client_parser, open_client
from barrel_p2p.cli.drawing import check_target, draw, save
from barrel_p2p.cli.exits import Usage
from barrel_p2p.observe.crawl import Source, crawl
from barrel_p2p.observe.overlay import links_of

TEXT = """\
Draw the cluster around a node as an SVG picture, which every browser can show. The picture has the nodes, the branches
of the broadcast tree, the other links of the overlay, and connections made on demand.

The nodes must be observable: start them with `barrel start --observable`, or call `export_observer(node)` in their
programs. Other nodes are drawn with a dashed outline, from what their neighbours know.

The command connects only to NODE, which forwards its requests to the others.
"""
EXAMPLES = (
    "barrel graph bob@127.0.0.1 --output overlay.svg",
    "barrel graph bob@127.0.0.1 > overlay.svg",
)


def parser(name: str) -> Parser:
    made = client_parser(name, TEXT, EXAMPLES)
    made.add_argument(
        "--output", metavar="FILE", type=Path, help="write the picture to this file; default: standard output"
    )
    made.add_argument("--max-nodes", metavar="NUMBER", type=int, default=200, help="draw at most this many nodes (200)")
    return made


async def run(arguments: argparse.Namespace) -> None:
    if arguments.max_nodes < 1:
        raise Usage("barrel graph: --max-nodes must be at least 1")
    check_target("graph", arguments.output)
    async with open_client(arguments) as client:
        cluster = await crawl(Source.through(client.node, client.target), arguments.max_nodes)
    nodes = len(cluster.seen) + len(cluster.unseen)
    picture = draw(cluster, f"Overlay of {nodes} nodes, seen from {client.target}")
    if arguments.output is None:
        print(picture, end="")
        return
    save("graph", arguments.output, picture)
    by_name = f" ({len(cluster.unseen)} by name only)" if cluster.unseen else ""
    print(f"{arguments.output}: {nodes} nodes{by_name}, {len(links_of(cluster))} links")
