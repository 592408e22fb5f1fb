"""The key exchange: two nodes prove their Ed25519 keys to each other before they send any Erlang byte.

Each side sends a HELLO (name and public key) and a CHALLENGE (nonce and wall clock). Each side signs its role,
both names, both keys, both nonces and the channel binding, which is the SHA-256 of the acceptor's TLS certificate. So a
signature proves one role, between two names and keys, in one exchange. The acceptor ends the exchange with OK. The
dialer must not write on other streams before it has read the OK.

::

    dialer                          acceptor
    HELLO            ->
                     <-             HELLO, CHALLENGE         (or FAIL; or OK alone for a cookie-only peer)
    CHALLENGE, RESPONSE ->
                     <-             RESPONSE, OK             (or FAIL)

That is version 3. In version 2, a node signs only the other's challenge, its own key and the binding. So what it signs
as a dialer also passes as an acceptor's proof. An acceptor answers in the dialer's version, and a dialer tries version
2 after a refusal of version 3.

Nobody can force two nodes down to version 2. Our nonces begin with ``MARK``, and a peer whose nonce has the mark gets
version 3, whatever the HELLOs say. Somebody in between could remove the mark. But a signature of version 2 covers the
nonce, so it is then useless. TLS 1.3 guards against downgrades in the same way (RFC 8446, section 4.1.3).

A node that changed its key endorses the new key with the old one (``auth.endorsement``). It can't send the endorsement
at once, because an Erlang node would not understand it. A node that sees another key than the pinned one therefore
sends FAIL ``key_mismatch`` and waits for a moment. For an Erlang node this FAIL ends the exchange. A Python node
answers with its endorsements, and the exchange continues::

    dialer, its key is new          acceptor                 dialer                 acceptor, its key is new
    HELLO            ->                                      HELLO      ->
                     <-  FAIL key_mismatch                              <-          HELLO, CHALLENGE
    ENDORSE ...      ->                                      FAIL key_mismatch ->
                     <-  HELLO, CHALLENGE                               <-          ENDORSE ...
    CHALLENGE, RESPONSE ->  and so on                        CHALLENGE, RESPONSE -> and so on

The tables ``_MOVES`` of the two roles list the legal messages in each state. All messages but ENDORSE are those of the
Erlang library, byte for byte. We differ from it in these rules:

* The name in HELLO must be the name that we dialled, and the driver compares it with the name in the distribution
  handshake. The Erlang library 0.1.0 accepts any name, so the owner of one accepted key can take any name there.
* We refuse a peer that presents our own name or our own public key. The acceptor signs challenges before it has seen a
  valid signature. In version 2, a stranger could send the acceptor's own challenge back, and use the answer as proof.
* The acceptor sends a FAIL with each refusal. The Erlang library does so for three reasons, and else just closes.
* A dialer that sees a wrong key sends a FAIL, so that the acceptor learns the reason. The Erlang library just closes.
* We check the pin again at the end, so that only one of two simultaneous first contacts can succeed.
* A node whose key we have pinned must prove it, even if our list lets it in with the cookie alone.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, ClassVar

from barrel_p2p.auth.exchange import WIRE_REASON, AuthConfig, Authenticated, Exchange, Moves, State
from barrel_p2p.auth.fingerprint import PinVerdict
from barrel_p2p.auth.wire import VERSION, Challenge, Endorse, Fail, Hello, Ok, Response, Role
from barrel_p2p.term.node_name import matches_any
from barrel_p2p.term.types import Atom


class AuthDialer(Exchange):
    """Our side of the exchange on a connection that we opened to ``peer``.

    Args:
        peer: The node that we dialled. Any other name is refused.
        binding: SHA-256 of the acceptor's DER certificate, whose signature TLS must have checked.
        nonce: 32 fresh random bytes.
        now: Monotonic seconds.
        check_pin: Returns the trust store's verdict on a name and a public key.
        version: For our HELLO.
    """

    _OWN_ROLE, _PEER_ROLE = Role.DIALER, Role.ACCEPTOR
    _MOVES: ClassVar[Moves] = {
        State.WAIT_HELLO: {Hello: "_on_hello", Ok: "_on_early_ok", Fail: "_on_early_fail"},
        State.WAIT_ENDORSEMENT: {Challenge: "_hold_challenge", Endorse: "_on_endorse", Fail: "_on_fail"},
        State.WAIT_CHALLENGE: {Challenge: "_on_challenge", Fail: "_on_fail"},
        State.WAIT_RESPONSE: {Response: "_on_response", Fail: "_on_fail"},
        State.WAIT_OK: {Ok: "_on_ok", Fail: "_on_fail"},
    }

    def __init__(
        self,
        config: AuthConfig,
        *,
        peer: Atom,
        binding: bytes,
        nonce: bytes,
        now: float,
        check_pin: Callable[[Atom, bytes], PinVerdict],
        version: int = VERSION,
    ) -> None:
        super().__init__(config, binding=binding, nonce=nonce, now=now, check_pin=check_pin)
        self.peer: Atom = peer
        self.version = version
        self._held: Challenge | None = None  # came while we waited for an endorsement
        self._send(Hello(config.name, config.public_key, version))

    def _on_hello(self, hello: Hello, now: float, wall_ms: int) -> None:
        if hello.name != self.peer:
            self._fail(
                "name_mismatch",
                f"We dialled {self.peer}, but {hello.name} answered. The address of {self.peer} is wrong or out of "
                "date: check peers=, the discovery directory and DNS. If it is the right node, use its exact name.",
                answered=hello.name,
            )
        else:
            self._go_on()
            self._take_identity(hello, now, wall_ms)

    def _identity_taken(self, now: float, wall_ms: int) -> None:
        self._send_challenge(now, wall_ms)
        self._state = State.WAIT_CHALLENGE
        if self._held is not None:
            self._on_challenge(self._held, now, wall_ms)

    def _hold_challenge(self, challenge: Challenge, now: float, wall_ms: int) -> None:
        self._held = challenge

    def _on_challenge(self, challenge: Challenge, now: float, wall_ms: int) -> None:
        if self._answer(challenge, wall_ms):
            self._state = State.WAIT_RESPONSE

    def _on_response(self, response: Response, now: float, wall_ms: int) -> None:
        if self._verify(response, now):
            self._state = State.WAIT_OK

    def _on_ok(self, frame: Ok, now: float, wall_ms: int) -> None:
        if self._accept_pin():
            self._authenticated()

    def _on_early_ok(self, frame: Ok, now: float, wall_ms: int) -> None:
        """The acceptor lists us as a cookie-only node. Agree only if we list it, too."""
        if self._is_pinned(self.peer):
            self._fail(
                "unexpected_auth_ok",
                f"{self.peer} wants to skip authentication, but a key is pinned for it, and it has to prove that key. "
                f"Remove {self._config.name} from its cookie_only_nodes, or forget the key with "
                f"node.keys.unpin({str(self.peer)!r}).",
            )
        elif matches_any(self._config.cookie_only, self.peer):
            self._end(Authenticated(self.peer, None, version=self.version))
        else:
            self._fail(
                "unexpected_auth_ok",
                f"{self.peer} wants to skip authentication: its cookie_only_nodes lists {self._config.name}, but ours "
                f"does not list {self.peer}. Change one of the two lists.",
            )

    def _on_early_fail(self, frame: Fail, now: float, wall_ms: int) -> None:
        if not self._offer_chain(self._refused_by_peer(frame), now):
            self._on_fail(frame, now, wall_ms)

    def _on_fail(self, frame: Fail, now: float, wall_ms: int) -> None:
        refusal = self._refusal or self._refused_by_peer(frame)
        self._fail(refusal.reason, refusal.message, **refusal.details)


class AuthAcceptor(Exchange):
    """Our side of the exchange on a connection that a peer opened.

    Args:
        binding: SHA-256 of the DER certificate that our listener presented on this connection.
        nonce: 32 fresh random bytes.
        now: Monotonic seconds.
        check_pin: Returns the trust store's verdict on a name and a public key.
    """

    _OWN_ROLE, _PEER_ROLE = Role.ACCEPTOR, Role.DIALER
    _MOVES: ClassVar[Moves] = {
        State.WAIT_HELLO: {Hello: "_on_hello"},
        State.WAIT_ENDORSEMENT: {Endorse: "_on_endorse"},
        State.WAIT_CHALLENGE: {Challenge: "_on_challenge", Fail: "_on_fail"},
        State.WAIT_RESPONSE: {Response: "_on_response"},
    }

    def _on_hello(self, hello: Hello, now: float, wall_ms: int) -> None:
        self.peer = hello.name
        is_listed = hello.name != self._config.name and matches_any(self._config.cookie_only, hello.name)
        if is_listed and not self._is_pinned(hello.name):
            self._send(Ok())
            self._end(Authenticated(hello.name, None, version=hello.version))
        else:
            self._take_identity(hello, now, wall_ms)

    def _identity_taken(self, now: float, wall_ms: int) -> None:
        self._send(Hello(self._config.name, self._config.public_key, self.version))
        self._send_challenge(now, wall_ms)
        self._state = State.WAIT_CHALLENGE

    def _on_fail(self, frame: Fail, now: float, wall_ms: int) -> None:
        refused = self._refused_by_peer(frame)
        if not self._offer_chain(refused, now):
            self._end(refused)

    def _on_challenge(self, challenge: Challenge, now: float, wall_ms: int) -> None:
        self._go_on()
        if self._answer(challenge, wall_ms):
            self._state = State.WAIT_RESPONSE

    def _on_response(self, response: Response, now: float, wall_ms: int) -> None:
        if self._verify(response, now) and self._accept_pin():
            self._send(Ok())
            self._authenticated()

    def _fail(self, reason: str, message: str, **details: Any) -> None:
        self._send(Fail(WIRE_REASON.get(reason, reason)))
        super()._fail(reason, message, **details)
