"""Nodes on links that are long, lose packets or break."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from harness.net.slow_link import Shape
from harness.net.switch import Switch
from harness.net.wire import skip_without_namespaces
from harness.python import Python
from harness.waiting import block_until

pytestmark = pytest.mark.slow

LONG = Shape(delay=0.2)  # so long that the pauses of a busy machine do not look like a queue
PREPARE = """
class Length(GenServer):
    async def handle_call(self, request, from_):
        return len(request)

    async def handle_cast(self, pid):
        send_after(0.2, self_pid(), pid)

    async def handle_info(self, pid):
        send(pid, "tick")
        await self.handle_cast(pid)

await Length.start(name="length")
peer = "right@10.99.0.2"
"""


@contextmanager
def sender(directory: Path, shape: Shape | None, **options: object) -> Iterator[tuple[Switch, Python]]:
    """A node that is connected with ``peer``, on another host."""
    skip_without_namespaces()
    options |= {"listen_port": 4433, "cookie": "test cookie", "discovery_dir": None, "setup_timeout_ms": 30_000}

    def start(name: str, number: int) -> Python:
        host = switch.hosts[number]
        return Python({"name": f"{name}@{host.address}", "data_dir": str(directory / name), **options}, host.inside)

    with Switch(2) as switch, start("left", 0) as left, start("right", 1) as right:
        for number, node in enumerate((left, right)):
            switch.shape(number, shape)
            node.eval(PREPARE)
        left.eval("await node.connect(peer)")
        yield switch, left


def test_a_path_may_come_back_narrower_after_an_outage(tmp_path: Path) -> None:
    with sender(tmp_path, None) as (switch, node):
        block_until(lambda: int(node.eval("node.path_stats(peer).mtu")) > 1400)
        switch.lose(0, to={1})
        node.send("await call(('length', peer), bytes(1_000_000), timeout=40)")
        switch.shape(1, Shape(mtu=1280))
        time.sleep(2.5)  # from now on, quinn's own small probes are always postponed
        switch.lose(0)
        assert node.answer() == "1000000"


def test_an_acknowledgement_from_before_an_outage_is_no_measure_of_the_path(tmp_path: Path) -> None:
    """With a full window and a round trip as long as the outage, nothing would leave until the connection ends."""
    with sender(tmp_path, None) as (switch, node):
        node.eval("cast(('length', peer), self_pid())")  # the packets of its ticks repeat the acknowledgement
        grow = "await call(('length', peer), bytes(4_000_000), timeout=30) and node.path_stats(peer).congestion_window"
        block_until(lambda: int(node.eval(grow)) > 400_000, 60)
        switch.lose(1, to={0})
        node.eval("spawn(call, ('length', peer), b'')")
        switch.lose(0, to={1})
        node.eval("spawn(call, ('length', peer), bytes(4_000_000))")
        time.sleep(7)
        switch.lose(1)
        time.sleep(3)
        block_until(lambda: float(node.eval("node.path_stats(peer).smoothed_rtt_ms")) < 7000)
        switch.lose(0)
        assert node.eval("await call(('length', peer), b'back', timeout=40)") == "4"


def pour(switch: Switch, node: Python) -> Callable[[], int]:
    """Send a large message over a link that loses one packet in a hundred. The result reads the congestion window."""
    switch.shape(1, LONG._replace(loss=0.01))
    node.eval("spawn(call, ('length', peer), bytes(8_000_000))")
    return lambda: int(node.eval("node.path_stats(peer).congestion_window"))


def test_scattered_losses_dont_keep_the_window_small(tmp_path: Path) -> None:
    with sender(tmp_path, LONG) as (switch, node):
        window = pour(switch, node)
        block_until(lambda: window() > 800_000 and node.eval("node.path_stats(peer).lost_packets") != "0", 60)


def test_cubic_slows_down_at_every_loss(tmp_path: Path) -> None:
    with sender(tmp_path, LONG, congestion_control="cubic") as (switch, node):
        window = pour(switch, node)
        block_until(lambda: window() < 100_000, 60)


UPLOAD = """
sent = []

async def upload():
    for number in range(40):
        send(("nobody", peer), bytes(64 << 10))
        sent.append(number)
        await asyncio.sleep(0)

spawn(upload)
"""


def test_a_bulk_sender_is_only_two_congestion_windows_ahead_of_a_slow_path(tmp_path: Path) -> None:
    with sender(tmp_path, Shape(delay=0.03, mbit=10, queue=0.04)) as (switch, node):
        block_until(lambda: float(node.eval("await node.ping(peer) and node.path_stats(peer).smoothed_rtt_ms")) > 20)
        switch.lose(1, to={0})  # without acknowledgements, all that was sent is still ahead
        window = int(node.eval("node.path_stats(peer).congestion_window"))
        node.eval(UPLOAD)
        node.eval("for _ in range(100): await asyncio.sleep(0)")
        assert 0 < int(node.eval("len(sent)")) <= 2 * window // (64 << 10) + 1 < 40
        switch.lose(1)
        block_until(lambda: node.eval("len(sent)") == "40", 60)
