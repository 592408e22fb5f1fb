"""Makes the arguments and results of a typed method plain values, even if its caller is on the same node.

The values of a map are read-only. They become plain values when they are sent to another node. A call within one node
must have the same effect.
"""

from __future__ import annotations

from typing import Any

from barrel_p2p.process.names import ServerName
from barrel_p2p.term import read_only
from barrel_p2p.term.types import Pid


def plain_unless_copied(to: Any, runtime: Any, value: Any) -> Any:
    """The plain form of a value that goes to the server ``to``, or comes from it."""
    if not read_only.Made.any_container or _gets_copies(to, runtime):
        return value
    try:
        return read_only.plain(value)
    except RecursionError:  # A value with a cycle can't leave its node, so no remote server differs.
        return value


def _gets_copies(to: Any, runtime: Any) -> bool:
    if type(to) is ServerName:
        return to.registry in ("pool", "entities")
    node = to.node if type(to) is Pid else to[1] if type(to) is tuple and len(to) == 2 else None
    return runtime is not None and isinstance(node, str) and "@" in node and node != runtime.name
