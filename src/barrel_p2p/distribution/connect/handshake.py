"""The distribution handshake, version 6 (erl_dist_protocol). Two nodes exchange names and flags, and prove the cookie.

::

    dialer                       acceptor
    name              ->
                      <-         status   (ok, ok_simultaneous, nok, not_allowed, alive, named)
    [true]            ->                  (only after alive: "our old connection is dead, use this one")
                      <-         challenge
    answer            ->
    [announcement]    ->
                      <-         ack
                      <-         [announcement]

A dialer with the flag ``NAME_ME`` sends only its host. The status ``named`` takes the place of ``ok`` then, and gives
it a name and a creation.

Announcements pass only between nodes that both have the flag ``ANNOUNCES``. Each follows its sender's proof of the
cookie, so it costs no round trip, and is read only after that proof was checked.

Over TCP each message is a frame with its length (``LENGTH16``, or ``LENGTH32`` within TLS).
QUIC stream 0 has such frames under the ALPN ``erlang-dist-2``. Under ``erlang-dist`` it has none (``RAW``): a message
ends where its grammar says. There an Erlang dialer takes all bytes that it has buffered for one message, so two of our
messages must not reach it at once. ``data_to_send`` therefore returns them separately, and ``pause`` is the time to
wait between two.

The tables ``_MOVES`` of the two roles list the legal messages in each state. The acceptor's driver decides about the
peer between ``PeerNamed`` and ``answer``. Each step has a deadline of 7 s, as in OTP.
"""

from __future__ import annotations

import hmac
from enum import Enum
from typing import Any, ClassVar, Literal

from msgspec import Struct
from msgspec.structs import replace

from barrel_p2p.distribution.announcement import INCOMPATIBLE, Announcement, mismatch, spoken_by
from barrel_p2p.distribution.connect import handshake_wire as wire
from barrel_p2p.distribution.connect.handshake_wire import Ack, Answer, Challenge, Message, Name, Parser, Status
from barrel_p2p.distribution.flags import DEFAULT, MANDATORY, Flags, expand, explain, missing
from barrel_p2p.errors import ConfigError, InternalError
from barrel_p2p.net.byte_machine import Bad, ByteMachine
from barrel_p2p.term.node_name import is_node_name
from barrel_p2p.term.types import Atom

SETUP_TIME = 7.0  # seconds for each step; OTP's net_setuptime
PAUSE = 0.005  # seconds between two messages over QUIC; so that Erlang's reader surely wakes
FIRST_CREATION = 4  # lower ones are those of OTP 22 and older
MAX_BUFFER = 1024  # bytes that a peer may send before its turn; the longest message before the proofs has 274
TLS_RECORDS = (b"\x15\x03", b"\x16\x03")  # how an alert and a hello begin; as lengths they would be far too large

StatusWord = Literal["ok", "ok_simultaneous", "nok", "not_allowed", "alive"]


class Framing(Enum):
    """Messages without a length (``erlang-dist``), or with ``len:16`` (TCP, ``erlang-dist-2``) or ``len:32`` (TLS)."""

    RAW = 0
    LENGTH16 = 2
    LENGTH32 = 4


