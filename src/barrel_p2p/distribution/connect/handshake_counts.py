"""Metrics of the attempts to connect: how they end, and how long they take.

The reasons of errors (``AuthError.reason`` and so on) become label values. Some come from the peer, so only known
reasons are used. All others count as ``other``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import product
from typing import Final, Literal, get_args

from barrel_p2p.errors import AuthError, BarrelError, HandshakeError, InternalError, NotConnected
from barrel_p2p.metrics.instruments import AUTH_ATTEMPTS, AUTH_DURATION, HANDSHAKE_DURATION, HANDSHAKES
from barrel_p2p.metrics.telemetry import OTHER, Telemetry

Role = Literal["outgoing", "incoming"]

_REASONS: Final = {
    AuthError: frozenset(
        {
            "bad_name", "clock_skew", "closed", "early_data", "key_mismatch", "late_response", "malformed",
            "name_mismatch", "name_too_long", "own_key", "own_name", "pin_damaged", "pins_full", "rejected",
            "signature_invalid", "timeout", "unexpected_auth_ok", "unexpected_message", "unsupported_version",
            "untrusted_key",
        }
    ),
    HandshakeError: frozenset(
        {
            "bad_cookie", "closed", "incompatible_release", "malformed", "missing_flags", "name_mismatch", "nok",
            "not_allowed", "still_connected", "timeout", "tls", "unexpected_status",
        }
    ),
    NotConnected: frozenset({"busy", "name_form", "no_answer", "transport", "unknown_address", "unreachable"}),
}  # fmt: skip
_ALERTED: Final = ("auth_key_mismatch", "auth_untrusted_key", "bad_cookie")


class HandshakeCounts:
    def __init__(self, telemetry: Telemetry) -> None:
        self._telemetry = telemetry
        for role, reason in product(get_args(Role), _ALERTED):  # Prometheus sees no increase in a new series.
            telemetry.count(HANDSHAKES, role, reason, by=0)

    def authenticated(self, role: Role, seconds: float) -> None:
        """The peer has proven its identity."""
        self._authentication(role, "ok", seconds)

    def succeeded(self, role: Role, seconds: float) -> None:
        """The channel is up."""
        self._telemetry.count(HANDSHAKES, role, "ok")
        self._telemetry.record(HANDSHAKE_DURATION, seconds, role, "ok")

    def failed(self, role: Role, error: BarrelError, seconds: float) -> None:
        """The connection ended without a channel. It may have given way to another one, which is not a failure."""
        if isinstance(error, AuthError):
            self._authentication(role, "fail", seconds)
        reason = reason_of(error)
        self._telemetry.count(HANDSHAKES, role, reason)
        if reason not in ("given_up", "yielded"):
            self._telemetry.record(HANDSHAKE_DURATION, seconds, role, "fail")

    @contextmanager
    def connecting(self) -> Iterator[None]:
        """Count a failure if the connection can't even be made."""
        try:
            yield
        except (BarrelError, OSError) as error:
            self._telemetry.count(HANDSHAKES, "outgoing", reason_of(error))
            raise

    def _authentication(self, role: Role, outcome: str, seconds: float) -> None:
        self._telemetry.count(AUTH_ATTEMPTS, role, outcome)
        self._telemetry.record(AUTH_DURATION, seconds * 1000, role, outcome)


def reason_of(error: Exception) -> str:
    """Return the label value for an error. Those of the key exchange begin with ``auth_``."""
    if isinstance(error, InternalError):
        return "internal_error"
    for kind, reasons in _REASONS.items():
        if isinstance(error, kind):
            reason = getattr(error, "reason", "").partition(":")[0] or "given_up"
            word = reason if reason in reasons or reason == "given_up" else OTHER
            return f"auth_{word}" if kind is AuthError else word
    return "unreachable" if isinstance(error, OSError) else "yielded"
