"""What an Erlang node knows of its channels, and how it ends them.

Its awkward habits:

- It ignores a closed port. So it keeps the channel to a killed run, even after the node has restarted.
- A call on such a channel times out.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from barrel_p2p.term.types import Atom, Pid, Reference

if TYPE_CHECKING:
    from .link import Link
    from .node import ForeignNode

MONITOR_P: Final = 19
NOBODY: Final = Atom("imitation_nobody")  # Any peer reports at once that this name has no process.


class Channels:
    """The latest link to each peer. ``lost`` hears of each link that ``disconnect_node`` ends.

    Attributes:
        calls: The result of each ``rpc:call`` so far, with its node.
    """

    def __init__(self, node: ForeignNode, lost: Callable[[Link], None]) -> None:
        self._node = node
        self._lost = lost
        self._links: dict[Atom, tuple[Link, Pid]] = {}
        self._questions: dict[Reference, asyncio.Event] = {}
        self.calls: list[tuple[Atom, Any]] = []

    def linked(self, link: Link) -> None:
        self._links[Atom(link.peer)] = (link, self._node.pid())

    def closed(self, link: Link) -> None:
        if link.peer in self._links and self._links[link.peer][0] is link:
            del self._links[link.peer]

    def nodes(self) -> list[Atom]:
        """``erlang:nodes/0``."""
        return list(self._links)

    def system_info(self, item: Atom) -> list[tuple[Atom, Pid]]:
        """``erlang:system_info(dist_ctrl)``."""
        assert item == "dist_ctrl"
        return [(peer, controller) for peer, (_, controller) in self._links.items()]

    def disconnect_node(self, peer: Atom) -> bool:
        if peer not in self._links:
            return False
        link, _ = self._links[peer]
        link.disconnect()
        self._lost(link)
        return True

    async def call(self, peer: Atom, module: Atom, function: Atom, arguments: list[Any], timeout_ms: int) -> Any:
        """``rpc:call/5`` of ``erlang:node/0``. A monitor takes the place of the call, and makes the same round trip."""
        assert (module, function, arguments) == ("erlang", "node", [])
        result: Any = (Atom("badrpc"), Atom("nodedown"))
        if peer in self._links:
            link, controller = self._links[peer]
            reference = self._node.ref()
            answered = self._questions[reference] = asyncio.Event()
            link.send((MONITOR_P, controller, NOBODY, reference))
            try:
                await asyncio.wait_for(answered.wait(), timeout_ms / 1000)
                result = peer
            except TimeoutError:
                result = (Atom("badrpc"), Atom("timeout"))
        self.calls.append((peer, result))
        return result

    def took_answer(self, reference: Reference) -> bool:
        """Whether a monitor that has fired was that of a ``call``."""
        answered = self._questions.pop(reference, None)
        if answered is not None:
            answered.set()
        return answered is not None
