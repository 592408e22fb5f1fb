"""Where the saved states of entities live: the contract, the store on the hosts' own disks, and PostgreSQL."""

from __future__ import annotations

from barrel_p2p.support.exports import exports

#: Every node imports this package, but few need PostgreSQL.
__getattr__, __dir__, __all__ = exports(
    __name__,
    {
        "barrel_p2p.storage.contract": "Claim Store unavailable",
        "barrel_p2p.storage.postgres": "PostgresStore",
    },
)
