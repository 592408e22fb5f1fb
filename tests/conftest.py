"""``HYPOTHESIS_PROFILE=fuzz`` (``make fuzz``) runs the property tests that set no number of examples of their own for
much longer.

Half of the tests run on the event loop of uvloop, always the same ones. ``TEST_LOOP=asyncio`` or ``=uvloop``
chooses one loop for all. A test that fails shows its loop.

``TEST_FAST_PATH=off`` lets Python do the work of the fast path, in the nodes that run within the tests' own process.

``TEST_WITHOUT_GIL=1`` fails each test after which the GIL is on. Any import can turn it on.

``TEST_PAUSES=0.3`` stops each worker for 0.3 s at random moments. It finds tests that depend on the speed of a machine.

``TEST_SHIFT=3`` gives every simulated world another seed. It finds tests that hold only for their own.
"""

from __future__ import annotations

import asyncio
import atexit
import gc
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from zlib import crc32

import pytest
from hypothesis import HealthCheck, Phase, settings

from barrel_p2p.support.log_limit import LIMIT
from barrel_p2p.testing.memory import directory_in_memory
from harness import async_tests, cpu_timeout, fewer_cases, needs, pauses, shifts, single_hosts, slow_path, stages, tiers
from harness.async_tests import async_fixture
from harness.cluster import Cluster, new_cluster
from harness.erlang.nodes import Epmd
from harness.net.port_mapper import PortMapper
from harness.process.processes import process_block

if sys.platform != "win32":
    import uvloop

settings.register_profile(
    "fuzz", max_examples=5_000, deadline=None, suppress_health_check=[HealthCheck.too_slow], print_blob=True
)
# The same examples in each run, so that a failure belongs to the change under test. ``make fuzz`` tries new ones.
settings.register_profile("patient", deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow])
# ``make mutate`` asks only whether a test fails, so it doesn't look for the smallest example.
settings.register_profile("mutate", settings.get_profile("patient"), phases=[Phase.explicit, Phase.generate])
settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "patient"))


if (
    signal.getsignal(signal.SIGINT) is signal.SIG_IGN
):  # as for jobs in the background, whose programs would ignore it too
    signal.signal(signal.SIGINT, signal.default_int_handler)

# Some tests write programs and run them, which a container's /dev/shm forbids.
if (memory := directory_in_memory()) and not os.statvfs(memory).f_flag & os.ST_NOEXEC:
    os.environ["TMPDIR"] = tempfile.tempdir = memory  # for ``tmp_path``, and for the programs that tests start

# Nodes without a secret take one from the variables, or make one in the home directory.
for variable in [name for name in os.environ if name.startswith("BARREL_")]:
    del os.environ[variable]
os.environ["XDG_DATA_HOME"] = tempfile.mkdtemp(prefix="barrel_p2p-home-")
atexit.register(shutil.rmtree, os.environ["XDG_DATA_HOME"], ignore_errors=True)

# The schedulers of Erlang nodes spin before they sleep, which takes the cores from other tests.
os.environ["ERL_AFLAGS"] = "+sbwt none +sbwtdcpu none +sbwtdio none"


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    for plugin in tiers, fewer_cases:  # They have options of their own.
        pluginmanager.register(plugin)


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(async_tests)
    if sys.platform != "win32":  # it has no timer for CPU time
        config.pluginmanager.register(cpu_timeout)
    config.pluginmanager.register(needs)
    config.pluginmanager.register(stages)
    shifts.shift_worlds()
    single_hosts.pytest_configure()


def pytest_collection() -> None:
    """Freeze the collected tests, as ``run`` freezes a program's modules. Full collections then skip them."""
    gc.disable()


def pytest_collection_finish() -> None:
    gc.collect()
    gc.freeze()
    gc.enable()


@pytest.fixture(autouse=True, scope="session")
def random_pauses() -> Iterator[None]:
    if "TEST_PAUSES" not in os.environ:
        yield
        return
    with subprocess.Popen([sys.executable, "-P", pauses.__file__, os.environ["TEST_PAUSES"]]) as pauser:
        yield
        pauser.send_signal(signal.SIGINT)


@pytest.fixture(autouse=True)
def gil_stays_off() -> Iterator[None]:
    yield
    if "TEST_WITHOUT_GIL" in os.environ:
        assert not sys._is_gil_enabled()


@pytest.fixture(autouse=True)
def own_log_limit() -> None:
    """The lines of earlier tests count no more."""
    LIMIT.reset()


@pytest.fixture(autouse=True)
def event_loop_of_test(request: pytest.FixtureRequest) -> Iterator[None]:
    """Async tests and ``asyncio.run`` take the loop from here."""
    loop = os.environ.get("TEST_LOOP") or ("asyncio", "uvloop")[crc32(request.node.nodeid.encode()) % 2]
    if sys.platform == "win32":
        loop = "asyncio"
    request.node.add_report_section("setup", "event loop", loop)
    asyncio.set_event_loop_policy(uvloop.EventLoopPolicy() if loop == "uvloop" else None)
    yield
    asyncio.set_event_loop_policy(None)


@pytest.fixture(autouse=True)
def fast_path_of_test(monkeypatch: pytest.MonkeyPatch) -> None:
    if slow_path.EVERYWHERE:
        slow_path.use(monkeypatch)


@pytest.fixture(scope="module")
def epmd() -> Iterator[Epmd | PortMapper]:
    """An epmd for the nodes of one file."""
    with Epmd() if sys.platform == "linux" or shutil.which("epmd") else PortMapper() as epmd:
        yield epmd


@async_fixture
async def cluster(tmp_path: Path) -> AsyncIterator[Cluster]:
    async with new_cluster(tmp_path) as cluster:
        yield cluster


@async_fixture
async def as_process() -> AsyncIterator[None]:
    """The test is a process of a runtime without a network."""
    async with process_block():
        yield
