"""A foreign node for tests, on aioquic. From outside it looks like an Erlang node that runs the Erlang library.

It shares no code with our own carrier, authentication and handshake. So it finds mistakes that both ends of our own
make. It has the habits and limits of the Erlang library on purpose, also the awkward ones. ``Link.broken`` lists the
faults of the peer that an Erlang node couldn't stand.

::

    async with ForeignNode("erl@127.0.0.1", cookie="secret") as erl:
        link = await erl.dial("alice@127.0.0.1", ("127.0.0.1", port))  # or: erl.listen(), then erl.accepted()
        link.send((2, Atom(""), pid), "hello")                         # SEND
        control, message = await link.recv_message()
        link.disconnect()                                              # in silence, as Erlang does it

The terms are encoded by ``harness.term.reference_codec``, which is plain Python and has tests of its own.
"""

from __future__ import annotations

from .behaviour import ERLANG_FLAGS, FRAGMENTS, VERSIONS, Behaviour
from .link import Link
from .node import ForeignNode
from .payload import NO_MESSAGE
from .wire import ForeignError

__all__ = ["ERLANG_FLAGS", "FRAGMENTS", "NO_MESSAGE", "VERSIONS", "Behaviour", "ForeignError", "ForeignNode", "Link"]
