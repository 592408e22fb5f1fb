"""Run one benchmark, from the root of the checkout: ``python -m benchmarks NAME [OPTIONS]``."""

import argparse
import runpy
import sys
from typing import Final

BENCHMARKS: Final = {
    "messages": ("messages.run", "messages and calls beside Erlang/OTP, between hosts and on loopback"),
    "streams": ("streams.run", "byte streams beside TLS streams, and a forwarded port beside ssh -L"),
    "peers": ("peers.run", "calls, messages and failure detection beside zenoh, Pulsing, casty and xoscar"),
    "pool": ("pool", "calls to a pool of workers beside gRPC and NATS"),
    "failover": ("pool_failover", "a worker of a pool is killed, frozen or cut off, beside gRPC and NATS"),
    "payloads": ("payloads.run", "calls with records beside pickle, msgspec and gRPC"),
    "tables": ("tables.run", "maps, the registry and broadcasts beside Mnesia and pg"),
    "paths": ("paths", "an upload and calls on slow and lossy paths, over QUIC and TCP"),
    "short-call": ("short_call", "a short call beside uploads on a slow path, next to gRPC"),
    "durable": ("durable.run", "durable calls beside replicated PostgreSQL and Restate"),
    "jobs": ("jobs.run", "durable background jobs beside Celery on Redis, and the cost of a reminder"),
    "load": ("load.run", "three hosts that get more calls than they can answer"),
    "group_send": ("group_send", "the layer for Django Channels beside channels_redis"),
    "threads": ("threads.run", "a server that computes in threads with and without the GIL, and with offload"),
    "widths": ("widths.run", "over a hundred operations at two sizes, each beside a reference if it has a fair one"),
    "idle": ("scale.idle", "the traffic of an idle node among 100 and 1,000 simulated nodes"),
    "idle-pair": ("idle_pair", "the CPU time of two idle real nodes, beside other releases"),
    "backup": ("backup", "the CPU time of a backup and of a restore, for each state"),
    "handover": ("scale.handover", "a host stops with 40,000 live entities"),
    "join": ("scale.join", "200 real nodes join one contact at once"),
    "overlay": ("scale.overlay", "membership and broadcast with 10,000 simulated nodes"),
    "page": ("page", "measure nothing, and write results/README.md from the JSON files"),
}

parser = argparse.ArgumentParser(
    prog="python -m benchmarks",
    description="\n".join(f"{name:12}{about}" for name, (_, about) in BENCHMARKS.items()),
    formatter_class=argparse.RawDescriptionHelpFormatter,
)
parser.add_argument("name", choices=BENCHMARKS, metavar="NAME", help="NAME --help lists the options of a benchmark")
name = parser.parse_args(sys.argv[1:2] or ["--help"]).name
sys.argv[:2] = [f"{parser.prog} {name}"]  # for usage messages, and for the command in a result file
runpy.run_module(f"benchmarks.{BENCHMARKS[name][0]}", run_name="__main__")
