"""The timeout of a test with the marker ``cpu_bound`` counts CPU time.

Such a test never waits, so its time on the clock only shows how busy the machine is.
"""

from __future__ import annotations

import signal

import pytest
from pytest_timeout import Settings


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Settings) -> bool | None:
    if not item.get_closest_marker("cpu_bound"):
        return None
    signal.signal(signal.SIGPROF, lambda *_: pytest.fail(f"Timeout: more than {settings.timeout:g} s of CPU time"))
    signal.setitimer(signal.ITIMER_PROF, settings.timeout)
    return True


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_cancel_timer() -> None:
    signal.setitimer(signal.ITIMER_PROF, 0)
