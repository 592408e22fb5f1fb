"""``group_send`` of Django Channels: our layer beside both layers of channels_redis, on loopback.

    python -m benchmarks group_send [--messages 5000] [--rounds 5] [--json PATH]

One OS process awaits ``group_send`` for messages of 100 bytes. Two others each have 1 or 50 channels in the group, with
a task for each. A figure is the messages a second from the first send until every channel has all of them. The larger
group gets a tenth of the messages. The capacity holds them all, so nothing is dropped.

The layers take turns in each round, after a warm-up. All programs use uvloop, and the rivals use hiredis. Only our
layer encrypts. The target is twice the rate of ``redis``, the layer that the documentation of Channels sets up.
"""

from __future__ import annotations

import argparse
import asyncio
import importlib.util
import json
import shutil
import sys
import tempfile
import time
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from typing import Any

import uvloop

from benchmarks import page
from benchmarks.support.child import Child, Daemon, python
from benchmarks.support.figures import summary
from benchmarks.support.hosts import free_tcp_ports
from benchmarks.support.publishing import Record, has_defaults, our_version

MEMBERS = (1, 50)  # of each of the two receivers
MESSAGE = {"type": "chat.line", "text": "x" * 100}
TIMEOUT_S = 300.0


async def worker(backend: str, config: str) -> None:
    from django.utils.module_loading import import_string

    layer = import_string(backend)(**json.loads(config))
    await layer.new_channel()
    print("ready", flush=True)

    async def read(channel: str, count: int) -> float:
        for _ in range(count):
            assert await layer.receive(channel) == MESSAGE
        return time.monotonic()

    readers: dict[str, asyncio.Task[float]] = {}
    while True:
        result = time.monotonic()
        match (await asyncio.to_thread(sys.stdin.readline)).split():
            case ["join", group, members, count]:
                for channel in [await layer.new_channel() for _ in range(int(members))]:
                    await layer.group_add(group, channel)
                    readers[channel] = asyncio.create_task(read(channel, int(count)))
            case ["send", group, count]:
                result = time.monotonic()
                for _ in range(int(count)):
                    await layer.group_send(group, MESSAGE)
            case ["finish", group]:
                result = max(await asyncio.gather(*readers.values()))
                while readers:
                    await layer.group_discard(group, readers.popitem()[0])
            case _:
                return
        print("result", result, flush=True)


def rate(workers: list[Child], group: str, members: int, count: int) -> float:
    sender, *receivers = workers
    for receiver in receivers:
        receiver.ask(f"join {group} {members} {count}", TIMEOUT_S)
    (start,) = sender.ask(f"send {group} {count}", TIMEOUT_S)
    return count / (max(receiver.ask(f"finish {group}", TIMEOUT_S)[0] for receiver in receivers) - start)


def rivals(stack: ExitStack, directory: str, capacity: int) -> dict[str, tuple[str, dict[str, Any]]]:
    server = shutil.which("redis-server")
    if server is None or importlib.util.find_spec("channels_redis") is None:
        print("left out: channels_redis, which needs `make bench-rivals`")
        return {}
    port = free_tcp_ports(1)[0]
    redis = Daemon("redis", [server, "--bind", "127.0.0.1", "--port", str(port), "--dir", directory, "--save", ""])
    stack.callback(redis.stop)
    redis.wait_for("Ready to accept connections")
    # The default timeout of redis-py would end the blocking reads of channels_redis.
    hosts = [{"host": "127.0.0.1", "port": port, "socket_timeout": None}]
    return {
        "redis": ("channels_redis.core.RedisChannelLayer", {"hosts": hosts, "capacity": capacity, "expiry": 600}),
        "redis_pubsub": ("channels_redis.pubsub.RedisPubSubChannelLayer", {"hosts": hosts}),
    }


def main(messages: int, rounds: int) -> dict[str, Any]:
    samples: dict[tuple[int, str], list[float]] = {}
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        ours = {"name": "web-{slot}@127.0.0.1", "slots": 3, "cookie": "a benchmark", "capacity": messages}
        ours |= {"data_dir": f"{directory}/web", "discovery_dir": f"{directory}/discovery"}
        layers = {"ours": ("barrel_p2p.contrib.channels.ChannelLayer", ours), **rivals(stack, directory, messages)}
        workers: dict[str, list[Child]] = {}
        for name, (backend, config) in layers.items():
            for _ in range(3):
                child = Child(name, python("group_send", "--worker", backend, json.dumps(config)))
                stack.callback(child.stop)
                child.wait_ready()
                workers.setdefault(name, []).append(child)
            rate(workers[name], "warm-up", 1, max(messages // 10, 1))
        for number in range(rounds):
            for members in MEMBERS:
                count = messages if members == 1 else max(messages // 10, 1)
                for name in layers:
                    sample = rate(workers[name], f"room-{number}-{members}", members, count)
                    samples.setdefault((members, name), []).append(sample)
    rows = [{"channels": 2 * members, "system": name, **summary(values)} for (members, name), values in samples.items()]
    packages = ["channels", *(["channels_redis", "redis"] if "redis" in layers else [])]
    versions = {"barrel_p2p": our_version()} | {package: version(package) for package in packages}
    return {"unit": "messages/s", "runs": rounds, "versions": versions, "rows": rows}


if __name__ == "__main__":
    if sys.argv[1:2] == ["--worker"]:
        uvloop.run(worker(*sys.argv[2:]))
        sys.exit()
    parser = argparse.ArgumentParser(description="Measures group_send of Django Channels beside channels_redis.")
    parser.add_argument("--messages", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--json", type=Path)
    given = parser.parse_args()
    record = Record("group_send", given.json, full_size=has_defaults(parser, given))
    figures = main(given.messages, given.rounds)
    print(page.group_send(figures))
    record.write(figures)
