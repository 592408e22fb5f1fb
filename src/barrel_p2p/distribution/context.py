"""The interfaces between a node and its services.

A service gets time, randomness, its peers and its disk from its ``ServiceContext`` alone. So the simulator can run the
service itself, and the same seed gives the same run.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Hashable, Mapping
from contextlib import AbstractAsyncContextManager
from random import Random
from typing import Any, Protocol

from barrel_p2p.disk.disk import Disk
from barrel_p2p.disk.listing import Listing
from barrel_p2p.distribution.channel import Channel, Urgency
from barrel_p2p.distribution.connect.connections import PeerListener
from barrel_p2p.distribution.remote.exports import Exports
from barrel_p2p.metrics.telemetry import Telemetry
from barrel_p2p.net.discovery.slots import Slot
from barrel_p2p.options import Options
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.support.clock import Calendar, Clock
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Atom


class ServiceContext(Clock, Protocol):
    """The world of one incarnation of a node. ``now`` and ``call_at`` are its monotonic clock, see ``Timers``."""

    # --- the node ---------------------------------------------------------------------------------------------------

    @property
    def name(self) -> Atom: ...

    @property
    def creation(self) -> int:
        """The number that tells this incarnation of the node from its other incarnations."""

    @property
    def options(self) -> Options: ...

    @property
    def codec(self) -> Codec: ...

    @property
    def runtime(self) -> Runtime:
        """The processes of this node."""

    @property
    def exports(self) -> Exports: ...

    @property
    def telemetry(self) -> Telemetry: ...

    @property
    def rng(self) -> Random: ...

    @property
    def disk(self) -> Disk: ...

    @property
    def listing(self) -> Listing:
        """The stores that the disk had at the start."""

    @property
    def slot(self) -> Slot | None:
        """The slot of this node, if it is a worker."""

    @property
    def is_client(self) -> bool:
        """Whether this node is a client or a ``barrel`` command."""

    @property
    def is_first_voter(self) -> Callable[[Atom], bool]:
        """Tells whether a node began with its cluster and has never restarted. Only the test kit can know that."""

    @property
    def begins_clusters(self) -> bool:
        """The option ``auto_init``, with its default resolved."""

    # --- time and deferred work -------------------------------------------------------------------------------------

    @property
    def calendar(self) -> Calendar: ...

    def wall_ms(self) -> int:
        """Return the wall time in Unix milliseconds. It can jump."""

    async def sleep(self, seconds: float) -> None: ...

    def timeout(self, seconds: float | None) -> AbstractAsyncContextManager[Any]:
        """Return a block that raises TimeoutError after ``seconds``."""

    def call_soon(self, callback: Callable[..., Any], /, *args: Any) -> None:
        """Call ``callback(*args)`` in the next turn of the event loop."""

    def defer(self, step: Callable[[], bool | None]) -> None:
        """Call ``step`` for as long as it returns True. Such lengthy work takes turns with the messages of peers."""

    # --- peers ------------------------------------------------------------------------------------------------------

    def send(
        self, peer: Atom, service: Atom, message: Any, *, dial: bool = False, urgency: Urgency = Urgency.NONE
    ) -> None:
        """Send a message to the service of that name on a peer, at most once.

        The message is dropped if there is no channel, unless ``dial`` asks for one. Listeners hear if the channel
        fails. ``urgency`` lets the message pass earlier ones; the name must then begin with ``barrel_p2p_``.

        Raises:
            EncodeError: The message isn't a term.
        """

    def check_size(self, size: int) -> None:
        """Check the encoded size of a value before a service accepts the value for other nodes.

        Raises:
            MessageTooLarge: This node could not send it, or a connected node would not take it.
        """

    def serve(self, service: Atom, receiver: Callable[[Channel, Any], None] | None) -> None:
        """Call ``receiver(channel, message)`` for what peers send to ``service``. None ends this.

        The receiver must check each message, because a peer may be hostile.
        """

    async def rpc(self, peer: Atom, module: str, function: str, args: list[Any], timeout: float | None) -> Any:
        """Run an exported function on a peer, as ``Node.rpc`` does."""

    async def ping(self, peer: Atom, timeout: float) -> bool:
        """Return whether a peer answers in time. It is dialled if necessary, and answers after all earlier messages."""

    def listen(self, listener: PeerListener) -> None:
        """Tell ``listener`` of peers that come and go."""

    def dial(self, peer: Atom, cause: Hashable) -> None:
        """Connect to a peer, unless it is connected. Dials of the same ``cause`` share one budget."""

    def channel(self, peer: Atom) -> Channel | None:
        """Return the channel to a peer, if it takes messages now."""

    def find_channel(self, peer: Atom) -> Channel | None:
        """Return the channel to a peer, even if it is about to close for idleness."""

    def is_connected(self, peer: Atom) -> bool:
        """Return whether ``send`` reaches a peer without a dial. Its channel may be about to close for idleness."""

    def unreached(self, peer: Atom) -> str | None:
        """Say that a dial waits for a peer or has failed, and where."""

    def refusal(self, peer: Atom) -> str | None:
        """Say why the last dial failed, if the peer has answered and an operator must fix something."""

    @property
    def channels(self) -> Mapping[Atom, Channel]:
        """The channels of all connected peers."""

    @property
    def incompatible_peers(self) -> Collection[Atom]:
        """The nodes whose release was too old or too new when this node last met them."""


class NodeService:
    """A part of a node. A subclass overrides the steps that it needs.

    A node starts its services in their order, and stops them in the reverse order. Before that, it takes the
    steps of ``node/stop/steps.py``.
    """

    def start(self) -> None:
        """Begin to work. All services exist by now."""

    def is_ready(self) -> bool:
        """Whether this part can do its work, so that an orchestrator may stop another node.

        Set ``runtime.may_be_ready`` whenever this may have become true.
        """
        return True

    def unready_reasons(self) -> list[str]:
        """Say what keeps the node from being ready, and what an operator can do."""
        return []

    @property
    def refused(self) -> Mapping[str, int]:
        """How much of what peers have sent was refused, as ``"instance: reason"``."""
        return {}

    def stop(self) -> Awaitable[None] | None:
        """Release everything. The processes have ended. This step may be ``async``, and may come without ``start``."""
