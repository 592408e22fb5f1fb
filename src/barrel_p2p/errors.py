"""All errors that barrel_p2p raises.

The class of an error says whose fault it is. The message says what failed and what to do. Further facts are in fields.
``ExitReason`` and its subclasses have the Erlang term that is the exit reason of a process.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import MISSING
from typing import Any, Literal, Self, cast

from barrel_p2p.support.reason_text import reason_text
from barrel_p2p.support.shown import encodable, shown


class BarrelError(Exception):
    """Base class of all errors raised by barrel_p2p."""

    def __str__(self) -> str:
        """The text may quote a path, and may go to another node."""
        return encodable(super().__str__())


# --- the caller's fault -----------------------------------------------------------------------------------------


class ConfigError(BarrelError):
    """An option, a name or a path is wrong. The message says which and why."""

    def __init__(self, message: str, option: str | None = None) -> None:
        super().__init__(message)
        self.option = option
        """The name of the wrong option. None if the error is not about a single option."""


class NotInProcess(BarrelError):
    """A function that needs a current process was called outside of any, or a node was used from another thread."""


class EncodeError(BarrelError, ValueError):
    """A value can't be encoded exactly as an Erlang term. Nothing was sent.

    The message names the attribute or key that is at fault.
    """

    def __init__(self, what: str, way: Sequence[str] = ()) -> None:
        super().__init__(f"at {''.join(way)}: {what}" if way else what)
        self._what = what
        self.way = way
        """The attributes, keys and indexes that lead to the value at fault."""

    def in_content(self) -> EncodeError:
        """A copy without the first step of ``way``, which leads into a message around the value of the user."""
        return type(self)(self._what, self.way[1:])


_IN_PARTS = "send large data in parts (see docs/how-to/serve-a-model.md)"


class MessageTooLarge(EncodeError):
    """A message or a value is too large for this node or for its receiver. Nothing was sent.

    The text names the limit, such as ``max_message``, and the other node if the limit is that node's.
    """

    def __init__(self, what: str, way: Sequence[str] = ()) -> None:
        if "max_message" in what and _IN_PARTS not in what:  # Other limits are those of keys and stored values.
            what = f"{what}; {_IN_PARTS}"
        super().__init__(what, way)


class NameTaken(BarrelError):
    """``register`` failed, because the name is in use or the process already has a name."""


class NotSynced(BarrelError):
    """A read has missed this key, but the map has not caught up, so another node may have it. Nothing was set."""


class MapClosed(BarrelError):
    """A replicated map was used after the map or its node was closed."""


# --- the machine's fault ----------------------------------------------------------------------------------------


class LockLost(BarrelError):
    """The node has lost a lock of ``election.lock`` or ``global_.trans``. The block may have run in part or in full.

    Another node may have the lock now. Take the lock again if the work is safe to retry.
    """


class StoreError(BarrelError, OSError):
    """A write to the disk failed. The operation had no effect, in memory or on other nodes."""

    def __init__(self, message: str, *, corrupt: bool = False) -> None:
        super().__init__(message)
        self.corrupt = corrupt
        """Whether the file itself is damaged."""


class FlushError(BarrelError):
    """No other member is known to have this node's writes to a map. They may still reach other nodes.

    ``flush`` raises it, and the writes stay in the map. A client also raises it when it ends.
    """

    reason: Literal["no_holder", "refused", "timeout"]
    """No other living member has the map open, a member has refused a write, or no member has answered in time."""

    def __init__(self, message: str, reason: Literal["no_holder", "refused", "timeout"] = "timeout") -> None:
        super().__init__(message)
        self.reason = reason


class StaleEpoch(BarrelError):
    """A process can't save the state of an entity, because it has ended or another process has taken over the key."""


# --- the peer's fault -------------------------------------------------------------------------------------------


class DecodeError(BarrelError, ValueError):
    """Bytes aren't a valid external term, or exceed a limit. The message names the fault and its offset."""


class ProtocolError(BarrelError):
    """A peer violated a protocol. Only its connection is closed."""


class _ConnectError(ProtocolError):
    """What ``AuthError`` and ``HandshakeError`` have in common."""

    def __init__(
        self, reason: str, message: str, peer: str | None = None, details: Mapping[str, Any] | None = None
    ) -> None:
        super().__init__(message)
        self.reason = reason
        """A short word for the cause, such as ``key_mismatch`` or ``bad_cookie``."""
        self.peer = peer
        """The name that the peer claimed, or None if it is unknown."""
        self.details: Mapping[str, Any] = details or {}
        """The values in the message, for programs. ``AuthError`` and ``HandshakeError`` list the keys."""


