"""Chooses the log level for the lines that say that a peer has arrived or left."""

from __future__ import annotations

import logging

from barrel_p2p.term.node_name import has_ephemeral_name


def routine_level(peer: str) -> int:
    """Scripts and web workers come and go all day, and would drown the lines about members."""
    return logging.DEBUG if has_ephemeral_name(peer) else logging.INFO
