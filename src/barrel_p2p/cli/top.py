"""``barrel top NODE``: monitor a node and the cluster around it."""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

from barrel_p2p import Atom, BarrelError, NodeDown
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import client_parser, open_client
from barrel_p2p.cli.drawing import check_target, save
from barrel_p2p.cli.exits import Usage
from barrel_p2p.cli.top_screen import ALL, Screen
from barrel_p2p.cli.top_view import ORDERS, View, picture
from barrel_p2p.observe.crawl import Cluster, Source, consult, crawl
from barrel_p2p.observe.health import Trends, follow

TEXT = """\
Show what is wrong in a cluster, refreshed every few seconds. Below follow the load of its entities and services, the
peers of NODE, the other nodes, the schedules, and the processes of NODE. Idle processes appear only with --sort name.

The node must be observable: start it with `barrel start --observable`, or call `export_observer(node)` in its program.
The command connects only to NODE, which forwards its requests to the others.

In a terminal, the arrow keys scroll, `s` changes the order of the processes, and `q` quits. In a file or a pipe the
views follow each other.
"""
EXAMPLES = (
    "barrel top bob@127.0.0.1",
    "barrel top bob@10.0.0.2 --interval 5 --sort wakes",
    "barrel top bob@127.0.0.1 --once --rows 5",
    "barrel top bob@127.0.0.1 --once --svg top.svg",
)
ROWS = 10  # of each table, where nobody can scroll

Show = Callable[[Cluster, Cluster, Trends], None]  # It gets the cluster now, the cluster before, and the trends.


def parser(name: str) -> Parser:
    made = client_parser(name, TEXT, EXAMPLES)
    made.add_argument("--interval", metavar="SECONDS", type=float, default=2.0, help="time between two views (2)")
    made.add_argument("--once", action="store_true", help="print one view after one interval, and exit")
    made.add_argument("--svg", metavar="FILE", type=Path, help="with --once: write the view to this file, as a picture")
    made.add_argument("--count", metavar="NUMBER", type=int, help="exit after this many views")
    made.add_argument("--rows", metavar="NUMBER", type=int, help="rows in each table (10, or all in a terminal)")
    made.add_argument("--sort", choices=ORDERS, default=ORDERS[0], help=f"order of the processes ({ORDERS[0]})")
    made.add_argument("--max-nodes", metavar="NUMBER", type=int, default=50, help="ask at most this many nodes (50)")
    return made


async def run(arguments: argparse.Namespace) -> None:
    if arguments.interval < 0.1 or (arguments.rows or 1) < 1 or arguments.max_nodes < 1:
        raise Usage("barrel top: --interval must be at least 0.1, --rows and --max-nodes at least 1")
    if arguments.svg is not None and not arguments.once:
        raise Usage("barrel top: --svg needs --once")
    check_target("top", arguments.svg)
    async with open_client(arguments) as client:
        source = Source.through(client.node, client.target)
        first = await _poll(source, arguments.max_nodes)
        if sys.stdout.isatty() and not arguments.once:
            with Screen(View(client.target, arguments.rows or ALL, arguments.sort)) as screen:
                screen.show(first, first, {})
                watch = asyncio.ensure_future(_watch(arguments, source, first, screen.show))
                await asyncio.wait((watch, screen.quit), return_when=asyncio.FIRST_COMPLETED)
                if watch.done():
                    watch.result()
                watch.cancel()
            return

        def show(now: Cluster, before: Cluster, trends: Trends) -> None:
            width = shutil.get_terminal_size((110, 40)).columns
            view = View(client.target, arguments.rows or ROWS, arguments.sort, width)
            text = view.frame(now, before, time.strftime("%H:%M:%S"), trends)
            if arguments.svg is not None:
                save("top", arguments.svg, picture(text, "barrel top"))
            else:
                print(text, end="\n" if arguments.once else "\n\n", flush=True)

        await _watch(arguments, source, first, show)


async def _poll(source: Source, max_nodes: int) -> Cluster:
    cluster = await crawl(source, max_nodes)
    directory = await consult(source)
    cluster.add_directory(directory)
    return cluster


async def _watch(arguments: argparse.Namespace, source: Source, before: Cluster, show: Show) -> None:
    """Show the cluster after each interval, as often as the arguments say."""
    views = 1 if arguments.once else arguments.count
    trends: Trends = {}
    for _ in count() if views is None else range(views):
        await asyncio.sleep(arguments.interval)
        try:
            now = await _poll(source, arguments.max_nodes)
        except BarrelError as error:
            raise NodeDown((Atom("nodedown"), source.target), f"{source.target} is down: {error}") from error
        trends = follow(trends, now, before)
        show(now, before, trends)
        before = now