class HandshakeConfig(Struct, frozen=True):
    """The settings of a node for every handshake.

    Args:
        name: Our node name.
        cookie: The shared secret, as in ``-setcookie``. Characters up to U+00FF.
        creation: 32 bits that tell this start of the node from earlier ones, 4 or more.
        flags: The flags that we offer (see ``distribution.flags``).
        framing: How the end of a message is found. Over QUIC, the ALPN of each connection decides.
        setup_time: Seconds for each step.
        announcement: What we understand. None: we announce nothing, and refuse no release.
        max_message: The option, which goes into the announcement.
        started_at: When the node started, for the uptime in the announcement.
        second_cookie: A dialer may prove this one instead of ``cookie``.

    Raises:
        ConfigError: An Erlang cookie can't have these characters, or the creation is out of range.
    """

    name: Atom
    cookie: str
    creation: int
    flags: Flags = DEFAULT
    framing: Framing = Framing.RAW
    setup_time: float = SETUP_TIME
    announcement: Announcement | None = None
    max_message: int | None = None
    started_at: float | None = None
    second_cookie: str | None = None

    def __post_init__(self) -> None:
        for option, cookie in (("cookie", self.cookie), ("second_cookie", self.second_cookie or "")):
            if any(character > "\xff" for character in cookie):
                raise ConfigError(f"the {option} may have only characters up to U+00FF, as in Erlang")
        if not 0 < self.creation < 1 << 32:
            raise ConfigError(f"a creation must be a positive 32-bit number, not {self.creation}")

    def __repr__(self) -> str:
        return f"<HandshakeConfig of {self.name}>"  # without the cookie

    @property
    def offered(self) -> Flags:
        """The flags on the wire."""
        return self.flags if self.announcement is None else self.flags | Flags.ANNOUNCES

    def digest(self, challenge: int) -> bytes:
        return wire.digest(self.cookie.encode("latin-1"), challenge)

    def with_second_cookie(self) -> HandshakeConfig | None:
        """Return these settings with the second cookie as the only one, if there is one."""
        return None if self.second_cookie is None else replace(self, cookie=self.second_cookie, second_cookie=None)


class PeerNamed(Struct, frozen=True):
    """A dialer sent its name and its flags. The driver decides and calls ``answer``."""

    name: Atom
    flags: Flags
    creation: int


class Connected(Struct, frozen=True):
    """Both sides have proven the cookie, and messages may flow.

    ``chosen`` are the flags that both sides offer. ``announced`` is None if the peer announced nothing.
    ``started_by`` is a time of our clock at which the peer's incarnation had begun, if it has told its uptime.
    """

    peer: Atom
    flags: Flags
    chosen: Flags
    creation: int
    announced: Announcement | None = None
    started_by: float | None = None


class _State(Enum):
    WAIT_STATUS = "its status"
    WAIT_CHALLENGE = "its challenge"
    WAIT_ACK = "its last proof"
    WAIT_NAME = "its name"
    DECIDING = "our own decision"
    WAIT_ALIVE = "its answer about the old connection"
    WAIT_ANSWER = "its proof"
    WAIT_ANNOUNCEMENT = "its announcement"

    @property
    def word(self) -> str:
        """The awaited message in one word, for programs: status, challenge, ack, name, alive, and so on."""
        return self.name.removeprefix("WAIT_").lower()


_Moves = dict[_State, dict[int, tuple[Parser, str]]]  # state -> first byte of a legal message -> parser, handler


