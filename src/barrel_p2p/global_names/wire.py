"""The messages between the ``global_name_server`` processes of two nodes.

The functions check what a peer sent. They never raise. The result is None for a term that hasn't the expected form, and
the caller drops the message.
"""

from __future__ import annotations

from typing import Any, Final, Literal

from msgspec import Struct

from barrel_p2p.term.keys import term_key
from barrel_p2p.term.types import Atom, Export, Pid

VERSION: Final = 8
"""The protocol of OTP 25.2 to 29."""
CHECKS_TAGS: Final = 8
"""The first protocol that checks the tags of a session."""
MIN_VERSION: Final = 7
"""The protocol of OTP 25.0. It brought versions in lists of known nodes, and ``lost_connection``. Older nodes can't
connect to this one. A known node has version 0 if its version is unknown."""

MAX_NAMES: Final = 100_000
"""The most names in the table. Further names are refused. A full table takes some 90 MB."""
MAX_KNOWN: Final = 1024
"""Known nodes. A message that names more is cut. A full mesh ends far below."""

SERVER: Final = Atom("global_name_server")
GLOBAL: Final = Atom("global")
INSERT: Final = Atom("insert")
DELETE: Final = Atom("delete")
WITHDRAW: Final = Atom("withdraw")
"""Only between nodes of this library without a mesh: a process no longer has a name."""

NONE: Final = Atom("none")

ResolveName = Literal["random_exit_name", "random_notify_name", "notify_all_name", "none"]

#: The resolve functions as they travel. OTP has no function ``none``. An Erlang node that has to call it fails and
#: takes the name from both processes, which is what it means.
METHODS: Final[dict[ResolveName, Any]] = {
    "random_exit_name": Export(GLOBAL, Atom("random_exit_name"), 3),
    "random_notify_name": Export(GLOBAL, Atom("random_notify_name"), 3),
    "notify_all_name": Export(GLOBAL, Atom("notify_all_name"), 3),
    "none": NONE,
}

PYTHON_FUNCTION: Final = Export(Atom("barrel_p2p"), Atom("resolve"), 3)
"""Travels in place of a program's resolve function. That stays on the node of its process, where OTP runs it too."""

LockId = tuple[Any, Any]
"""``{ResourceId, LockRequesterId}``."""


class InitConnect(Struct, frozen=True):
    node: Atom
    version: int  # the peer's own
    tag: Any
    locker: Pid


class Resolution(Struct, frozen=True):
    """The decision of a peer: names to insert and to delete here, and the nodes that it knows."""

    ops: list[Any]
    known: list[tuple[Atom, int]]
    external: list[Any]


def is_name(term: Any) -> bool:
    """Whether a term has a key. It has none if it nests too deep."""
    try:
        term_key(term)
    except ValueError:
        return False
    return True


def is_node(term: Any) -> bool:
    return type(term) is Atom and "@" in term


def init_connect(message: Any) -> InitConnect | None:
    """``{init_connect, {Vsn, Tag, ...}, Node, {locker, _, _, Locker}}``."""
    match message:
        case (_, (version, tag, *_), node, (_, _, _, Pid() as locker)):
            if _is_version(version) and is_node(node) and locker.node == node:
                return InitConnect(node, version, tag, locker)
    return None


def speaker(message: Any) -> Any:
    """The node that a message speaks for, or None. It must be the sender.

    Only ``lost_connection`` is passed on by others (``partitions``).
    """
    match message:
        case ("exchange" | "resolved" | "new_nodes" | "in_sync", node, *_):
            return node
        case ("init_connect_ack" | "cancel_connect" | "remove_connection", node, *_):
            return node
        case ("init_connect", _, node, _):
            return node
        case ("lock_set", Pid() as pid, *_):
            return pid.node
    return None


def name_list(term: Any) -> list[tuple[Any, Pid, Any]] | None:
    """``[{Name, Pid, Method}]`` or ``[{Name, Pid, RegNode}]``, cut at ``MAX_NAMES``, without malformed entries."""
    return [item for item in term[:MAX_NAMES] if _is_entry(item)] if isinstance(term, list) else None


def resolution(ops: Any, known: Any, external: Any) -> Resolution | None:
    """``[{insert, {Name, Pid, Method}} | {delete, Name}]``, ``[Node | {Node, Vsn}]`` and ``[{Name, Pid, RegNode}]``.

    Each list is cut, and malformed items are left out.
    """
    if not isinstance(ops, list):
        return None
    return Resolution(
        [item for item in ops[:MAX_NAMES] if _is_operation(item)], known_nodes(known), name_list(external) or []
    )


def lock_id(term: Any) -> LockId | None:
    return term if isinstance(term, tuple) and len(term) == 2 and is_name(term) else None


def session_lock(extra: Any) -> LockId | None:
    """The lock in the last element of ``new_nodes``, which is ``[{vsn, Vsn}, {lock, LockId}]``."""
    for item in extra if isinstance(extra, list) else []:
        if isinstance(item, tuple) and len(item) == 2 and item[0] == "lock":
            return lock_id(item[1])
    return None


def known_nodes(term: Any) -> list[tuple[Atom, int]]:
    nodes: list[tuple[Atom, int]] = []
    for item in term if isinstance(term, list) else []:
        if len(nodes) >= MAX_KNOWN:
            break
        if is_node(item):
            nodes.append((item, 0))
        elif isinstance(item, tuple) and len(item) == 2 and is_node(item[0]) and _is_version(item[1]):
            nodes.append((item[0], item[1]))
    return nodes


def _is_entry(term: Any) -> bool:
    return isinstance(term, tuple) and len(term) == 3 and isinstance(term[1], Pid) and is_name(term[0])


def _is_operation(term: Any) -> bool:
    if not isinstance(term, tuple) or len(term) != 2:
        return False
    return (term[0] == INSERT and _is_entry(term[1])) or (term[0] == DELETE and is_name(term[1]))


def _is_version(term: Any) -> bool:
    return type(term) is int and 0 <= term < 1 << 16
