"""Real QUIC tells a frozen or cut-off worker from one that is busy, or behind a bad link."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from harness.net.slow_link import Shape
from harness.net.switch import Switch
from harness.net.wire import skip_without_namespaces
from harness.python import Python
from harness.waiting import block_until

pytestmark = pytest.mark.slow

PROGRAM = """
import time

class Worker(GenServer):
    @method(concurrent=True, hedged=True)
    async def work(self):
        runs.append(self)
        await may_end.wait()
        return node.name.partition("@")[0]

runs, may_end = [], asyncio.Event()
worker = Worker.at(via("pool", "work", prefer={"name": "near"}), timeout=100)
"""


class Fleet(NamedTuple):
    switch: Switch
    caller: Python
    near: Python
    far: Python


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    """The caller has a call open at ``near``, and ``far`` answers at once. No lease or connection ends in a test."""
    skip_without_namespaces()
    options = {"listen_port": 4433, "cookie": "test cookie", "discovery_dir": None, "lease_ms": 600_000}
    options |= {"contact_nodes": ["caller@10.99.0.1"], "net_ticktime_ms": 600_000}
    with Switch(3) as switch, ExitStack() as stack:
        nodes = []
        for name, host in zip(("caller", "near", "far"), switch.hosts, strict=True):
            own = {"name": f"{name}@{host.address}", "data_dir": str(tmp_path / name)}
            nodes.append(stack.enter_context(Python(options | own, host.inside)))
            nodes[-1].eval(PROGRAM)
            if name != "caller":
                nodes[-1].eval(f"await Worker.start(name=via('pool', 'work', meta={{'name': {name!r}}}))")
        caller, near, far = nodes
        far.eval("may_end.set()")
        block_until(lambda: caller.eval("len(node.registry.lookup('work'))") == "2")
        caller.eval("answer = asyncio.create_task(worker.work())")
        block_until(lambda: near.eval("len(runs)") == "1")
        yield Fleet(switch, caller, near, far)


@pytest.mark.parametrize("fault", ["frozen", "cut off"])
def test_a_silent_worker_is_left_while_it_still_counts_as_alive(fleet: Fleet, fault: str) -> None:
    if fault == "frozen":
        fleet.near.signal(signal.SIGSTOP)
    else:
        fleet.switch.lose(1, to={0, 2})
    assert fleet.caller.eval("await answer") == "far"
    assert fleet.caller.eval("await worker.work()") == "far"
    assert fleet.caller.eval("len(node.registry.lookup('work')), len(node.nodes())") == "(2, 2)"


def test_a_blocked_loop_loss_and_sudden_delay_cause_no_retry(fleet: Fleet) -> None:
    switch, caller, near, far = fleet
    near.eval("time.sleep(1.5)")
    caller.eval("time.sleep(1)")
    assert far.eval("len(runs)") == "0", "a blocked loop"

    for number in 0, 1:
        switch.lose(number, share=0.05)
    time.sleep(2)
    for number in 0, 1:
        switch.lose(number)
    assert far.eval("len(runs)") == "0", "5 % loss"

    switch.shape(1, Shape(delay=0.2))
    time.sleep(1.5)
    near.eval("may_end.set()")
    assert (caller.eval("await answer"), far.eval("len(runs)")) == ("near", "0"), "200 ms of delay"


def test_a_caller_that_is_cut_off_retries_nothing(fleet: Fleet) -> None:
    switch, caller, near, far = fleet
    switch.lose(0, to={1, 2})
    for number in 1, 2:
        switch.lose(number, to={0})
    time.sleep(2)
    for number in 2, 1, 0:
        switch.lose(number)
    time.sleep(2)
    near.eval("may_end.set()")
    assert (caller.eval("await answer"), far.eval("len(runs)")) == ("near", "0")
