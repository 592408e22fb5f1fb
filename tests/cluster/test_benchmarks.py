"""The programs of the benchmark run, for those systems that are installed: their figures are not looked at."""

from __future__ import annotations

import json
import os
import runpy
import subprocess
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from harness import needs
from harness.net.wire import skip_without_namespaces, why_no_namespaces
from harness.paths import ROOT


def measured(program: str, *arguments: str, into: Path, python: str | Path = sys.executable) -> dict[str, Any]:
    done = subprocess.run(
        [python, "-m", "benchmarks", program, *arguments, "--json", str(into)],
        cwd=ROOT,
        env=os.environ | {"PYTHONPATH": str(ROOT / "src")},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    document: dict[str, Any] = json.loads(into.read_text())
    assert document.get("failures", []) == []
    first = document.get("embedded-hot-1", document)
    assert first["command"].startswith(f"python -m benchmarks {program} {arguments[0]}")
    return document


@pytest.mark.tools
def test_every_system_does_all_its_works_or_is_left_out_by_name(tmp_path: Path) -> None:
    document = measured("messages", "--tiny", into=tmp_path / "tiny.json")
    rows = {(row["work"], row["system"]) for row in document["rows"]}
    ours = {
        "ours_quic": ["oneway_1", "oneway_10", "pingpong_p99_us", "call_1", "call_50", "message_1mib_mb_s",
                      "setup_p50_ms", "stream_mb_s"],
        "ours_typed": ["call_1", "call_50_cpu_us"],
    }  # fmt: skip
    assert [(work, system) for system, works in ours.items() for work in works if (work, system) not in rows] == []
    rivals = {"otp_tcp", "otp_tls", "ours_tcp", "asyncio_msgpack", "ray"}
    assert rivals <= {system for _, system in rows} | set(document["left_out"])
    assert all(reason for reason in document["left_out"].values())


@pytest.mark.tools
def test_the_table_between_hosts_names_its_network_and_its_erlang(tmp_path: Path) -> None:
    chosen = ("--table", "hosts", "--only", "message_16kib,pubsub,stuck", "--systems", "ours_quic,otp_tls,nats,redis")
    document = measured("messages", "--tiny", *chosen, into=tmp_path / "hosts.json")
    assert ("loopback" if why_no_namespaces() else "MTU 1,500") in document["network"]
    ours = [row["work"] for row in document["rows"] if row["system"] == "ours_quic"]
    assert ours == ["message_16kib_mb_s", "pubsub_msg_s", "stuck_memory"]
    assert {"otp_tls", "nats", "redis"} <= {row["system"] for row in document["rows"]} | set(document["left_out"])
    assert "otp_tls" in document["left_out"] or int(document["versions"]["otp"].split()[0]) >= 25


@pytest.mark.tools
def test_large_messages_are_also_measured_with_jumbo_frames(tmp_path: Path) -> None:
    document = measured("messages", "--tiny", "--table", "jumbo", "--systems", "ours_quic", into=tmp_path / "big.json")
    assert ("loopback" if why_no_namespaces() else "MTU 9,000") in document["network"]
    assert [row["work"] for row in document["rows"]] == ["message_16kib_mb_s", "message_1mib_mb_s"]


@pytest.mark.tools
def test_durable_calls_have_five_rows_for_each_system(tmp_path: Path) -> None:
    needs.program("initdb")
    document = measured("durable", "--tiny", into=tmp_path / "durable.json")
    systems = ["ours", "postgres", *({"restate"} - set(document["left_out"]))]
    assert sorted(row["system"] for row in document["rows"] if row["min"] > 0) == sorted(systems * 5)


@pytest.mark.tools
def test_every_system_finishes_its_jobs(tmp_path: Path) -> None:
    document = measured("jobs", "--tiny", into=tmp_path / "jobs.json")
    rows = Counter(row["system"] for row in document["rows"] if row["figure"] == "rate" and row["min"] > 0)
    rivals = {} if document["left_out"] else {"celery": 1, "celery_memory": 1}
    assert rows == {"one_host": 1, "three_hosts": 4, **rivals}


@pytest.mark.tools
@pytest.mark.parametrize(
    "name",
    [
        "messages",
        "peers",
        "tables",
        "durable",
        "jobs",
        "load",
        "group_send",
        "threads",
        "widths",
        "handover",
        "join",
        "overlay",
        "page",
    ],
)
def test_each_benchmark_has_its_own_help(name: str) -> None:
    text = subprocess.check_output([sys.executable, "-m", "benchmarks", name, "--help"], cwd=ROOT, text=True)
    assert text.startswith("usage: ") and "NAME --help" not in text


@pytest.mark.costly
@pytest.mark.slow
def test_each_load_is_offered_and_a_rate_that_was_not_kept_is_marked(tmp_path: Path) -> None:
    part = measured("load", "--tiny", "--only", "embedded-hot-1", into=tmp_path / "load.json")["embedded-hot-1"]
    assert part["capacity_s"] > 0 and part["rows"][1]["goodput"] <= 1
    assert [row["load"] for row in part["rows"]] == [0.75, 3]
    assert all(row["kept_rate"] for row in part["rows"] if row["offered"] >= row["load"])
    assert not any(row["kept_rate"] for row in part["rows"] if row["offered"] < 0.9 * row["load"])


@pytest.mark.tools
@pytest.mark.timeout(600)
def test_every_group_of_operations_runs_and_each_target_has_its_row(tmp_path: Path) -> None:
    document = measured("widths", "--tiny", into=tmp_path / "widths.json")
    rows = {(row["group"], row["row"]) for row in document["rows"] if row["seconds"][0] > 0}
    unmeasured = {row["beside"] for row in document["rows"] if (row["group"], row["beside"]) not in rows} - {None}
    assert not unmeasured or document["left_out"]
    targets = runpy.run_path(str(ROOT / "benchmarks/widths/plan.py"))["TARGETS"]
    assert targets.keys() <= {name for _, name in rows}


@pytest.mark.tools
def test_every_channel_layer_delivers_to_both_groups(tmp_path: Path) -> None:
    rows = measured("group_send", "--messages", "50", "--rounds", "1", into=tmp_path / "group_send.json")["rows"]
    assert [row["channels"] for row in rows if row["system"] == "ours"] == [2, 100]


@pytest.mark.tools
def test_streams_and_a_forwarded_port_are_measured_beside_their_rivals(tmp_path: Path) -> None:
    document = measured(
        "streams", "--rounds", "1", "--seconds", "0.05", "--idle", "300", into=tmp_path / "streams.json"
    )
    rows = Counter(row["system"] for row in document["rows"] if row["min"] > 0)
    rivals = {"tls": 5} if "ssh" in document["left_out"] else {"tls": 5, "ssh": 3}
    assert rows == {"ours": 5, "forward": 3, "crowded": 2, "empty": 2, **rivals}


@pytest.mark.tools
def test_each_work_of_the_tables_is_measured(tmp_path: Path) -> None:
    document = measured("tables", "--count", "200", "--names", "200", "--rounds", "1", into=tmp_path / "tables.json")
    works = Counter(system for _, system in {(row["work"], row["system"]) for row in document["rows"]})
    assert works["ours"] == 13 and works["otp"] == (0 if "otp" in document["left_out"] else 9)


@pytest.mark.tools
def test_each_payload_is_measured_beside_pickle(tmp_path: Path) -> None:
    rows = measured("payloads", "--scale", "0.01", "--rounds", "1", "--seconds", "0", into=tmp_path / "p.json")["rows"]
    counts = Counter((row["figure"], row["system"]) for row in rows if row["median"] > 0)
    assert counts["payload_ms", "ours"] == counts["payload_ms", "pickle"] == 37
    assert counts["operation_us", "ours"] == 14
    assert counts["array_ms", "ours"] == counts["warm_array_ms", "ours"] == 5


@pytest.mark.costly
@pytest.mark.slow
def test_a_pool_is_measured_with_one_caller_and_with_fifty(tmp_path: Path) -> None:
    figures = measured("pool", "--seconds", "0.05", "--rounds", "1", into=tmp_path / "pool.json")
    assert [row["figure"] for row in figures["load"] if row["system"] == "pool"] == ["p99", "goodput"]
    rows = figures["rows"]
    assert [row["callers"] for row in rows if row["system"] == "pool" and row["median"] > 0] == [1, 50]


@pytest.mark.tools
def test_the_failover_of_a_pool_is_measured_for_each_fault(tmp_path: Path) -> None:
    skip_without_namespaces()
    figures = measured("failover", "--seconds", "0.5", "--watched", "3", into=tmp_path / "failover.json")
    rows = [row for row in figures["rows"] if row["system"] == "pool"]
    assert len(rows) == 6 and all(row["failed"] > 0 for row in rows if row["call_s"] == 2)
    assert figures["watching"]["longest_retry_s"] > 0


@pytest.mark.tools
def test_each_library_without_a_broker_has_six_rows_or_is_left_out(tmp_path: Path) -> None:
    with_rivals = Path(sys.prefix, "python3.13/bin/python")  # `make bench-peers` installs it
    python = with_rivals if with_rivals.exists() else sys.executable
    sizes = ("--seconds", "0.02", "--rounds", "1", "--limit", "0")
    document = measured("peers", *sizes, into=tmp_path / "peers.json", python=python)
    counts = Counter(row["system"] for row in document["rows"] if row["median"] > 0)
    assert counts["ours"] == 6 and set(counts.values()) == {6}
    assert len(counts) + len(document["left_out"]) == 6


@pytest.mark.tools
def test_a_report_that_comes_after_the_limit_counts_as_missed(tmp_path: Path) -> None:
    """The monitor of a frozen node fires only after the tick time."""
    sizes = ("--seconds", "0.02", "--rounds", "1", "--limit", "10")
    document = measured("peers", *sizes, "--only", "ours", into=tmp_path / "peers.json")
    rows = {(row["report"], row["failure"]): row for row in document["detection"]}
    assert len(rows) == 4
    assert rows["nodedown", "killed"]["missed"] == 0 and "median" in rows["nodedown", "killed"]
    assert rows["nodedown", "frozen"]["missed"] == 1 and "median" not in rows["nodedown", "frozen"]


@pytest.mark.tools
def test_threads_are_measured_with_and_without_the_gil(tmp_path: Path) -> None:
    free_threaded = Path(subprocess.check_output([ROOT / ".ci" / "newest", "path"], text=True).strip())
    if not free_threaded.exists() or not any((ROOT / "src/barrel_p2p").glob("_native.cpython-*t-*")):
        pytest.skip("it needs `make free-threaded`")
    sizes = ("--seconds", "0.05", "--rounds", "1")
    document = measured("threads", *sizes, "--with-gil", sys.executable, into=tmp_path / "threads.json")
    assert Counter(row["system"] for row in document["rows"]) == {"gil": 9, "no_gil": 9, "offload": 6}
    assert document["builds"]["no_gil"]["python"].endswith("t")


@pytest.mark.tools
def test_threads_are_not_measured_if_the_gil_is_on(tmp_path: Path) -> None:
    pythons = ("--with-gil", sys.executable, "--without-gil", sys.executable)
    with pytest.raises(AssertionError, match="Can't measure threads without the GIL: the GIL is on"):
        measured("threads", "--seconds", "0.05", *pythons, into=tmp_path / "threads.json")
    assert not (tmp_path / "threads.json").exists()
