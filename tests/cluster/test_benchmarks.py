"""The programs of the benchmark run, for those systems that are installed: their figures are not looked at."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from harness.net.wire import why_no_namespaces
from harness.paths import ROOT

BENCHMARKS = ROOT / "benchmarks"


def measured(program: str, *arguments: str, into: Path) -> dict[str, Any]:
    done = subprocess.run(
        [sys.executable, str(BENCHMARKS / program), *arguments, "--json", str(into)], capture_output=True, text=True
    )
    assert done.returncode == 0, done.stdout + done.stderr
    document: dict[str, Any] = json.loads(into.read_text())
    assert document.get("failures", []) == []
    first = document.get("speed") or document.get("embedded-hot-1", document)
    assert first["command"].startswith(f"python benchmarks/{program} {arguments[0]}")
    return document


@pytest.mark.tools
def test_every_system_does_all_its_works_or_is_left_out_by_name(tmp_path: Path) -> None:
    document = measured("run.py", "--tiny", into=tmp_path / "tiny.json")
    rows = {(row["work"], row["system"]) for row in document["rows"]}
    ours = {
        "ours_quic": ["oneway_1", "oneway_10", "pingpong_p99_us", "call_1", "call_50", "message_1mib_mb_s",
                      "setup_p50_ms", "stream_mb_s", "idle_cpu", "peer_bytes"],
        "ours_typed": ["call_1", "call_50_cpu_us"],
        "ours_local": ["local_flood", "local_pingpong", "spawn_s", "idle_bytes"],
        "ours_native": ["etf_small_enc_us", "etf_small_dec_us", "etf_maps1000_enc_us", "etf_maps1000_dec_us"],
    }  # fmt: skip
    assert [(work, system) for system, works in ours.items() for work in works if (work, system) not in rows] == []
    rivals = {"otp_tcp", "otp_tls", "ours_tcp", "asyncio_msgpack", "zmq_aio", "grpc_aio", "ray", "aioquic"}
    assert rivals <= {system for _, system in rows} | set(document["left_out"])
    assert all(reason for reason in document["left_out"].values())


@pytest.mark.tools
def test_the_table_between_hosts_names_its_network_and_its_erlang(tmp_path: Path) -> None:
    chosen = ("--table", "hosts", "--only", "message_16kib,pubsub,stuck", "--systems", "ours_quic,otp_tls,nats,redis")
    document = measured("run.py", "--tiny", *chosen, into=tmp_path / "hosts.json")
    assert ("loopback" if why_no_namespaces() else "MTU 1,500") in document["network"]
    ours = [row["work"] for row in document["rows"] if row["system"] == "ours_quic"]
    assert ours == ["message_16kib_mb_s", "pubsub_msg_s", "stuck_memory"]
    assert {"otp_tls", "nats", "redis"} <= {row["system"] for row in document["rows"]} | set(document["left_out"])
    assert "otp_tls" in document["left_out"] or int(document["versions"]["otp"].split()[0]) >= 25


@pytest.mark.tools
def test_the_curves_have_a_point_for_every_step(tmp_path: Path) -> None:
    chosen = ("--only", "callers,peers,stalls", "--systems", "ours_quic")
    document = measured("curves.py", "--quick", *chosen, into=tmp_path / "curves.json")
    points = [(row["work"], row["x"]) for row in document["rows"]]
    assert points == [
        *[("callers_calls_s", callers) for callers in (1, 10, 50)],
        ("peers_msg_s", 5),
        ("peers_cpu_us", 5),
        *[("stall_ms", 1000), ("gc_pause_ms", 1000)] * 11,
    ]


@pytest.mark.tools
def test_saves_are_measured_beside_their_rival_and_a_part_keeps_the_results_of_the_others(tmp_path: Path) -> None:
    results = tmp_path / "saves.json"
    results.write_text('{"postgres": "of an earlier run"}')
    document = measured("saves.py", "--tiny", "--only", "speed,calls,embedded", into=results)
    assert list(document["speed"]["rows"]["keys_50_saves_s"]) == [
        *("embedded", "postgres"),
        *("update_pool_10", "update_pool_50"),
    ]
    assert all(row["baseline"]["ratio"] == 1 < row["entities"]["min"] for row in document["calls"]["rows"].values())
    copies = document["embedded"]["rows"]["join_copy_bytes"]
    assert len(copies) == 4 and min(copies) > 1000
    assert document["postgres"] == "of an earlier run"


@pytest.mark.long
def test_each_load_is_offered_and_a_rate_that_was_not_kept_is_marked(tmp_path: Path) -> None:
    part = measured("load.py", "--tiny", "--only", "embedded-hot-1", into=tmp_path / "load.json")["embedded-hot"]
    assert part["capacity_s"] > 0 and part["rows"][1]["goodput"] <= 1
    assert [row["load"] for row in part["rows"]] == [0.75, 3]
    assert all(row["kept_rate"] for row in part["rows"] if row["offered"] >= row["load"])
    assert not any(row["kept_rate"] for row in part["rows"] if row["offered"] < 0.9 * row["load"])


@pytest.mark.tools
def test_every_channel_layer_delivers_to_both_groups(tmp_path: Path) -> None:
    rows = measured("group_send.py", "--messages", "50", "--rounds", "1", into=tmp_path / "group_send.json")["rows"]
    assert [row["channels"] for row in rows if row["system"] == "ours"] == [2, 100]
