"""``barrel_p2p.run``: whole programs, as real OS processes."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from harness.net.wire import skip_without_namespaces

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, sys, time
import barrel_p2p

if sys.argv[1] == "asyncio":
    sys.modules["uvloop"] = None  # as if it were not installed

class Till(barrel_p2p.GenServer):
    async def init(self):
        self.continue_("open")

    async def handle_continue(self, _):
        raise ValueError("no change")

async def main(node):
    try:
        print(node.name, type(asyncio.get_running_loop()).__module__.partition(".")[0], flush=True)
        match sys.argv[2]:
            case "return": return 7
            case "raise": raise ValueError("bad day")
            case "exit": sys.exit(3)
            case "link":
                await Till.start_link(name="till")
                await barrel_p2p.receive()
            case "supervise":
                await barrel_p2p.Supervisor.start_link([barrel_p2p.ChildSpec("till", Till)])
                await barrel_p2p.receive()
            case "wait": await barrel_p2p.receive()
            case "blocked": time.sleep(60)
            case "thread": await asyncio.to_thread(input)
            case "raise beside a thread":
                asyncio.get_running_loop().run_in_executor(None, input)
                raise ValueError("bad day")
    finally:
        await asyncio.sleep(0.01)
        print("cleaned up", flush=True)

if __name__ == "__main__":
    result = barrel_p2p.run(main, "bob@127.0.0.1", cookie="secret", data_dir="bob", discovery_dir="found")
    print("result", result)
"""


def started(directory: Path, loop: str, what: str, *before: str) -> subprocess.Popen[str]:
    program = subprocess.Popen(
        [*before, sys.executable, "-c", PROGRAM, loop, what],
        cwd=directory,
        stdin=subprocess.PIPE,  # without input, and not at its end
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert program.stdout is not None
    assert program.stdout.readline() == f"bob@127.0.0.1 {loop}\n"
    return program


def output_of(program: subprocess.Popen[str]) -> tuple[str, str]:
    """The rest of what it prints. ``communicate`` would miss what ``started`` has read with the first line."""
    assert program.stdout is not None and program.stderr is not None
    with program:
        return program.stdout.read(), program.stderr.read()


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_program_ends_with_its_main_function(loop: str, tmp_path: Path) -> None:
    out, errors = output_of(started(tmp_path, loop, "return"))
    assert (out, errors) == ("cleaned up\nresult 7\n", "")

    failed = started(tmp_path, loop, "raise")
    out, errors = output_of(failed)
    assert failed.returncode == 1 and out == "cleaned up\n"
    assert errors.count("ValueError: bad day") == 1

    for what, end in [
        ("link", "Exit: the linked process till (Till) ended: ValueError: no change (<string>:"),
        (
            "supervise",
            "Exit: the linked process Supervisor ended: shutdown, because its child 'till' crashed",
        ),
    ]:
        crashed = started(tmp_path, loop, what)
        out, errors = output_of(crashed)
        assert crashed.returncode == 1 and out == "cleaned up\n" and end in errors

    ended = started(tmp_path, loop, "exit")
    assert output_of(ended) == ("cleaned up\n", "") and ended.returncode == 3
    assert not list((tmp_path / "found").iterdir())


@pytest.mark.parametrize(("loop", "number"), [("asyncio", signal.SIGTERM), ("uvloop", signal.SIGINT)])
def test_a_signal_stops_a_program_in_order(loop: str, number: signal.Signals, tmp_path: Path) -> None:
    program = started(tmp_path, loop, "wait")
    program.send_signal(number)
    assert output_of(program) == ("cleaned up\nresult None\n", "") and program.returncode == 0


def test_a_thread_that_waits_for_input_does_not_hold_up_the_end(tmp_path: Path) -> None:
    program = started(tmp_path, "asyncio", "thread")
    program.send_signal(signal.SIGINT)
    assert program.wait(30) == 0
    out, errors = output_of(program)
    assert out == "cleaned up\n" and "a function of asyncio.to_thread still runs" in errors


def test_an_exception_of_main_is_logged_while_a_thread_still_runs(tmp_path: Path) -> None:
    program = started(tmp_path, "asyncio", "raise beside a thread")
    assert "its main function has raised ValueError('bad day') in <string>, line" in program.stderr.readline()
    assert program.poll() is None
    program.stdin.close()
    output_of(program)
    assert program.returncode == 1


def test_sigterm_stops_the_first_process_of_a_container(tmp_path: Path) -> None:
    """The kernel gives it no signal that it doesn't catch."""
    skip_without_namespaces()
    outside = started(tmp_path, "asyncio", "wait", "unshare", "--pid", "--fork")
    children = Path(f"/proc/{outside.pid}/task/{outside.pid}/children").read_text().split()
    os.kill(int(children[0]), signal.SIGTERM)
    assert output_of(outside) == ("cleaned up\nresult None\n", "")


def test_sigterm_ends_the_first_process_of_a_container_while_it_imports_its_app(tmp_path: Path) -> None:
    skip_without_namespaces()
    (tmp_path / "shop.py").write_text("import time\nprint('importing', flush=True)\nwhile True: time.sleep(0.01)\n")
    command = [sys.executable, "-m", "barrel_p2p.cli", "start", "shop@127.0.0.1", "--app", "shop:main"]
    words = ["unshare", "--pid", "--kill-child", *command, "--cookie", "secret"]
    with subprocess.Popen(words, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as outside:
        try:
            assert outside.stdout.readline() == "importing\n"
            os.kill(int(Path(f"/proc/{outside.pid}/task/{outside.pid}/children").read_text()), signal.SIGTERM)
            assert outside.wait(60) == 128 + signal.SIGTERM
        finally:
            outside.kill()


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_second_signal_ends_a_program_that_is_blocked(loop: str, tmp_path: Path) -> None:
    program = started(tmp_path, loop, "blocked")
    status = None
    while status is None:  # two signals at the same moment would count as one
        program.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            status = program.wait(0.1)
    assert status == 128 + signal.SIGINT
    output_of(program)
