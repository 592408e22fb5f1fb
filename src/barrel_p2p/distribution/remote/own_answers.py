"""Checks that a request to one of the library's services has a reply address on the sender's own node.

Otherwise any member could make this node dial any host, and send messages on its behalf to nodes that refuse the
member. Processes of users answer whoever they like, because a server may pass a call on to a third node.
"""

from __future__ import annotations

import logging
from typing import Any, Final

from barrel_p2p.process.call import reply_address
from barrel_p2p.support.reason_text import request_text
from barrel_p2p.term.arrays import has_array
from barrel_p2p.term.types import Atom, Pid

log = logging.getLogger("barrel_p2p.dispatch")

MAX_WAITING: Final = 10_000
"""Messages in the mailbox of a service. Then nothing is read from their senders."""


def admit(source: Atom, message: Any) -> Any:
    """Return ``message``, or None if it asks for an answer to a process of another node than ``source``.

    None, too, if it has an array where a service looks for words. Comparing an array with a word is an error in numpy.
    """
    if has_array(message):
        return None
    match message:
        case (Atom(), (Pid() as to, tag), _) | (Atom(), _, (Pid() as to, tag)):  # a call, or a request of ``sys``
            own = to.node == source and reply_address(to, tag).node == source
        case (Atom(), Pid() as to, _, _) | (Pid() as to, _):  # from an I/O client; an old-style remote call
            own = to.node == source
        case _:
            return message
    if own:
        return message
    log.debug(
        "%s wants an answer for another node, and gets none: %s", source, request_text(message), extra={"peer": source}
    )
    return None