class _Handshake(ByteMachine[PeerNamed | Connected]):
    """Parsing and the steps that both roles share."""

    _MOVES: ClassVar[_Moves] = {}
    _STRANGER = "It is faulty, or not an Erlang or barrel_p2p node."

    def __init__(self, config: HandshakeConfig, state: _State, *, challenge: bytes, now: float) -> None:
        if len(challenge) != 4:
            raise ValueError("a challenge must have 4 bytes")
        super().__init__(now + config.setup_time)
        self.pause: float = PAUSE if config.framing is Framing.RAW else 0.0
        self.used_second_cookie = False
        self._config = config
        self._challenge = int.from_bytes(challenge, "big")
        self._state = state
        self._out: list[bytes] = []
        self._peer_flags = Flags(0)
        self._peer_creation = 0

    # --- the public face ------------------------------------------------------------------------------------

    def receive_data(self, data: bytes, *, now: float) -> None:
        """Take bytes of the peer. ``now`` is in monotonic seconds. After ``Connected`` the driver reads the stream."""
        self.tick(now)
        if not self._over:
            self._in += data
            self._parse(now)

    def data_to_send(self) -> list[bytes]:
        """Return the messages to send. Send each in its own packet, ``pause`` seconds apart."""
        out, self._out = self._out, []
        return out

    def connection_lost(self, why: str = "") -> None:
        """Tell the machine that the connection is gone."""
        if not self._over:
            self._out.clear()
            detail = f" ({why})" if why else ""
            who = self.peer or "the peer"
            text = f"The connection to {who} closed{detail} while we waited for {self._state.value}. "
            self._fail("closed", text + self._hint(closed=True), waiting_for=self._state.word)

    @property
    def trailing_data(self) -> bytes:
        """The bytes after the last message of the handshake. Valid after ``Connected``."""
        return bytes(self._in)

    def _timed_out(self) -> None:
        limit = f"{self._config.setup_time:g} s"
        if self._state is _State.DECIDING:
            self._fail("timeout", f"This node did not decide about {self._who} within {limit}: it is overloaded.")
        else:
            waited = f"{self._who} was silent for {limit} while we waited for {self._state.value}."
            self._fail("timeout", f"{waited} {self._hint(closed=False)}", waiting_for=self._state.word)

    # --- reading --------------------------------------------------------------------------------------------

    def _parse(self, now: float) -> None:
        while self._in and not self._over and self._state is not _State.DECIDING:
            parsed = self._next_message()
            if parsed is None:
                break
            if isinstance(parsed, Bad):
                self._on_bad(parsed)
            else:
                message, handler = parsed
                getattr(self, handler)(message, now)
        if not self._over and len(self._in) > self._room + max(self._config.framing.value, 2):
            self._fail("malformed", f"{self._who} sent more than {self._room} bytes before its turn.")

    @property
    def _room(self) -> int:
        return wire.MAX_ANNOUNCEMENT if self._state is _State.WAIT_ANNOUNCEMENT else MAX_BUFFER

    def _next_message(self) -> tuple[Message, str] | Bad | None:
        """Cut the next message off the buffer. Skip ticks, which are legal anywhere and mean nothing."""
        width = self._config.framing.value or 4  # a tick is a length of zero, which has 32 bits over QUIC
        while not any(head := bytes(self._in[:width])):
            if len(head) < width:
                return None
            del self._in[:width]
        if self._config.framing is Framing.RAW:
            return self._read(bytes(self._in), whole=False)
        if len(head) < width:
            return None
        if head in TLS_RECORDS and self._state in (_State.WAIT_NAME, _State.WAIT_STATUS):
            text = "speaks TLS (inet_tls), and this node doesn't (inet_tcp). Give both nodes the same proto_dist."
            self._fail("tls", f"{self._who} {text}")
            return None
        body = self._next_frame(self._room, width)
        return None if body is None else self._read(body, whole=True)

    def _read(self, data: bytes, *, whole: bool) -> tuple[Message, str] | Bad | None:
        move = self._MOVES[self._state].get(data[0])
        if move is None:
            return Bad("unexpected_message", f"{data[:1]!r}, which begins no message that is legal now")
        parser, handler = move
        # After the status "ok" the next byte decides. A zero shows the parser that a complete frame ends here.
        parsed = parser(data + b"\0" if whole and data[:1] == b"s" else data)
        if parsed is None:
            return Bad("malformed", f"an incomplete message of {len(data)} bytes") if whole else None
        if isinstance(parsed, Bad):
            return parsed
        message, size = parsed
        if not whole:
            del self._in[:size]
        elif size != len(data) and not isinstance(message, Name | Challenge):  # OTP may extend these two
            return Bad("malformed", f"a message with {len(data) - size} bytes too many")
        return message, handler

    # --- shared steps ---------------------------------------------------------------------------------------

    def _send(self, message: bytes) -> None:
        width = self._config.framing.value
        self._out.append(len(message).to_bytes(width, "big") + message if width else message)

    def _proves(self, proof: bytes, config: HandshakeConfig) -> bool:
        return hmac.compare_digest(proof, config.digest(self._challenge))

    def _bad_cookie(self) -> None:
        self._fail("bad_cookie", f"{self._who} has another cookie. Give both nodes the same cookie.{self._stray_space}")

    @property
    def _stray_space(self) -> str:
        """A Kubernetes Secret that was made from a file has a line end, which nobody sees."""
        is_bare = self._config.cookie == self._config.cookie.strip()
        return "" if is_bare else " The cookie of this node has white space or a line end around it."

    @property
    def _announcement(self) -> Announcement | None:
        """Our announcement, if this peer exchanges them."""
        return self._config.announcement if (Flags.PYTHON | Flags.ANNOUNCES) in self._peer_flags else None

    def _announce(self, now: float) -> None:
        if self._announcement is None:
            return
        started_at = self._config.started_at
        uptime_ms = None if started_at is None else int((now - started_at) * 1000)
        ours = replace(self._announcement, max_message=self._config.max_message, uptime_ms=uptime_ms)
        self._send(wire.announcement(ours))

    def _proven(self, now: float) -> None:
        """The peer has the cookie. Its announcement is on its way already, so the deadline stays."""
        if self._announcement is None:
            self._on_announcement(None, now)
        else:
            self._state = _State.WAIT_ANNOUNCEMENT

    def _on_announcement(self, announced: Announcement | None, now: float) -> None:
        assert self.peer is not None
        ours, theirs = self._config.announcement, spoken_by(self._peer_flags, announced)
        if ours is not None and theirs is not None and (why := mismatch(self.peer, theirs, ours)):
            self._fail(INCOMPATIBLE, why, release=theirs.release)
        else:
            chosen = self._config.offered & self._peer_flags
            uptime_ms = None if announced is None else announced.uptime_ms
            started_by = None if uptime_ms is None else now - uptime_ms / 1000
            self._end(Connected(self.peer, self._peer_flags, chosen, self._peer_creation, announced, started_by))

    def _on_bad(self, bad: Bad) -> None:
        self._fail(bad.reason, f"{self._who} sent {bad.detail}. {self._STRANGER}")

    def _hint(self, *, closed: bool) -> str:
        return "It may be overloaded; try again."


