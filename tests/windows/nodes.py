"""Windows nodes under Wine, for tests that run on Linux."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from subprocess import PIPE
from typing import Any

from barrel_p2p import Node
from harness.cluster import COOKIE
from harness.net.ports import reserve_port
from harness.os_process import Command
from harness.paths import ROOT
from windows import program

WINDOWS = "windows@127.0.0.1"
TIMEOUT = 60.0  # seconds; Wine is slow on a busy machine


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
    # Wine's server can keep the sockets of a killed process open. So the node gets a server that ends with it.
    script = 'echo $$; exec wine "$TEST_WINDOWS_PYTHON" "$@"'
    command = [ROOT / ".ci" / "wine", "in-namespace", "sh", "-c", script, "-", f"Z:{program.__file__}", settings]
    # Wine needs pipes as the standard streams, and uvloop would give it sockets.
    with await asyncio.to_thread(Command, WINDOWS, command, cwd=directory, stderr=PIPE) as wine:
        log = asyncio.create_task(asyncio.to_thread(wine.process.stderr.read))
        pid = int(await asyncio.to_thread(wine.line, "its start"))
        try:
            await asyncio.to_thread(wine.line, "its start")
            yield
        finally:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            print((await log).decode(errors="replace"), file=sys.stderr)
            await asyncio.to_thread(wine.process.wait)


async def ask(node: Node, function: str, *args: Any) -> Any:
    """Call a function of ``program.py``."""
    return await node.rpc(WINDOWS, "program", function, list(args), timeout=TIMEOUT)
