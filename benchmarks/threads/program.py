"""One side of a pair: ``server DIRECTORY`` or ``client DIRECTORY``. It prints its versions after ``ready``.

    gil                      1 if the GIL is on, or else 0
    jobs JOB RUNNER SECONDS  jobs per second, and the median and p99 of a quick call beside them, in ms
    calls CALLS SECONDS      the number of plain calls

Only a client takes the last two commands.
"""

from __future__ import annotations

import asyncio
import json
import platform
import sys
import sysconfig
from functools import partial
from typing import Any, Final

from barrel_p2p import GenServer, Node, method, offload
from benchmarks.support import event_loop
from benchmarks.support.figures import percentile
from benchmarks.support.program import call_rate, call_times, commands
from benchmarks.support.publishing import our_version
from benchmarks.threads import jobs

PARALLEL_JOBS: Final = 2
QUICK_CALL_PAUSE_S: Final = 0.002
CALL_TIMEOUT_S: Final = 60.0
RUNNERS: Final = {"thread": asyncio.to_thread, "offload": offload}
RECORDS: Final = [{"id": n, "name": f"row {n}", "tags": ["a", "b"], "score": n / 3} for n in range(100)]
#: The argument and the number of callers for each of ``plan.CALLS``.
CALLS: Final = {"call_1": (bytes(100), 1), "call_50": (bytes(100), 50), "call_dicts": (RECORDS, 1)}


class Server(GenServer):
    async def init(self) -> None:
        self._jobs = {"long": (jobs.compute, jobs.STEPS), "rows": (jobs.total, jobs.new_rows())}

    @method(concurrent=True)
    async def run_job(self, job: str, runner: str) -> int:
        return await RUNNERS[runner](*self._jobs[job])

    @method
    async def echo(self, value: Any) -> Any:
        return value


async def main(role: str, directory: str) -> None:
    folders = {"data_dir": f"{directory}/{role}", "discovery_dir": f"{directory}/discovery"}
    async with Node(f"{role}@127.0.0.1", cookie="a benchmark", offload_workers=PARALLEL_JOBS, **folders):
        if role == "server":
            await Server.start(name="server")
        server = Server.at(("server", "server@127.0.0.1"), timeout=CALL_TIMEOUT_S)
        print("ready", json.dumps(_versions()), flush=True)
        async for command in commands():
            print("result", *await _perform(command, server), flush=True)


def _versions() -> dict[str, str]:
    suffix = "t" if sysconfig.get_config_var("Py_GIL_DISABLED") else ""
    return {"python": platform.python_version() + suffix, "loop": event_loop.name(), "barrel_p2p": our_version()}


async def _perform(command: list[str], server: Server) -> list[float]:
    match command:
        case ["gil"]:
            return [int(sys.version_info < (3, 13) or sys._is_gil_enabled())]
        case ["jobs", job, runner, seconds]:
            return await _measure_jobs(server, job, runner, float(seconds))
        case ["calls", name, seconds]:
            argument, callers = CALLS[name]
            times = await call_times(partial(server.echo, argument), float(seconds), callers=callers)
            return [len(times)]
    raise ValueError(f"unknown command: {command}")


async def _measure_jobs(server: Server, job: str, runner: str, seconds: float) -> list[float]:
    rate, quick_calls = await asyncio.gather(
        call_rate(partial(server.run_job, job, runner), seconds, callers=PARALLEL_JOBS),
        call_times(partial(server.echo, 1), seconds, pause_s=QUICK_CALL_PAUSE_S),
    )
    return [rate, percentile(quick_calls, 0.5) * 1e3, percentile(quick_calls, 0.99) * 1e3]


if __name__ == "__main__":
    event_loop.run(main(*sys.argv[1:]))