class HandshakeDialer(_Handshake):
    """Our side of the handshake with ``peer``, to which we opened the connection.

    Args:
        peer: The node that we dialled. Any other name is refused.
        challenge: 4 fresh random bytes.
        now: Monotonic seconds.
    """

    _MOVES: ClassVar[_Moves] = {
        _State.WAIT_STATUS: {
            ord("s"): (
                wire.status_parser("ok", "ok_simultaneous", "nok", "not_allowed", "alive", "named:"),
                "_on_status",
            )
        },
        _State.WAIT_CHALLENGE: {
            ord("N"): (wire.parse_challenge, "_on_challenge"),
            ord("n"): (wire.parse_old_name, ""),
        },
        _State.WAIT_ACK: {ord("a"): (wire.parse_ack, "_on_ack")},
        _State.WAIT_ANNOUNCEMENT: {ord("A"): (wire.parse_announcement, "_on_announcement")},
    }

    def __init__(self, config: HandshakeConfig, *, peer: Atom, challenge: bytes, now: float) -> None:
        super().__init__(config, _State.WAIT_STATUS, challenge=challenge, now=now)
        self.peer: Atom = peer
        self._send(wire.name(config.offered, config.creation, config.name))

    def connection_lost(self, why: str = "") -> None:
        # Over QUIC a close can overtake the last messages. Its reason keeps us from blaming the cookie.
        if why.endswith(INCOMPATIBLE) and not self._over:
            text = f"{self.peer} says that its release can't work with ours. Upgrade the older node. Its log names it."
            self._fail(INCOMPATIBLE, text)
        super().connection_lost(why)

    def _on_status(self, message: Status, now: float) -> None:
        match message.word:
            case "ok" | "ok_simultaneous":
                self._state = _State.WAIT_CHALLENGE
            case "alive":  # the peer holds an old connection to us; that one is dead, else we would not dial
                self._send(wire.status("true"))
                self._state = _State.WAIT_CHALLENGE
                self.deadline = now + self._config.setup_time
            case "nok":
                self._fail(
                    "nok",
                    f"{self.peer} is dialling us at the same time, and its attempt goes first: wait for that "
                    "connection.",
                )
            case "not_allowed":
                self._fail(
                    "not_allowed",
                    f"{self.peer} does not let {self._config.name} in: that name is in use there, or is not on its "
                    "list of allowed nodes, or it requires a distribution flag that we don't offer. "
                    "Its log has the reason.",
                )
            case _:
                self._fail(
                    "unexpected_status",
                    f"{self.peer} wants to give us a name, but we have one already.",
                )

    def _on_challenge(self, message: Challenge, now: float) -> None:
        lacking = missing(message.flags, MANDATORY)
        if message.name != self.peer:
            self._fail(
                "name_mismatch",
                f"We dialled {self.peer}, but {message.name!r} answered. The address of {self.peer} is wrong or out "
                "of date.",
                answered=message.name if is_node_name(message.name) else "?",
            )
        elif lacking:
            self._fail("missing_flags", _lacks(self.peer, lacking), missing_flags=explain(lacking))
        else:
            self._peer_flags, self._peer_creation = expand(message.flags), message.creation
            self._send(wire.answer(self._challenge, self._config.digest(message.challenge)))
            self._announce(now)
            self._state = _State.WAIT_ACK
            self.deadline = now + self._config.setup_time

    def _on_ack(self, message: Ack, now: float) -> None:
        if self._proves(message.digest, self._config):
            self._proven(now)
        else:
            self._bad_cookie()

    def _hint(self, *, closed: bool) -> str:
        if self._state is not _State.WAIT_ACK:
            return super()._hint(closed=closed)
        if closed:  # Erlang does this over TCP. Over QUIC it falls silent.
            text = "Most likely its cookie differs from ours: give both nodes the same cookie. Its log has the reason."
            return text + self._stray_space
        return "It is overloaded, or its cookie differs from ours. Its log has the reason." + self._stray_space


