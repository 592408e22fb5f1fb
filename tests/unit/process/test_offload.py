"""``offload``: results, errors and deaths of functions in worker processes."""

from __future__ import annotations

import asyncio
import math
import multiprocessing
import os
import signal
import subprocess
import sys
import time
import traceback
from pathlib import Path

import pytest

from barrel_p2p import Atom, WorkerDied, exit, offload, spawn_monitor
from barrel_p2p.process import workers
from barrel_p2p.process.api import receive
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.support.executors import in_thread
from harness.process import jobs
from harness.waiting import block_until, until

pytestmark = pytest.mark.slow


ENVIRON = os.environ | {"PYTHONPATH": os.pathsep.join(filter(None, sys.path))}


def is_alive(pid: int) -> bool:
    if sys.platform == "win32":
        import win32process

        return pid in win32process.EnumProcesses()
    if sys.platform == "darwin":
        return subprocess.getoutput(f"ps -o state= -p {pid}").strip()[:1] not in ("", "Z")
    try:
        return Path(f"/proc/{pid}/stat").read_text().split()[2] != "Z"
    except (FileNotFoundError, ProcessLookupError):
        return False


@pytest.mark.free_threaded
async def test_a_job_that_is_cancelled_just_after_its_answer_spares_the_next_job(monkeypatch) -> None:
    pool = workers.Workers(1)
    late = workers.Job(pool, abs, (-1,))
    ask = workers._Worker.ask

    def ask_and_cancel(worker, job):
        answer = ask(worker, job)
        late.cancel()
        return answer

    monkeypatch.setattr(workers._Worker, "ask", ask_and_cancel)
    try:
        assert await in_thread(late.run) == 1
        assert await in_thread(workers.Job(pool, abs, (-2,)).run) == 2
    finally:
        pool.stop()


@pytest.mark.free_threaded
async def test_a_job_starts_a_worker_if_another_thread_takes_the_last_idle_one() -> None:
    class Contended(list):
        def pop(self):
            self.clear()  # The other thread was faster.
            return super().pop()

    pool = workers.Workers(2)
    pool.idle = Contended([None])
    try:
        assert await in_thread(workers.Job(pool, abs, (-1,)).run) == 1
    finally:
        pool.stop()