class AuthError(_ConnectError):
    """The Ed25519 authentication failed.

    ``details`` may have these keys:

    - ``presented`` and ``pinned``: public keys.
    - ``clock_offset_ms`` and ``allowed_ms``.
    - ``answered``: the name of the node that answered instead.
    """


class HandshakeError(_ConnectError):
    """The distribution handshake failed.

    ``details`` may have these keys:

    - ``missing_flags``: the names of the flags.
    - ``release``: the release of a peer that is too old or too new.
    - ``waiting_for``: the message that was due when the peer fell silent (``status``, ``challenge``, ``ack``, ...).
    - ``answered``: the name of the node that answered instead.
    - ``public_key``, ``first_contact`` and ``clock_offset_ms``: results of the authentication before the handshake.
    """


# --- ends of processes, calls and connections -------------------------------------------------------------------


class ExitReason(BarrelError):
    """A process has ended. Raised within a process, it ends that process."""

    reason: Any
    """The Erlang exit reason, which can be any term."""

    def __init__(self, reason: Any, message: str | None = None) -> None:
        super().__init__(message if message is not None else f"exit: {reason_text(reason)}")
        object.__setattr__(self, "reason", reason)  # A program's subclass may be frozen.

    @property
    def exit_term(self) -> Any:
        """The exit reason of a process that doesn't catch this error."""
        return self.reason


class Exit(ExitReason):
    """Ends the current process. ``exit(reason)`` raises it."""


class StartError(ExitReason):
    """A process didn't start. ``reason`` is why its ``init`` failed, or ``(already_started, pid)``."""


class _TrueUnlessSet:
    """A default for instances only. A dataclass would take a plain ``True`` as the default of its own field of that
    name, and then refuse each later field that has none."""

    def __get__(self, instance: object, owner: type | None = None) -> object:
        return MISSING if instance is None else True


class CallError(ExitReason):
    """A call had no result. Subclasses say why.

    ``reason`` is the Erlang reason: ``noproc``, ``timeout``, ``(nodedown, node)``, or the exit reason of the server.
    ``call`` is the function and its arguments. A process that doesn't catch this error exits with the pair of both, as
    ``gen_server:call`` does.
    """

    call: Any
    """The function and the arguments of the failed call, or None."""
    may_have_run: bool = cast(bool, _TrueUnlessSet())
    """False only if no handler has begun with any attempt of this call, and none will. Any call is then safe to retry.
    It is True in doubt, and for each ``Refused``."""
    _unsent_because: str | None = None  # for a caller that repeats its call, and may have sent it before

    def __init__(self, reason: Any, message: str | None = None, *, call: Any = None) -> None:
        super().__init__(reason, message)
        object.__setattr__(self, "call", call)

    @classmethod
    def _unsent(cls, reason: Any, what: str, why: str, *, call: Any = None) -> Self:
        """The error of a request that has certainly had no effect. The manual promises the words "not sent"."""
        error = cls(reason, f"{what}, and the request was not sent: {why}", call=call)
        error._unsent_because = f"{what}: {why}"
        return error._with_outcome(may_have_run=False)

    def _with_outcome(self, *, may_have_run: bool) -> Self:
        """Set ``may_have_run``. A refusal is the program's own object, and stays as it is."""
        if not isinstance(self, Refused):
            self.may_have_run = may_have_run
        return self

    @property
    def exit_term(self) -> Any:
        """The exit reason of a process that doesn't catch this error: ``(reason, call)``, or only ``reason``."""
        return self.reason if self.call is None else (self.reason, self.call)


class NoProc(CallError):
    """The process to call or to register doesn't exist, or has ended."""


class NodeDown(CallError):
    """The node of the called process can't be reached, or the connection was lost during the call."""


class CallTimeout(CallError, TimeoutError):
    """No reply came within the timeout. A late reply is dropped and never reaches the caller."""


class Overloaded(CallTimeout):
    """A call of an entity or a pool would have missed its timeout, so its method has not run.

    Retry after a pause, with backoff. A web handler can answer 429.
    """


class StateUnavailable(CallTimeout):
    """The newest state of an entity is out of reach. The message says what is missing, and what an operator can do.

    Nothing that was saved is lost. If ``save`` raises this, the new state may or may not be stored.

    ``reason`` is ``timeout`` if a call has waited in vain, and else ``(state_unavailable, text)``.
    """


