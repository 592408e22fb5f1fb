"""Starts the front and two workers on this machine, tries them, and serves until Ctrl-C."""

import argparse
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path
from urllib.parse import urlencode
from urllib.request import urlopen

import numpy

from model import model_folder

HERE = Path(__file__).resolve().parent
WORKERS = ["one@127.0.0.1", "two@127.0.0.1"]


def configure(with_elixir: bool) -> None:
    """All programs inherit these variables."""
    os.environ["MODEL_DIR"] = str(model_folder())
    os.environ["PYTHONPATH"] = str(HERE)
    os.environ["BARREL_CONTACT_NODES"] = "front@127.0.0.1"
    if with_elixir:  # Stock Elixir needs a cookie, and doesn't speak QUIC.
        os.environ.setdefault("BARREL_COOKIE", secrets.token_hex())
        os.environ["BARREL_PROTO_DIST"] = "inet_tcp"
        os.environ["BARREL_START_EPMD"] = "true"


def start(stack: ExitStack, *words: str) -> subprocess.Popen[bytes]:
    # In a session of its own, a program gets one signal from here, and no second one from Ctrl-C.
    program = subprocess.Popen([sys.executable, "-m", *words, "--log-level", "warning"], start_new_session=True)
    stack.callback(program.wait)
    stack.callback(program.terminate)
    return program


def wait_for_workers(url: str, names: list[str], programs: list[subprocess.Popen[bytes]]) -> None:
    while all(program.poll() is None for program in programs):
        with suppress(OSError), urlopen(f"{url}/workers") as answer:
            if set(names) <= set(json.load(answer)):
                return
        time.sleep(0.2)
    sys.exit("A program has failed to start. Its error is above.")


def embed(url: str, text: str) -> list[float]:
    with urlopen(f"{url}/embed?{urlencode({'text': text})}") as answer:
        return json.load(answer)


def serve(stack: ExitStack, port: int, with_elixir: bool) -> None:
    url = f"http://127.0.0.1:{port}"
    front = start(stack, "uvicorn", "front:app", "--port", str(port))
    wait_for_workers(url, [], [front])
    workers = [start(stack, "barrel_p2p.cli", "start", name, "--app", "worker:main") for name in WORKERS]
    wait_for_workers(url, WORKERS, [front, *workers])
    tea = embed(url, "green tea")
    for text in ("a hot drink", "a flat tyre"):
        print(f"The similarity of 'green tea' and {text!r} is {numpy.dot(tea, embed(url, text)):.2f}", flush=True)
    if with_elixir:
        subprocess.run(["elixir", "--name", "shop@127.0.0.1", HERE / "ask.exs"], check=True)
    print(f"The workers have the process ids {workers[0].pid} and {workers[1].pid}.")
    print(f"Try {url}/embed?text=tea, also after `kill -9` of a worker. Ctrl-C stops all.", flush=True)
    front.wait()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8000)
    parser.add_argument("--elixir", action="store_true", help="connect over TCP, and call the pool from Elixir too")
    arguments = parser.parse_args()
    if arguments.elixir and not shutil.which("elixir"):
        parser.error("--elixir needs Elixir: install it with your package manager")
    configure(arguments.elixir)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with suppress(KeyboardInterrupt), ExitStack() as stack:
        serve(stack, arguments.port, arguments.elixir)


if __name__ == "__main__":
    main()
