"""Detaches shared work from the trace of the request that happens to start it, which its task would inherit."""

from __future__ import annotations

import sys
from collections.abc import Iterator

from barrel_p2p.support.blocks import contextmanager


@contextmanager
def outside_of_traces() -> Iterator[None]:
    """A block without the current span and baggage of OpenTelemetry, if the program uses it."""
    api = sys.modules.get("opentelemetry.context")
    token = api.attach(api.Context()) if api is not None and api.get_current() else None
    try:
        yield
    finally:
        if api is not None and token is not None:
            api.detach(token)


def leave_trace() -> None:
    """Drop the current span and baggage of OpenTelemetry for the rest of the current task."""
    api = sys.modules.get("opentelemetry.context")
    if api is not None and api.get_current():
        api.attach(api.Context())
