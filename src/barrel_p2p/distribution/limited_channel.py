"""The channel to a peer that lacks optional distribution flags, such as a C program.

The rest of the library writes each signal in its newest form. Here it gets the form that the peer has offered to read.
A signal without such a form is treated as OTP treats it:

=================  =======================================================================================
missing flag       what happens
=================  =======================================================================================
SEND_SENDER        a message to a pid goes without its sender
EXIT_PAYLOAD       an exit reason goes inside the control message
DIST_MONITOR       the peer isn't told of a monitor, which then fires only when the connection is lost
DIST_MONITOR_NAME  the same, for a monitor on a name
ALIAS              a message to an alias is dropped, because the peer can't have made one
SPAWN              a request to spawn fails
=================  =======================================================================================

A ``str`` usually travels as a bit string of whole bytes, which Erlang reads as a binary. OTP's C library doesn't, so
such a peer gets a plain binary. Fields of objects stay bit strings, because decoding restores their type.
"""

from __future__ import annotations

from typing import Any, Final

from barrel_p2p.distribution.channel import Channel, Control
from barrel_p2p.distribution.control import Op, plain_send
from barrel_p2p.distribution.flags import Flags
from barrel_p2p.distribution.limits import ServiceMessage
from barrel_p2p.distribution.passing import Passing
from barrel_p2p.errors import DecodeError, EncodeError
from barrel_p2p.net.connection import PRESSURE_MASK
from barrel_p2p.net.quic import NO_MESSAGE
from barrel_p2p.process.process import Process
from barrel_p2p.term.codec import Codec
from barrel_p2p.term.types import Pid

#: A peer with all of these needs no ``LimitedChannel``. Every Erlang node has them.
ALL_SIGNALS: Final = (
    Flags.SEND_SENDER | Flags.EXIT_PAYLOAD | Flags.DIST_MONITOR | Flags.DIST_MONITOR_NAME | Flags.ALIAS | Flags.SPAWN
)

_WITH_REASON_INSIDE: Final = {
    int(Op.PAYLOAD_EXIT): int(Op.EXIT),
    int(Op.PAYLOAD_EXIT2): int(Op.EXIT2),
    int(Op.PAYLOAD_MONITOR_P_EXIT): int(Op.MONITOR_P_EXIT),
}


class LimitedChannel(Channel):
    """Sends only what the flags of the peer allow. No signal passes another."""

    def __init__(self, *arguments: Any, codec: Codec) -> None:
        super().__init__(*arguments)
        self._codec = codec
        self.passing = Passing(self._anonymous, 0)  # never asked, but the fast path declines while it is there

    def send(self, sender: Process | None, control: Control, message: Any = NO_MESSAGE) -> None:
        if (queued := self.put(sender, control, message)) > self._busy_above:
            self._busy(sender, queued, control, message)

    def put(self, sender: Process | None, control: Control, message: Any) -> int:
        offered = self._offered_form(control, self._with_binaries(message))
        if offered is None:
            return 0
        queued = self.connection.send(*offered)
        self.sent_messages += 1
        return self._record(sender, control, queued)

    def _record(self, sender: Process | None, control: Control | None, queued: int, message: Any = None) -> int:
        return queued & PRESSURE_MASK

    def _with_binaries(self, message: Any) -> Any:
        """The message with ``bytes`` for each ``str``. Raises EncodeError."""
        if message is NO_MESSAGE:
            return message
        if type(message) is ServiceMessage:
            return ServiceMessage(self._with_binaries(message.message))
        try:
            return self._codec.decode_prefix(self._codec.canonical(message), version=False)[0]
        except DecodeError:  # too large for this node to read, but perhaps not for the peer
            return message

    def _offered_form(self, control: Control, message: Any) -> tuple[Control, Any] | None:
        """The signal as the peer can read it. None: it is dropped."""
        flags = self.flags
        match control[0]:
            case Op.SEND_SENDER if Flags.SEND_SENDER not in flags:
                return plain_send(control[2]), message
            case op if op in _WITH_REASON_INSIDE and Flags.EXIT_PAYLOAD not in flags:
                reason = message.message if type(message) is ServiceMessage else message
                return (_WITH_REASON_INSIDE[op], *control[1:], reason), NO_MESSAGE
            case Op.MONITOR_P | Op.DEMONITOR_P:
                needed = Flags.DIST_MONITOR if type(control[2]) is Pid else Flags.DIST_MONITOR_NAME
                if needed not in flags:
                    return None
            case Op.ALIAS_SEND if Flags.ALIAS not in flags:
                return None
            case Op.SPAWN_REQUEST if Flags.SPAWN not in flags:
                raise EncodeError(
                    f"{self.name} can't spawn processes or answer rpc: it does not offer the distribution flag SPAWN. "
                    "It may be a C program; send it a message instead"
                )
        return control, message
