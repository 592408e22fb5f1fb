"""Gives a seed of 0.1.0 a list of its former members. That release kept none, so only its pins name them.

A later node has pins without such a list too. So each node with keys leaves the mark, also in a new directory.
"""

from __future__ import annotations

import logging
from typing import Final

from barrel_p2p.distribution.kernel import Kernel
from barrel_p2p.errors import ConfigError
from barrel_p2p.membership.joining.file import FILE, MembersFile, Remembered
from barrel_p2p.membership.joining.machine import is_seed
from barrel_p2p.term.node_name import has_ephemeral_name

log = logging.getLogger("barrel_p2p.membership")

MARK: Final = "members.mark"
_MADE_BY_A_RUN: Final = "quic/reset.key"  # ``barrel keys`` prepares a directory without it. Those pins are no members.


def list_former_members(kernel: Kernel) -> None:
    """Call this before the node listens."""
    keys, disk = kernel.carrier.keys, kernel.disk
    if keys is None or kernel.is_client or disk.exists(MARK):
        return
    lacks_list = disk.exists(_MADE_BY_A_RUN) and not disk.exists(FILE)
    try:
        if lacks_list and is_seed(kernel.name, kernel.options.contact_nodes):
            pinned = [str(peer) for peer in keys.pins if peer != kernel.name and not has_ephemeral_name(peer)]
            MembersFile(disk).write(Remembered(guessed=tuple(pinned)))
        disk.touch(MARK)  # Its loss would only cost a seed one longer wait, so no start waits for a flush.
    except (ConfigError, OSError) as error:
        log.warning("can't write %s, so this node may be alone after a restart: %s", FILE, error)