@pytest.mark.free_threaded
async def test_jobs_and_their_ends(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def started(name: str) -> int:
        """The worker of a job that never ends."""
        file = tmp_path / name
        await until(lambda: file.exists() and file.read_text() != "")
        return int(file.read_text())

    runtime = Runtime(Atom("a@h"), 1)
    with runtime.block():
        assert await asyncio.gather(*(offload(math.factorial, n) for n in range(5))) == [1, 1, 2, 6, 24]
        assert await offload(os.getpid) != os.getpid()

        with pytest.raises(ValueError, match="bad day") as raised:
            await offload(jobs.fail, "value")
        assert "in fail" in "".join(traceback.format_exception(raised.value)), "the traceback of the worker"
        with pytest.raises(RuntimeError, match="Picky: bad day"):
            await offload(jobs.fail, "picky")

        if sys.platform != "win32":
            assert signal.SIGINT in await offload(signal.pthread_sigmask, signal.SIG_BLOCK, ())
            with pytest.raises(WorkerDied, match=r"die was killed .* when memory runs out") as died:
                await offload(jobs.die, "killed")
            assert died.value.status == -9
        with pytest.raises(WorkerDied, match="die ended its worker with status 4"):
            await offload(jobs.die, "exit")

        two = 2
        assert await offload(lambda: two + 2) == 4
        monkeypatch.setitem(sys.modules, "cloudpickle", None)
        with pytest.raises(TypeError, match=r"can't send .*<lambda> to a worker.* install cloudpickle"):
            await offload(lambda: None)
        with pytest.raises(TypeError, match="the result of unpicklable can't be pickled"):
            await offload(jobs.unpicklable)
        with pytest.raises(TypeError, match="needs a plain function"):
            await offload(asyncio.sleep, 1)

        pid, _ = spawn_monitor(offload, jobs.work_for_ever, tmp_path / "signalled")
        worker = await started("signalled")
        exit(pid, "shutdown")
        assert (await receive(timeout=10))[4] == "shutdown"
        await until(lambda: not is_alive(worker))

        pid, _ = spawn_monitor(offload, jobs.work_for_ever, tmp_path / "stopped")
        worker = await started("stopped")
    await runtime.stop()
    await until(lambda: not is_alive(worker))


PROGRAM = """
import asyncio, math, sys
from harness.process import jobs
from barrel_p2p import Node, offload
from pathlib import Path

async def main():
    async with Node("alice@127.0.0.1", cookie="secret", data_dir="alice", discovery_dir=None):
        print(await offload(*(jobs.work_for_ever, Path("pid")) if sys.argv[1:] else (math.sqrt, 4)))

"""


TYPED = """
import asyncio, dataclasses, time
from barrel_p2p import Node, offload

@dataclasses.dataclass
class Square:
    side: int

def larger(square):
    time.sleep(0.05)
    if square.side > 2: raise Huge(square.side)
    return Square(square.side + 1)

class Huge(Exception): pass

async def main():
    options = dict(cookie="secret", data_dir="alice", discovery_dir=None)
    async with Node("alice@127.0.0.1", offload_workers=1, **options) as node:
        print(await asyncio.gather(offload(larger, Square(1)), offload(larger, Square(2))) == [Square(2), Square(3)])
        print(len(node._runtime.workers.idle), "worker")
        try: await offload(larger, Square(3))
        except Huge as error: print(repr(error))

asyncio.run(main())
"""


def test_functions_and_classes_that_were_typed_at_a_prompt(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-i"], input=TYPED, cwd=tmp_path, env=ENVIRON, capture_output=True, text=True, timeout=60
    )
    assert done.stdout == "True\n1 worker\nHuge(3)\n", done.stderr


def test_a_program_without_a_guard_is_told_of_it(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM + "asyncio.run(main())")
    done = subprocess.run(
        [sys.executable, "program.py"], cwd=tmp_path, env=ENVIRON, capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 1
    assert "ConfigError: a worker process imported the main module, which started a node" in done.stderr
    assert "WorkerDied: the worker for sqrt ended with status 1 before it was ready" in done.stderr


def test_no_worker_outlives_a_killed_node(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(PROGRAM + 'if __name__ == "__main__":\n    asyncio.run(main())')
    file = tmp_path / "pid"
    with subprocess.Popen([sys.executable, "program.py", "for ever"], cwd=tmp_path, env=ENVIRON) as program:
        try:
            block_until(lambda: file.exists() and file.read_text() != "")
        finally:
            program.kill()
        block_until(lambda: not is_alive(int(file.read_text())))


def assert_only_the_escaped_program_runs(file: Path) -> None:
    member, escaped = map(int, file.read_text().split())
    try:
        block_until(lambda: not is_alive(member))
        assert is_alive(escaped)
    finally:
        os.kill(escaped, signal.SIGKILL)


@pytest.mark.unix("it has no process groups")
@pytest.mark.parametrize("end", ["cancel", "stop", "stop when idle", "death"])
async def test_the_programs_of_a_job_end_with_its_worker(tmp_path: Path, end: str) -> None:
    file, runtime = tmp_path / "pids", Runtime(Atom("a@h"), 1)
    with runtime.block():
        then = {"stop when idle": "returns", "death": "dies"}.get(end, "waits")
        pid, _ = spawn_monitor(offload, jobs.convert, file, then)
        await until(lambda: file.exists() and file.read_text() != "")
        if end == "cancel":
            exit(pid, "shutdown")
        if end != "stop":
            await receive(timeout=60)
        if end in ("cancel", "death"):
            await asyncio.to_thread(assert_only_the_escaped_program_runs, file)
    await runtime.stop()
    if end.startswith("stop"):
        assert_only_the_escaped_program_runs(file)


@pytest.mark.unix("it has no process groups")
@pytest.mark.parametrize(("then", "portable"), [("waits", "0"), ("holds the GIL", "0"), ("holds the GIL", "1")])
def test_a_worker_and_its_programs_end_with_a_killed_node(tmp_path: Path, then: str, portable: str) -> None:
    (tmp_path / "program.py").write_text(FORKS)
    file, environ = tmp_path / "pids", ENVIRON | {"_BARREL_PORTABLE": portable}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "program.py", then], cwd=tmp_path, env=environ, **pipes) as program:
        try:
            worker = int(program.stdout.readline())
            block_until(lambda: file.exists() and file.read_text() != "")
        finally:
            program.kill()
        try:
            assert_only_the_escaped_program_runs(file)
            block_until(lambda: not is_alive(worker))
        finally:
            if is_alive(worker):
                os.killpg(worker, signal.SIGKILL)


FORKS = """
import asyncio, os, sys
from pathlib import Path
from barrel_p2p import Node, offload
from harness.process import jobs

async def main():
    async with Node("alice@127.0.0.1", cookie="secret", data_dir="alice", discovery_dir=None):
        print(await offload(os.getpid), flush=True)
        if not os.fork():  # This child outlives the node, until the test closes its input.
            os.read(0, 1)
            os._exit(0)
        await offload(jobs.convert, Path("pids"), sys.argv[1])

if __name__ == "__main__":
    asyncio.run(main())
"""


INHERITS = """
import asyncio, ctypes, os, signal, subprocess
from pathlib import Path
from barrel_p2p import Node, offload
from harness.process import jobs
from harness.waiting import until

PR_SET_CHILD_SUBREAPER = 36  # Orphans come to this process, as they do to process 1.

async def main():
    assert ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) == 0
    own = subprocess.Popen(["sh", "-c", "exit 7"])
    files = [Path(then) for then in ("waits", "dies", "returns")]
    async with Node("alice@127.0.0.1", cookie="secret", data_dir="alice", discovery_dir=None):
        for file in files:
            job = asyncio.create_task(offload(jobs.convert, file, file.name))
            await until(lambda: file.exists() and file.read_text())
            if file.name == "waits":
                job.cancel()
            await asyncio.gather(job, return_exceptions=True)
    for file in files:
        member, escaped = map(int, file.read_text().split())
        os.kill(escaped, signal.SIGKILL)
        await until(lambda: not Path(f"/proc/{member}").exists())
        assert os.waitpid(escaped, 0) == (escaped, signal.SIGKILL)
    print(own.wait())

if __name__ == "__main__":
    asyncio.run(main())
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has subreapers")
def test_a_node_that_inherits_orphans_reaps_what_it_has_killed_and_nothing_else(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(INHERITS)
    words = [sys.executable, "program.py"]
    done = subprocess.run(words, cwd=tmp_path, env=ENVIRON, capture_output=True, text=True, timeout=100)
    assert done.stdout == "7\n", done.stderr


IN_A_DAEMON = """
import asyncio, contextlib, threading, time
from pathlib import Path
from barrel_p2p import Node, WorkerDied, offload
from barrel_p2p.support.executors import in_own_thread, in_thread
from harness.process import jobs
from harness.waiting import block_until

async def serve():
    async with Node("alice@127.0.0.1", cookie="secret", data_dir="alice", discovery_dir=None):
        hung_disk = [in_thread(time.sleep, 600), asyncio.create_task(in_own_thread(time.sleep, 600))]
        while True:
            with contextlib.suppress(WorkerDied):
                await offload(jobs.work_for_ever, Path("pid"))

if __name__ == "__main__":
    threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
    block_until(lambda: Path("pid").exists() and Path("pid").read_text())
"""


def test_neither_a_job_nor_a_disk_keeps_a_program_alive_whose_node_runs_in_a_daemon_thread(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(IN_A_DAEMON)
    subprocess.run([sys.executable, "program.py"], cwd=tmp_path, env=ENVIRON, timeout=60, check=True)
    block_until(lambda: not is_alive(int((tmp_path / "pid").read_text())))


DECODES_IN_A_DAEMON = """
import asyncio, threading, time
from barrel_p2p import Node, sendable

has_begun = threading.Event()

def load_for_ever(_):
    has_begun.set()
    time.sleep(600)

@sendable("Offload.Slow", dump=lambda _: {}, load=load_for_ever)
class Slow:
    pass

async def serve():
    options = {"cookie": "secret", "discovery_dir": None, "listen_port": 0}
    async with Node("a@127.0.0.1", data_dir="a", **options) as a, Node("b@127.0.0.1", data_dir="b", **options) as b:
        await a.connect(b.name, b.listen_address)
        await a.rpc(b.name, "app", "take", [Slow(), [None] * 40_000], timeout=600)

threading.Thread(target=asyncio.run, args=(serve(),), daemon=True).start()
assert has_begun.wait(50)
"""


def test_nor_does_the_decoding_of_a_heavy_message(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", DECODES_IN_A_DAEMON], cwd=tmp_path, env=ENVIRON, timeout=60, check=True)


SIGTERM = """
import asyncio, os, signal, subprocess
from barrel_p2p import Node, offload

def signalled():
    os.kill(os.getpid(), signal.SIGTERM)
    child = subprocess.Popen(["sleep", "60"])
    child.terminate()
    return child.wait()

async def main():
    node = Node("alice@127.0.0.1", cookie="secret", data_dir="alice", discovery_dir=None)
    await node.start()  # and no stop: the exit must end the worker
    signal.signal(signal.SIGTERM, lambda *_: None)
    job = asyncio.create_task(offload(signalled, node=node))
    while not (node._runtime.workers and node._runtime.workers.busy) and not job.done():
        await asyncio.sleep(0.001)
    os.killpg(0, signal.SIGTERM)  # while the worker starts
    print(await job)

if __name__ == "__main__":
    asyncio.run(main())
"""


@pytest.mark.unix("no other program can send SIGTERM")
def test_sigterm_ends_no_worker_but_the_programs_that_it_starts(tmp_path: Path) -> None:
    (tmp_path / "program.py").write_text(SIGTERM)
    words = [sys.executable, "program.py"]
    done = subprocess.run(words, cwd=tmp_path, capture_output=True, text=True, timeout=60, start_new_session=True)
    assert (done.stdout, done.returncode) == ("-15\n", 0), done.stderr


def with_own_workers(start_method):
    with multiprocessing.get_context(start_method).Pool(1) as pool:
        root = pool.apply(math.sqrt, (4,))
        pool.apply_async(time.sleep, (600,))  # The end of the block must terminate it.
    return root


@pytest.mark.parametrize("start_method", multiprocessing.get_all_start_methods())
async def test_a_function_may_start_and_end_processes(as_process, start_method):
    assert await offload(with_own_workers, start_method) == 2
