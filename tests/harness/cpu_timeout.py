"""The timeout of a test with the marker ``cpu_bound`` counts CPU time.

Such a test never waits, so its time on the clock only shows how busy the machine is.
"""

from __future__ import annotations

import signal
from collections.abc import Generator

import pytest
from pytest_timeout import Settings

OVERRUN = pytest.StashKey[str]()


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_set_timer(item: pytest.Item, settings: Settings) -> bool | None:
    if not item.get_closest_marker("cpu_bound"):
        return None

    def interrupt(*_: object) -> None:
        item.stash[OVERRUN] = f"Timeout: more than {settings.timeout:g} s of CPU time"
        pytest.fail(item.stash[OVERRUN])

    signal.signal(signal.SIGPROF, interrupt)
    signal.setitimer(signal.ITIMER_PROF, settings.timeout)
    return True


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    """The timeout may strike in a task whose error nobody reads. The test must fail all the same."""
    yield
    if OVERRUN in item.stash:
        pytest.fail(item.stash[OVERRUN])


@pytest.hookimpl(tryfirst=True)
def pytest_timeout_cancel_timer() -> None:
    signal.setitimer(signal.ITIMER_PROF, 0)
