"""``node.pools``: the public API of pools."""

from __future__ import annotations

from collections.abc import Callable

from barrel_p2p.pools.exported import ExportedPools


class Pools:
    """Opens pools to Erlang and Elixir. Python needs only the address ``via("pool", name)``."""

    def __init__(self, exported: Callable[[], ExportedPools]) -> None:
        self._exported = exported  # of the node's current incarnation

    def export(self, name: object) -> None:
        """Let Erlang and Elixir call a pool through this node, which needs no instance of its own.

        ::

            node.pools.export("thumbnails")
            # in Erlang: erpc:call(Node, barrel_p2p_pool, call, [thumbnails, {resize, Image}])

        Args:
            name: The name of the pool, or its address, whose ``where`` and ``prefer`` then hold for those calls. Erlang
                may write a text as a binary or as an atom.

        Raises:
            ConfigError: The node isn't running, or ``name`` can't be the name of a pool.
        """
        self._exported().add(name)
