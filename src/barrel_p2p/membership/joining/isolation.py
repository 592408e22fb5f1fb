"""Tells when a client has lost its last neighbour, and looks for another one.

A client hears of members only from its neighbours. Without one, the members that it knows may all have been replaced.
"""

from __future__ import annotations

import asyncio

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.overlay.hyparview.events import Left, Notification, PeerDown, PeerUp
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.support.waiting import wait_until


class ClientIsolation:
    """A member never counts as isolated, because the last survivor of a cluster must go on with its work at once.

    Args:
        patience_s: How long a client looks for a neighbour before it counts as cut off.

    Attributes:
        count: How often this client has lost its last neighbour.
    """

    def __init__(self, kernel: Kernel, overlay: Overlay, patience_s: float) -> None:
        self._kernel = kernel
        self._overlay = overlay
        self._patience_s = patience_s
        self._gives_up_at: float | None = None  # None unless the client has lost its last neighbour
        self._changed = asyncio.Event()
        self.count = 0
        if kernel.is_client:
            overlay.listen(self._view_changed)

    async def ended(self) -> None:
        """Wait until an isolated client has a neighbour again, has left, or counts as cut off."""
        if self._gives_up_at is not None and (remaining_s := self._gives_up_at - self._kernel.now()) > 0:
            await wait_until(lambda: self._gives_up_at is None, self._changed, remaining_s)

    def _view_changed(self, what: Notification) -> None:
        if isinstance(what, PeerDown) and not self._overlay.linked:
            self._gives_up_at = self._kernel.now() + self._patience_s
            self.count += 1
        elif isinstance(what, PeerUp | Left):
            self._gives_up_at = None
            self._changed.set()
