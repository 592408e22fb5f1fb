"""The program's side of ``upgrade.running``: commands come on standard input, and results go to standard output."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import sys
import time
import traceback

PATIENCE = 60.0  # seconds; a busy machine must not make anything fail


def settings() -> dict:
    """Start the log, and return the options of the node."""
    logging.basicConfig(level="INFO", format="%(levelname)s %(name)s %(asctime)s %(message)s")
    options = json.loads(sys.argv[1])
    options["peers"] = {name: tuple(address) for name, address in options.get("peers", {}).items()}
    follow_test_clock()
    if "TEST_LASTING_CERTIFICATES" in os.environ:
        prolong_certificates()
    return options


def follow_test_clock() -> None:
    if "TEST_CLOCK_BEHIND_S" in os.environ:
        set_clock_back(float(os.environ["TEST_CLOCK_BEHIND_S"]) / 86_400)


def set_clock_back(days: float) -> None:
    """Tombstones last for up to a day, and the time of those of reminders is no option."""
    time_ns = time.time_ns
    time.time_ns = lambda: time_ns() - round(days * 86_400e9)
    time.time = lambda: time.time_ns() / 1e9


def prolong_certificates() -> None:
    """A node checks its certificate by the real clock, and would replace that of a fixture after a year."""
    from cryptography.x509 import CertificateBuilder

    not_valid_after = CertificateBuilder.not_valid_after
    CertificateBuilder.not_valid_after = lambda builder, end: not_valid_after(builder, end.replace(2400))


async def obey(program: object) -> None:
    """Run the methods of ``program`` that the test names, until the test closes the input or dies."""
    lines = asyncio.StreamReader(limit=1 << 24)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    print("ready", flush=True)
    while line := await lines.readline():
        method, arguments = json.loads(line)
        try:
            answer = {"result": await getattr(program, method)(*arguments)}
        except Exception:
            answer = {"error": traceback.format_exc()}
        print(json.dumps(answer), flush=True)


async def until(condition, what: str, seconds: float = PATIENCE) -> None:
    """Poll a condition that no event announces."""
    deadline = asyncio.get_running_loop().time() + seconds
    while not condition():
        assert asyncio.get_running_loop().time() < deadline, f"waited {seconds:g} s in vain until {what}"
        await asyncio.sleep(0.05)


async def reminders_of(node, kind: str, key) -> list[str]:
    """The names that ``barrel entities show`` prints. No public method has them."""
    from barrel_p2p.entities.admin.wire import RemindersOf
    from barrel_p2p.entities.keys import Key

    return sorted(name for name, _ in (await node.entities._admin.ask(kind, None, RemindersOf(Key(key).row()))).due)
