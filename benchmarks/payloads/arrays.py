"""The CPU time of a pool call with the data of models, between two hosts. The data travels one way.

Each sample has two new OS processes, because what malloc has seen before changes the cost of large buffers. They are
measured as they start, and again *warm*: after each has freed 31 MiB, glibc keeps its memory, and page faults end.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import AsyncExitStack, ExitStack
from dataclasses import is_dataclass
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

import numpy

from benchmarks.messages.certificates import write_certificates
from benchmarks.payloads.array_systems import SYSTEMS, TIMEOUT_S, WORKS, Call, value_of
from benchmarks.support import event_loop
from benchmarks.support.child import Child, python
from benchmarks.support.figures import summary
from benchmarks.support.hosts import Network, switched

ROUNDS: Final = 3
SAMPLE_S: Final = 0.3
WARM_BYTES: Final = 31 << 20  # glibc adapts to freed blocks below 32 MiB.


def measure(figures: dict[str, Any], scale: float, rounds: int) -> None:
    """Add the rows of arrays to ``figures``."""
    systems = [name for name, system in SYSTEMS.items() if system.is_installed]
    figures["left_out"] |= {name: "it needs `make bench-rivals`" for name in SYSTEMS if name not in systems}
    if "zmq" in systems:
        figures["versions"]["pyzmq"] = version("pyzmq")
    samples = defaultdict(list)
    with switched(2) as network:
        figures["array_network"] = network.about
        for work in WORKS:
            for system in systems * min(rounds, ROUNDS):
                for figure, cpu_ms in _sample(network, system, work, SAMPLE_S * scale).items():
                    samples[figure, work, system].append(cpu_ms)
    for (figure, work, system), times_ms in samples.items():
        figures["rows"].append({"figure": figure, "work": work, "system": system, **summary(times_ms)})


def _sample(network: Network, system: str, work: str, seconds: float) -> dict[str, float]:
    here, there = network.hosts
    with tempfile.TemporaryDirectory() as directory, ExitStack() as programs:
        write_certificates(*(Path(directory, name) for name in ("ca", "certificate", "key")), [there.address])
        command = python("payloads.arrays", system, work, directory, there.address)
        environment = {"OPENBLAS_NUM_THREADS": "1"}  # Its idle threads spin.
        server = Child("server", [*there.inside, *command], env=environment)
        programs.callback(server.stop)
        (port,) = server.wait_ready(TIMEOUT_S)
        caller = Child("caller", [*here.inside, *command, port, here.address], env=environment)
        programs.callback(caller.stop)
        caller.wait_ready(TIMEOUT_S)

        def cpu_ms() -> float:
            caller.ask(f"call {seconds / 2}", TIMEOUT_S)
            began = server.cpu_seconds() + caller.cpu_seconds()
            (calls,) = caller.ask(f"call {seconds}", TIMEOUT_S)
            return 1000 * (server.cpu_seconds() + caller.cpu_seconds() - began) / calls

        cold_ms = cpu_ms()
        for child in (server, caller):
            child.ask("warm", TIMEOUT_S)
        warm_ms = cpu_ms()
        caller.ask("check", TIMEOUT_S)  # It comes last, because it frees large buffers.
        return {"array_ms": cold_ms, "warm_array_ms": warm_ms}


async def _call_for(call: Call, work: str, seconds: float) -> int:
    request = None if WORKS[work].is_reply else value_of(work)
    end = time.perf_counter() + seconds
    calls = 0
    while calls == 0 or time.perf_counter() < end:
        await asyncio.gather(*(call(request) for _ in range(WORKS[work].at_once)))
        calls += WORKS[work].at_once
    return calls


async def obey(name: str, work: str, directory: str, server: str, port: str = "", address: str = "") -> None:
    """Be the caller if the server's port is given, and otherwise the server."""
    system = SYSTEMS[name](work, Path(directory), server)
    async with AsyncExitStack() as stack:
        if port:
            call = await system.connect(stack, int(port), address)
        else:
            port = str(await system.serve(stack))
        gc.freeze()
        print("ready", port, flush=True)
        while True:
            calls = 0
            match (await asyncio.to_thread(sys.stdin.readline)).split():
                case ["call", seconds]:
                    calls = await _call_for(call, work, float(seconds))
                case ["warm"]:
                    bytes(WARM_BYTES)
                case ["check"]:
                    pair = (await call(None), value_of(work))
                    numpy.testing.assert_equal(*(vars(each) if is_dataclass(each) else each for each in pair))
                case _:
                    return
            print("result", calls, flush=True)


if __name__ == "__main__":
    event_loop.run(obey(*sys.argv[1:]))
