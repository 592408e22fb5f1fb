"""What a hostile member does to the other peers of a node: their round trips, and the node's memory.

    python benchmarks/member.py [--seconds 5] [--only lists,log] [--realtime] [--json PATH]

The node and its peers are those of ``flood.py``. The attacker is a node with a valid key and the cookie. It sends one
kind of message after the other, as fast as the attacked node reads. For each kind it first attacks a node of its own,
so that the second row shows what the attack does to the node, not what the attacker does to the machine.

Other programs on the machine delay a busy node more than an idle one. With ``--realtime``, which needs root, the node
and its peers run before them, and the peers before the node.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import os
import sys
import tempfile
import time
from collections.abc import Callable
from itertools import cycle, islice
from pathlib import Path
from random import Random
from typing import Any

from flood import HOST, _options, child, peers, say, victim
from publishing import Record, has_defaults

NOBODY = "nobody"  # a name that no process has
SLICE = 0.005  # seconds after which the attacker lets its event loop write


def attacks() -> dict[str, Callable[[], tuple[Any, Any]]]:
    """The kinds of messages: each function returns the name of a process and a message to it."""
    from barrel_p2p import Atom, Pid
    from barrel_p2p.node.environment import wall_ms
    from barrel_p2p.overlay.hyparview import events, wire
    from barrel_p2p.registry.service import REGISTRY
    from barrel_p2p.replication.service import REPLICA
    from barrel_p2p.term.maps import TermMap
    from barrel_p2p.testing.malice import Bender

    me, victims = Atom(f"attacker@{HOST}"), Atom(f"victim@{HOST}")
    bender = Bender(Random(1), me, members=lambda: [me, victims], wall_ms=wall_ms)
    lists: Any = [[] for _ in range(200_000)]
    table = {number: str(number) for number in range(50_000)}
    line = (Atom("log"), Atom("error"), "~p" * 20, list(range(20)), {})
    colliding = TermMap((number * (2**61 - 1), 1) for number in range(1, 50_000))
    pid, stranger = Pid(me, 1 << 20, 0, 1), Pid(Atom("stranger@127.0.0.2"), 1, 0, 1)
    text = (Atom("put_chars"), Atom("unicode"), Atom("io_lib"), Atom("format"))
    texts = cycle([(*text, [b"~0.999999tc" * 1000, [120] * 1000]), (*text, [b"~p", [list(range(1000, 3000))]])])
    joins = cycle(map(wire.HyParViewWire(me).encode, (events.Join(), events.Neighbor(high=True))))
    requests = cycle(
        [
            ("rex", (pid, Atom("features_request"))),
            ("rex", (stranger, Atom("features_request"))),
            ("net_kernel", (Atom("system"), (pid, 1), Atom("suspend"))),
            ("global_name_server", (Atom("remove_connection"), Atom(f"dialer@{HOST}"))),
        ]
    )
    names = cycle(Atom(f"service {number}") for number in range(5000))

    def services(count: int, meta: bytes) -> tuple[Any, Any]:
        dots = {(me, (Atom("timestamp"), wall_ms(), 0)): True}
        entries = {
            (name, me): (Atom("value"), (Atom("service_entry"), name, pid, me, {1: meta}), dots)
            for name in islice(names, count)
        }
        return REGISTRY, (REPLICA, (Atom("full_sync"), me, entries))

    request = (REGISTRY, (REPLICA, (Atom("request_sync"), me)))
    copies = cycle([services(100, b"") for _ in range(50)] + [request] * 100_000)
    return {
        "small": lambda: (NOBODY, 1),
        "lists": lambda: (NOBODY, lists),
        "maps": lambda: (NOBODY, table),
        "binaries": lambda: (NOBODY, bytes(1_000_000)),
        "colliding": lambda: (NOBODY, colliding),
        "log": lambda: ("logger_proxy", line),
        "format": lambda: ("user", (Atom("io_request"), pid, 1, next(texts))),
        "requests": lambda: next(requests),
        "joins": lambda: (wire.PROCESS, next(joins)),
        "services": lambda: services(100, b""),
        "metadata": lambda: services(1, bytes(60_000)),
        "copies": lambda: next(copies),
        "invented": bender.invented,
    }


async def attacker(directory: str, address: tuple[str, int]) -> None:
    """Each line of its input is a target, a kind of message and a number of seconds."""
    from barrel_p2p import Node, exit, spawn

    async with Node(f"attacker@{HOST}", **_options(directory, "attacker")) as node:
        await node.connect(f"victim@{HOST}", address)
        dummy = json.loads(sys.stdin.readline())
        await node.connect(*dummy)
        kinds = attacks()
        say("ready")
        reader = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        while line := await reader.readline():
            target, kind, seconds = json.loads(line)
            sent: list[None] = []
            pid = spawn(attack, target, kinds[kind], sent)
            await asyncio.sleep(seconds)
            exit(pid, "kill")
            say(len(sent))


async def attack(target: str, make: Callable[[], tuple[Any, Any]], sent: list[None]) -> None:
    from barrel_p2p import BarrelError, send

    while True:
        begun = time.perf_counter()
        while time.perf_counter() < begun + SLICE:
            name, message = make()
            try:
                send((name, target), message)
                sent.append(None)
            except (BarrelError, ValueError, RecursionError):
                pass  # this message has no form as a term
        await asyncio.sleep(0)  # waits while the connection is congested


def prefer(process: int, priority: int) -> None:
    """Run the event loop of a process before other programs, and before its own threads."""
    os.sched_setscheduler(process, os.SCHED_FIFO | os.SCHED_RESET_ON_FORK, os.sched_param(priority))


def measure(kind: str, seconds: float, *, realtime: bool) -> dict[str, Any]:
    """Try one kind of message on new nodes, so that no attack finds what another one has left."""
    first, *others = sorted(os.sched_getaffinity(0))
    ours, theirs = {first}, set(others) or {first}
    rows: dict[str, Any] = {}
    with tempfile.TemporaryDirectory(prefix="barrel-bench-") as directory:
        place = ("--directory", directory)
        with child(__file__, "--role", "victim", *place, cores=ours) as node:
            _, port = node.hear()
            with (
                child(__file__, "--role", "peers", *place, "--port", str(port), cores=ours) as around,
                child(__file__, "--role", "dummy", *place, cores=theirs) as dummy,
                child(__file__, "--role", "attacker", *place, "--port", str(port), cores=theirs) as hostile,
            ):
                if realtime:
                    prefer(around.process.pid, 20)
                    prefer(node.process.pid, 10)
                node.ask(around.hear())
                hostile.ask(dummy.hear())
                around.ask(0.3)  # warm
                for target in ("dummy", "victim"):
                    hostile.tell([f"{target}@{HOST}", kind, seconds + 0.5])
                    time.sleep(0.3)
                    before = node.ask(None)
                    found = rows[target] = around.ask(seconds)
                    after = node.ask(None)
                    found["cpu_percent"] = round((after["cpu"] - before["cpu"]) / seconds * 100, 1)
                    found["rss_mib"] = after["rss_mib"]
                    found["sent"] = hostile.hear()
                    dummy.process.kill()  # it would work on what is left, and slow the attacker down
    calm, attacked = (max(row[peer]["p99_ms"] for peer in ("accepted", "dialled")) for row in rows.values())
    print(
        f"{kind:10} p99 {calm:.2f} -> {attacked:.2f} ms, {attacked / calm:.1f} times; {found['sent']:,} sent; "
        f"CPU {found['cpu_percent']:.0f} %, {found['rss_mib']:.0f} MiB",
        flush=True,
    )
    return rows


async def dummy(directory: str) -> None:
    """A node that is attacked in the victim's place."""
    from barrel_p2p import Node

    async with Node(f"dummy@{HOST}", **_options(directory, "dummy")) as node:
        say([node.name, node.listen_address])
        await asyncio.Event().wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seconds", type=float, default=5.0, help="for each row")
    parser.add_argument("--only", help="kinds of messages, with commas between them")
    parser.add_argument("--realtime", action="store_true", help="disturbed by no other program")
    parser.add_argument("--json", type=Path)
    parser.add_argument("--role", choices=("victim", "peers", "attacker", "dummy"), help=argparse.SUPPRESS)
    parser.add_argument("--directory", help=argparse.SUPPRESS)
    parser.add_argument("--port", type=int, help=argparse.SUPPRESS)
    options = parser.parse_args()
    logging.basicConfig(filename=os.devnull)
    address = (HOST, options.port)
    match options.role:
        case "victim":
            asyncio.run(victim(options.directory))
        case "peers":
            asyncio.run(peers(options.directory, address, newcomers=False))
        case "attacker":
            asyncio.run(attacker(options.directory, address))
        case "dummy":
            asyncio.run(dummy(options.directory))
        case _:
            record = Record("member", options.json, full_size=has_defaults(parser, options, but=("realtime",)))
            kinds = options.only.split(",") if options.only else attacks()
            rows = {kind: measure(kind, options.seconds, realtime=options.realtime) for kind in kinds}
            record.write({"realtime": options.realtime, "rows": rows})


if __name__ == "__main__":
    main()
