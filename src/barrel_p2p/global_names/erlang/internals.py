"""Reads the two internals of OTP's ``global`` that no function offers. They are the same in OTP 27 to 29.

Each reader returns None for a form that it doesn't know.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.global_names import wire
from barrel_p2p.term.types import Atom, Pid

INFO: Final = Atom("info")
TABLE: Final = Atom("global_names")
PYTHON_VERSION: Final = wire.MIN_VERSION
"""The protocol that Python nodes claim. The Erlang library needs a later OTP, so this tells them from its nodes."""

Row = tuple[Any, Pid, Any]
"""A name, its process and its resolve function."""


class ServerState(Struct, frozen=True):
    """What ``global_name_server`` answers to ``info``. The lists have the nodes that it knows."""

    connect_all: bool
    erlang_nodes: list[Atom]
    python_nodes: list[Atom]


def server_state(term: Any) -> ServerState | None:
    """``#state{conf = #conf{connect_all}, known = #{Node => Version}}``."""
    match term:
        case ("state", ("conf", bool() as connect_all, *_), Mapping() as known, *_):
            versions = wire.known_nodes(list(known.items()))
            erlang_nodes = [node for node, version in versions if version > PYTHON_VERSION]
            python_nodes = [node for node, version in versions if version == PYTHON_VERSION]
            return ServerState(connect_all, erlang_nodes, python_nodes)
    return None


def table_rows(term: Any) -> list[Row] | None:
    """``[{Name, Pid, Method, Monitor}]``."""
    if not isinstance(term, list) or not all(map(_is_row, term)):
        return None
    return wire.name_list([row[:3] for row in term])


def _is_row(term: Any) -> bool:
    return isinstance(term, tuple) and len(term) == 4 and isinstance(term[1], Pid)