class Refused(CallError):
    """A server refuses a request. Raise it in ``handle_call``: the caller gets it, and the server continues.

    >>> raise Refused("only 10 left")

    ``reason`` is any value that can be sent. A caller in Erlang gets ``{error, Reason}``, where a ``str`` is a binary.
    A handler that doesn't catch the refusal of another server passes it on to its own caller.

    A subclass is a refusal too. The caller gets that class and its attributes if it has imported the class.

    A refused atomic call has had no effect on its entity. ``reason`` is ``"request_id_reused"`` if the entity has had
    the call's ``request_id`` with other arguments.
    """

    reason: Any = "refused"  # of a subclass whose ``__init__`` doesn't call this one, such as a dataclass
    """Why the server refused the request. It can be any value that can be sent."""
    call: Any = None
    """The function and the arguments of the refused call, or None."""

    def __init__(self, reason: Any, *, call: Any = None) -> None:
        super().__init__(reason, reason if isinstance(reason, str) else shown(reason), call=call)


class NotConnected(BarrelError):
    """There is no connection to the node, and none could be made. The message says what was tried.

    ``reason`` is a short word, or empty if no word fits:

    - ``unknown_address``: no discovery method knows the address of the node.
    - ``no_answer``: the node didn't answer.
    - ``unreachable``: the machine refused the connection, because nobody listens there.
    - ``transport``: QUIC or TLS failed. ``code`` is the QUIC error code.
    - ``busy``: too many other nodes were connecting to the node, for half a minute.
    - ``misbehaved``: the node violated the protocol, so this node avoids it for a while.
    - Any other word of ``net.connection.CloseKind``.
    """

    def __init__(self, message: str, reason: str = "", code: int = 0) -> None:
        super().__init__(message)
        self.reason = reason
        """A short word for the cause, such as ``no_answer``. It is empty if no word fits."""
        self.code = code
        """The QUIC error code, if ``reason`` is ``transport``."""


class ChannelOverflow(BarrelError):
    """The queue for a busy node exceeded its hard limit, so the connection was closed.

    Only code that sends a lot without any await point gets there.
    """


# --- streams and paths --------------------------------------------------------------------------------------------


class NotSupported(BarrelError):
    """The carrier or the operating system lacks a feature. Streams and paths need ``proto_dist="barrel_p2p"``."""


class StreamError(BarrelError):
    """An operation on a stream failed. Subclasses say why."""


class BadTag(StreamError, ValueError):
    """The tag of a stream is invalid. It needs 1 to 255 bytes, and the prefix ``barrel_p2p:`` is reserved."""


class StreamClosed(StreamError):
    """This node has ended that direction of the stream: it was closed, reset or stopped, or its owner died."""


class StreamReset(StreamError):
    """The peer aborted the stream. Data that it had sent before may be lost."""

    def __init__(self, message: str, code: int) -> None:
        super().__init__(message)
        self.code = code
        """The error code that the peer gave. It is 0 if the owner of the stream died there."""


class StreamStopped(StreamReset):
    """The peer has stopped reading. It may continue to write."""


class StreamRefused(StreamReset):
    """No process of the peer accepts the tag (code 0x100). Right after connecting, a retry may succeed."""


class StreamLost(StreamError, NotConnected):
    """The connection to the peer was lost, and the stream with it."""


class MigrationError(BarrelError):
    """A connection couldn't migrate to a new path. It stays on the old one."""


class MigrationTimeout(MigrationError, TimeoutError):
    """The peer didn't answer on the new path in time. The connection went back to the old one."""


class MigrationDisabled(MigrationError):
    """The peer forbids migration (``disable_active_migration``)."""


class NotDialer(MigrationError):
    """The peer dialled this connection. Only the peer can migrate it, and it can't be asked to."""


class RemoteError(BarrelError):
    """A remote function raised."""

    def __init__(self, kind: str, reason: Any, stack: Any = None, message: str | None = None) -> None:
        super().__init__(message if message is not None else f"{kind}: {reason_text(reason)}")
        self.kind = kind
        """The class of the exception, as in Erlang: ``error``, ``exit`` or ``throw``."""
        self.reason = reason
        """The term that the remote function raised."""
        self.stack = stack
        """The stack trace from the remote node, or None."""


class InternalError(BarrelError):
    """A bug in barrel_p2p itself. Please report it with the traceback."""


class WorkerDied(BarrelError):
    """The worker process of an ``offload`` died before it had a result."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status
        """The worker's exit status. A negative status is the number of the signal that ended the worker."""


class ReceiveConflict(BarrelError):
    """Two tasks of one process wait in ``receive``. Only one may, else either of them could get a message."""
