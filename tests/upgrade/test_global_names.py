"""Global names work at each step of a rolling upgrade from the last release."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import permutations
from pathlib import Path

from upgrade.releases import TODAY, Release
from upgrade.running import Program, addresses

NAMES = ["jobs-berlin@127.0.0.1", "jobs-lisbon@127.0.0.1", "jobs-osaka@127.0.0.1"]


def test_global_names_work_during_a_rolling_upgrade(tmp_path: Path, last_release: Release) -> None:
    peers = addresses(NAMES)

    def start(release: Release, name: str) -> Program:
        options = {"listen_port": peers[name][1], "peers": peers, "contact_nodes": NAMES}
        return stack.enter_context(Program(release, "singletons.py", tmp_path, name, **options))

    def ask_all(*command: object) -> set[object]:
        return set(threads.map(lambda program: program.ask(*command), running.values()))

    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        running = {name: start(last_release, name) for name in NAMES}
        ask_all("meet", NAMES)
        for name, program in running.items():
            assert program.ask("start", f"manager of {name}") == name
        for upgraded in NAMES:
            running[upgraded].stop()
            running[upgraded] = start(TODAY, upgraded)
            ask_all("meet", NAMES)
            for name in NAMES:
                assert running[upgraded].ask("start", f"manager of {name}") == name
                ask_all("finds", f"manager of {name}", name)
            for taker, remover in permutations(running.values(), 2):
                [winner] = ask_all("start", "scheduler")
                ask_all("finds", "scheduler", winner)
                taker.ask("take_over", "scheduler")
                ask_all("finds", "scheduler", taker.name)
                remover.ask("remove", "scheduler")
                ask_all("finds", "scheduler", None)