class HandshakeAcceptor(_Handshake):
    """Our side of the handshake on a connection that a peer opened.

    Args:
        challenge: 4 fresh random bytes.
        now: Monotonic seconds.
        expected: The name that the peer has proven, if it has. Any other name is refused.
        fresh: 12 fresh random bytes, for the name and the creation of a peer that asks for them. None: it is refused.
    """

    _MOVES: ClassVar[_Moves] = {
        _State.WAIT_NAME: {
            ord("N"): (wire.parse_name, "_on_name"),
            ord("n"): (wire.parse_old_name, ""),
        },
        _State.WAIT_ALIVE: {ord("s"): (wire.status_parser("true", "false"), "_on_alive")},
        _State.WAIT_ANSWER: {ord("r"): (wire.parse_answer, "_on_answer")},
        _State.WAIT_ANNOUNCEMENT: {ord("A"): (wire.parse_announcement, "_on_announcement")},
    }

    def __init__(
        self,
        config: HandshakeConfig,
        *,
        challenge: bytes,
        now: float,
        expected: Atom | None = None,
        fresh: bytes | None = None,
    ) -> None:
        super().__init__(config, _State.WAIT_NAME, challenge=challenge, now=now)
        self.peer = expected
        self._fresh = fresh if expected is None else None  # a proven name can't be replaced
        self._ack = b""

    def answer(self, status: StatusWord, *, now: float) -> None:
        """Decide about the peer of ``PeerNamed``.

        Args:
            status: ``ok``: continue. ``ok_simultaneous``: continue; we gave up our own dial to the peer. ``alive``: we
                hold another connection to the peer, which must confirm that it is dead. ``not_allowed``: refuse the
                peer. ``nok``: our own dial goes first. Over QUIC close the connection instead of ``nok``, from which an
                Erlang node never recovers.
            now: Monotonic seconds.

        Raises:
            InternalError: There was no ``PeerNamed``.
        """
        if self._over:
            return  # the peer misbehaved, or the time ran out; the driver gets ``Failed`` next
        if self._state is not _State.DECIDING:
            raise InternalError(f"handshake: answer({status!r}) in state {self._state.name}")
        self.deadline = now + self._config.setup_time
        if status == "ok" and self.peer is not None and Flags.NAME_ME in self._peer_flags:
            self._send(wire.named(self.peer, self._peer_creation))
        else:
            self._send(wire.status(status))
        match status:
            case "ok" | "ok_simultaneous":
                self._send_challenge(now)
            case "alive":
                self._state = _State.WAIT_ALIVE
            case "nok":
                self._fail("nok", f"{self._who} and we dialled each other, and our attempt goes first.")
            case "not_allowed":
                self._fail("not_allowed", f"{self._who} is not allowed to connect to this node.")
        self._parse(now)

    def _on_name(self, message: Name, now: float) -> None:
        if message.flags & Flags.NAME_ME:
            if self._fresh is None:
                text = "A peer asks us for a node name, but its key belongs to a name. Start it with -name or -sname."
                self._refuse("dynamic_name", text)
                return
            creation = max(int.from_bytes(self._fresh[8:], "big"), FIRST_CREATION)
            message = Name(message.flags, creation, f"{self._fresh[:8].hex()}@{message.name}")
        if not is_node_name(message.name):
            self._refuse("bad_name", f"A peer calls itself {message.name[:80]!r}. Its name must be name@address.")
        elif message.name == self._config.name:
            self._refuse("own_name", f"A peer has the same name as this node, {message.name}. Give it another name.")
        elif self.peer is not None and message.name != self.peer:
            self._refuse(
                "name_mismatch",
                f"{self.peer} has proven its identity, but wants to connect as {message.name}. It may use only "
                "its own name.",
            )
        else:
            self.peer = Atom(message.name)
            self._peer_flags, self._peer_creation = expand(message.flags), message.creation
            if lacking := missing(message.flags, MANDATORY):
                self._refuse("missing_flags", _lacks(self.peer, lacking), missing_flags=explain(lacking))
            else:
                self._state = _State.DECIDING
                self._events.append(PeerNamed(self.peer, self._peer_flags, message.creation))

    def _on_alive(self, message: Status, now: float) -> None:
        if message.word == "true":
            self._send_challenge(now)
        else:
            self._fail("still_connected", f"{self._who} says that its old connection to us is alive. We keep that one.")

    def _send_challenge(self, now: float) -> None:
        config = self._config
        flags = config.offered
        if Flags.NAME_ME in self._peer_flags:  # OTP takes its name only if both sides have the flag
            flags |= Flags.NAME_ME
        self._send(wire.challenge(flags, self._challenge, config.creation, config.name))
        self._state = _State.WAIT_ANSWER
        self.deadline = now + config.setup_time

    def _on_answer(self, message: Answer, now: float) -> None:
        """The ack proves the cookie that the dialer has proven, so it never learns anything about the other one."""
        for config in (self._config, self._config.with_second_cookie()):
            if config is not None and self._proves(message.digest, config):
                self.used_second_cookie = config is not self._config
                self._ack = wire.ack(config.digest(message.challenge))
                self._proven(now)
                return
        self._bad_cookie()

    def _on_announcement(self, announced: Announcement | None, now: float) -> None:
        """The ack has waited until now, so that the dialer's channel never comes up before ours.

        A peer that we refuse gets our announcement too, because its error names our release.
        """
        self._send(self._ack)
        self._announce(now)
        super()._on_announcement(announced, now)

    def _on_bad(self, bad: Bad) -> None:
        if bad.reason == "old_version":
            self._refuse("old_version", f"{self._who} sent {bad.detail}. OTP 25 or newer is needed.")
        else:
            super()._on_bad(bad)

    def _refuse(self, reason: str, message: str, **details: Any) -> None:
        """Fail, and tell the peer ``not_allowed``. The protocol has no other word."""
        self._send(wire.status("not_allowed"))
        self._fail(reason, message, **details)


def _lacks(peer: Atom, flags: Flags) -> str:
    names = ", ".join(explain(flags))
    return f"{peer} does not offer the distribution flags {names}. OTP 25 or newer is needed."
