"""Run a test as a process of a Python node beside one Erlang node, over the carrier ``inet_tcp``."""

from __future__ import annotations

import asyncio
import functools
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from barrel_p2p import Node, receive, register, self_pid
from harness import needs
from harness.distribution.tcp_peer import tcp_node
from harness.erlang.nodes import Epmd, Erlang

PY = "py@127.0.0.1"


@asynccontextmanager
async def beside_erlang(epmd: Epmd, directory: Path, *flags: str, **options: Any) -> AsyncIterator[tuple[Node, Erlang]]:
    """``python_node`` with an Erlang node beside it, not connected yet."""
    with Erlang(epmd, "erl", *flags) as erlang:
        async with python_node(epmd, directory, **options) as node:
            yield node, erlang


@asynccontextmanager
async def python_node(epmd: Epmd, directory: Path, *, limit: float = 100, **options: Any) -> AsyncIterator[Node]:
    """Run a block as the process ``test`` of a Python node."""
    async with asyncio.timeout(limit), tcp_node(epmd, directory, **options) as node:
        register("test", self_pid())
        yield node


async def shell_of(erlang: Erlang) -> Any:
    """The pid of the process that evaluates expressions. The current process must be registered as ``test``."""
    await erlang.ask(f"{{test, '{PY}'}} ! {{shell, self()}}.")
    return (await receive(match=lambda m: isinstance(m, tuple) and m[0] == "shell", timeout=10))[1]


@functools.cache
def compiled(module: str) -> tempfile.TemporaryDirectory[str]:
    """The directory with the object file of a module of ``tests/interop/erlang``."""
    directory = tempfile.TemporaryDirectory()
    source = Path(__file__).parents[2] / "interop" / "erlang" / f"{module}.erl"
    subprocess.run([needs.program("erlc"), "-o", directory.name, str(source)], check=True)
    return directory


async def load(erlang: Erlang, module: str) -> None:
    """Load a module of ``tests/interop/erlang`` into the node. Compiling it takes longer than most tests, so it is done
    once."""
    directory = await asyncio.to_thread(compiled, module)
    assert await erlang.ask(f'code:load_abs("{directory.name}/{module}").') == f"{{module,{module}}}"
