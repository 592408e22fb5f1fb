"""A sandbox such as gVisor reports neither closed sockets nor closed ports to a listening node."""

from __future__ import annotations

from pathlib import Path

import pytest

from harness.net.switch import Switch
from harness.net.wire import do, skip_without_namespaces
from harness.python import Python

pytestmark = pytest.mark.slow

DROP_ICMP = "4,48 0 0 23,21 0 1 1,6 0 0 2,6 0 0 0"  # BPF: drop the packet if its IP protocol is 1
START_WITHOUT_REPORTS = """
from functools import partial
from barrel_p2p.distribution.connect import carrier_quic

await node.stop()
carrier_quic.QuicTransport = partial(carrier_quic.QuicTransport, watch_ports=0)
await node.start()
"""


def test_a_killed_local_dialer_is_noticed_without_any_report(tmp_path: Path) -> None:
    skip_without_namespaces()
    with Switch(1) as switch:
        inside = switch.hosts[0].inside
        do(*inside, "tc", "qdisc", "add", "dev", "lo", "clsact")
        do(*inside, "tc", "filter", "add", "dev", "lo", "ingress", "bpf", "direct-action", "bytecode", DROP_ICMP)

        def start(name: str) -> Python:
            places = {"data_dir": str(tmp_path / name), "discovery_dir": str(tmp_path / "found")}
            return Python({"name": f"{name}@127.0.0.1", "cookie": "test cookie", **places}, inside)

        with start("survivor") as survivor, start("dialer") as dialer:
            survivor.eval(START_WITHOUT_REPORTS)
            assert dialer.eval(f"await node.ping('{survivor.name}', timeout=30)") == "True"
            survivor.eval("node.monitor_nodes()")
            dialer.kill()
            assert "nodedown" in survivor.eval("await receive(timeout=30)")  # the idle timeout takes 60 s
