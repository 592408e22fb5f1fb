"""Run a test as a process of a Python node, Alice, beside a foreign node (``tests/foreign``)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from barrel_p2p import Atom, Node, receive
from foreign import ForeignNode, Link
from harness.waiting import until

ALICE, ERL = Atom("alice@127.0.0.1"), Atom("erl@127.0.0.1")
COOKIE = "foreign cookie"


@asynccontextmanager
async def as_alice(directory: Path, **options: Any) -> AsyncIterator[Node]:
    """Run a block as a process of Alice. ``options`` are those of ``Node``."""
    if not isinstance(asyncio.get_running_loop(), asyncio.SelectorEventLoop):
        raise RuntimeError("mark the test with asyncio_loop; run_loop says why")
    setup = {"cookie": COOKIE, "data_dir": directory / "alice", "discovery_dir": None, **options}
    async with asyncio.timeout(90), Node(ALICE, **setup) as alice:
        yield alice


def run_loop(main: Coroutine[Any, Any, None]) -> None:
    """Run nodes and their stand-ins on asyncio's own loop.

    Erlang must not find two messages of the handshake in one read, so our node pauses between them. After a stall,
    uvloop sends the second message before the stand-in in the same loop has read the first one.
    """
    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(main)


@asynccontextmanager
async def beside_foreign(
    directory: Path,
    dialer: str = "alice",
    *,
    behaviour: dict[str, Any] | None = None,
    healthy: bool = True,
    **options: Any,
) -> AsyncIterator[tuple[Node, ForeignNode, Link]]:
    """Run a block with Alice, a foreign node, and the channel between them.

    Args:
        dialer: The node that dials, ``alice`` or ``erl``.
        behaviour: Options of the foreign node.
        healthy: Whether to check that Alice did nothing that an Erlang node can't stand.
        options: Those of Alice.
    """
    async with as_alice(directory, **options) as alice, ForeignNode(ERL, cookie=COOKIE, **behaviour or {}) as erl:
        channel = await connect(alice, erl, dialer)
        yield alice, erl, channel
        assert channel.broken == [] or not healthy


async def connect(alice: Node, erl: ForeignNode, dialer: str = "alice") -> Link:
    """A channel between the two. Afterwards both know each other's address."""
    if dialer == "alice":
        await alice.connect(erl.name, await erl.listen())
        return await erl.accepted()
    alice.monitor_nodes()
    channel = await erl.dial(ALICE, alice.listen_address)
    assert await receive(timeout=5) == ("nodeup", erl.name)
    alice.monitor_nodes(False)
    return channel


async def meet(alice: Node, erl: ForeignNode, *, as_neighbour: bool = True) -> None:
    """Make the foreign node a member of Alice's cluster."""
    erl.library.join()
    await connect(alice, erl)
    if as_neighbour:
        await alice.join(erl.name)
        await until(lambda: alice.name in erl.library.neighbours)
    else:
        erl.library.refuses[alice.name] = 0
    erl.library.tell_members(alice.name)
    await until(lambda: erl.name in alice.members())
