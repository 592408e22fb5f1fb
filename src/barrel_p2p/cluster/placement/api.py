"""``node.placement``: which living node owns a key."""

from __future__ import annotations

from typing import Any

from barrel_p2p.cluster.placement import rendezvous
from barrel_p2p.process.current import current_process
from barrel_p2p.process.runtime import Runtime
from barrel_p2p.process.subscribers import Subscribers
from barrel_p2p.process.threads import loop_only
from barrel_p2p.term.types import Atom


@loop_only("_runtime", but="place owners owner is_owner partition members")
class Placement:
    """The owner of each key. Every node computes the same one from the list of living nodes.

    ::

        if node.placement.is_owner(customer_id):
            send_invoice(customer_id)

    Nodes learn of each other's death at different moments, so two nodes can own a key for some seconds.
    ``docs/reference/placement.md`` says when that matters. Clients (``barrel_p2p.client``) own no keys.
    """

    def __init__(self, runtime: Runtime, ring: rendezvous.Ring, subscribers: Subscribers) -> None:
        self._runtime = runtime
        self._name = runtime.name
        self._ring = ring
        self._subscribers = subscribers

    def place(self, key: Any) -> Atom:
        """Return the node that owns a key.

        ::

            await call(("cache", node.placement.place("user 7")), ("get", "user 7"))

        Args:
            key: Any term but references, ports and funs.

        Raises:
            ValueError: The key has no hash that all nodes share.
        """
        return self._ring.owners[rendezvous.partition(key)]

    def owners(self, key: Any, n: int) -> list[Atom]:
        """Return the owner of a key and the nodes that would take over from it, in their order. ``n`` at most.

        Raises:
            ValueError: As ``place``.
        """
        return rendezvous.owners(self._ring.members(), rendezvous.partition(key), n)

    def owner(self, partition: int) -> Atom:
        """Return the node that owns a partition."""
        return self._ring.owners[partition]

    def is_owner(self, key: Any) -> bool:
        """Return whether this node owns a key.

        Raises:
            ValueError: As ``place``.
        """
        return self.place(key) == self._name

    def partition(self, key: Any) -> int:
        """Return the partition of a key, from 0 to 63. All keys of a partition have the same owner.

        Raises:
            ValueError: As ``place``.
        """
        return rendezvous.partition(key)

    def members(self) -> list[Atom]:
        """Return the living nodes, sorted, with this one."""
        return sorted(self._ring.members())

    def subscribe(self) -> None:
        """Send the current process a message for each partition that this node gets or loses from now on.

        The messages are ``(barrel_p2p_shard, (acquired, partition))`` and ``(barrel_p2p_shard, (released,
        partition))``. Partitions that the node owns already are not reported.

        A node that was frozen or cut off for a whole lease releases its partitions when it is back, and acquires them
        again at once. A pause of over 60 % of the lease may be enough. These messages go ahead of the others in the
        mailbox.
        """
        self._subscribers.add(current_process())

    def unsubscribe(self) -> None:
        """Send the current process no more messages."""
        self._subscribers.remove(current_process())
