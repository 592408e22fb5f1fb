"""Two Erlang nodes over TLS, which send the same terms as ours."""

from __future__ import annotations

import os
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from barrel_p2p.term.codec import encode
from benchmarks.messages.systems.otp import Otp

OTP: Final = Otp("otp_tls", tls=True)
TIMEOUT_S: Final = 120.0


class Erlang:
    def __init__(self, stack: ExitStack, directory: Path) -> None:
        os.environ["ERL_FLAGS"] = "+sbwt none +sbwtdcpu none +sbwtdio none"  # no polling, like our nodes
        self._file = directory / "payload.etf"
        self._pair = OTP.start(directory)
        stack.callback(self._pair.close)
        self._load(None)  # connects the nodes, so that a failure shows before the long measurements

    def _load(self, payload: Any) -> None:
        self._file.write_bytes(encode(payload))
        self._pair.ask("load", TIMEOUT_S)

    async def cpu_s(self, work: str, payload: Any, callers: int, count: int) -> float:
        """The CPU time of both nodes for one call. ``work`` is a command of ``bench_peer.erl``."""
        self._load(payload)
        before = self._pair.cpu_seconds()
        self._pair.ask(f"{work} {callers} {count}", TIMEOUT_S)
        return (self._pair.cpu_seconds() - before) / (callers * count)
