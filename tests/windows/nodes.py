"""Windows nodes under Wine, for tests that run on Linux."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from subprocess import PIPE, Popen
from typing import Any

from barrel_p2p import Node
from harness.cluster import COOKIE
from harness.net.ports import reserve_port
from windows import program

WINDOWS = "windows@127.0.0.1"
PATIENCE = 60.0  # seconds; Wine is slow on a busy machine


def addresses(*names: str) -> dict[str, dict[str, Any]]:
    """The options with which these nodes find each other. As on different machines, they share no files."""
    ports = {name: reserve_port() for name in names}
    peers = {f"{name}@127.0.0.1": ("127.0.0.1", port) for name, port in ports.items()}
    return {name: {"listen_port": port, "peers": peers} for name, port in ports.items()}


@asynccontextmanager
async def windows_node(directory: Path, **options: Any) -> AsyncIterator[None]:
    """Run ``program.py`` in a working directory. The end of the block kills it with SIGKILL."""
    assert "TEST_WINDOWS_PYTHON" in os.environ, "these tests need Wine: run them with `make test-windows`"
    settings = json.dumps({"name": WINDOWS, "cookie": COOKIE, **options})
    # Debian's Wine looks for its server in TMPDIR, which the tests have changed.
    command = ["env", "-u", "TMPDIR", "wine", os.environ["TEST_WINDOWS_PYTHON"], f"Z:{program.__file__}", settings]
    # Wine needs pipes as the standard streams, and uvloop would give it sockets.
    with await asyncio.to_thread(Popen, command, cwd=directory, stdin=PIPE, stdout=PIPE, stderr=PIPE) as process:
        log = asyncio.create_task(asyncio.to_thread(process.stderr.read))
        try:
            assert await asyncio.to_thread(process.stdout.readline), "the Windows node didn't start"
            yield
        finally:
            process.kill()
            print((await log).decode(errors="replace"), file=sys.stderr)


async def ask(node: Node, function: str, *args: Any) -> Any:
    """Call a function of ``program.py``."""
    return await node.rpc(WINDOWS, "program", function, list(args), timeout=PATIENCE)
