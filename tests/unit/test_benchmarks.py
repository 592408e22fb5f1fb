"""What is published of the benchmark says what was measured, and its documentation knows every row and system."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from harness import needs
from harness.paths import ROOT

pytestmark = pytest.mark.slow

BENCHMARKS = ROOT / "benchmarks"
PAGE = "from benchmarks import page; print(page.text() + page.payloads_text() + page.peers_text(), end='')"


def test_the_page_of_results_is_made_from_their_json() -> None:
    made = subprocess.run([sys.executable, "-c", PAGE], cwd=ROOT, capture_output=True, text=True, check=True)
    pages = [(BENCHMARKS / "results" / name).read_text() for name in ("README.md", "payloads.md", "peers.md")]
    assert made.stdout == "".join(pages), "run: python -m benchmarks page"


def test_the_page_of_results_has_each_machine_and_command_once() -> None:
    results = BENCHMARKS / "results"
    page = (results / "README.md").read_text()
    run = json.loads((results / "jumbo.json").read_text())  # its command writes two tables
    assert page.count(f"`{run['command']}`") == 1
    assert page.count("{cpu}, {cores} cores, {memory_gib} GiB, {kernel}".format_map(run["machine"])) == 1


def test_the_documentation_names_every_row_and_system() -> None:
    text = (BENCHMARKS / "README.md").read_text()
    names = "from benchmarks.messages import plan, run; print(*plan.ROWS, *{system.name for system in run.known()})"
    known = subprocess.run([sys.executable, "-c", names], cwd=ROOT, capture_output=True, text=True, check=True)
    assert [name for name in known.stdout.split() if f"`{name}`" not in text] == []


def test_a_target_is_judged_by_the_side_on_which_better_lies() -> None:
    program = """
import json
from benchmarks.messages.plan import HOST_TARGETS, TARGETS
for target in HOST_TARGETS + TARGETS:
    print(json.dumps([target.row, target.text(), target.met(target.times * 0.9), target.met(target.times * 1.1)]))
"""
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    judged = {row: rest for row, *rest in map(json.loads, done.stdout.splitlines())}
    assert judged["oneway_10"] == ["at least 1 × OTP over TLS", False, True]
    assert judged["pingpong_p99_us"] == ["at most 1 × OTP over TLS", True, False]
    assert judged["stuck_memory"] == ["at most 100 % of the send limit", True, False]


SCRIPT = """
import argparse, os, pathlib
from benchmarks.support import publishing
busy = iter(os.environ["BUSY_CORES"].split())
publishing.busy_cores = lambda: float(next(busy))  # the machine of the tests is never quiet
parser = argparse.ArgumentParser()
parser.add_argument("--size", type=int, default=10)
parser.add_argument("--json", type=pathlib.Path)
options = parser.parse_args()
publishing.Record("latest", options.json, full_size=publishing.has_defaults(parser, options)).write({"rate": 5})
"""


def test_only_a_clean_commit_on_a_quiet_machine_is_published(tmp_path: Path) -> None:
    copy = tmp_path / "benchmarks"
    shutil.copytree(BENCHMARKS, copy, ignore=shutil.ignore_patterns("__pycache__", "local", "README.md"))
    (copy / "results" / "latest.json").write_text("")
    (copy / "group_send.py").write_text(SCRIPT)
    (tmp_path / "library.py").write_text("")

    def said(*command: str, busy: str = "") -> str:
        environment = os.environ | {"BUSY_CORES": busy}
        return subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True).stdout

    def answer(*arguments: str, busy: str = "0.1 0.1") -> str:
        """``busy`` has the busy cores before the run and after it."""
        return said(sys.executable, "-m", "benchmarks", "group_send", *arguments, busy=busy)

    published, local = copy / "results" / "latest.json", "results/local/latest.json\n"
    said(needs.program("git"), "init", ".")
    assert "doesn't know the commit" in answer()
    said("git", "add", ".")
    said("git", "-c", "user.name=a", "-c", "user.email=a@example.org", "-c", "commit.gpgsign=false", "commit", "-m.")
    published.write_text("the table before must not stop the next one")
    assert answer("--size", "10") == f"written: {published}\n"
    document = json.loads(published.read_text())
    assert document["command"] == "python -m benchmarks group_send --size 10"
    assert document["commit"] == said("git", "rev-parse", "--short=12", "HEAD").strip()
    assert document["date"] and document["machine"]["cpu"] and document["rate"] == 5
    assert published.with_name("README.md").exists()
    assert answer("--size", "10") == f"written: {published}\n"
    document = json.loads(published.read_text())

    assert answer("--size", "1").endswith(local)
    assert answer("--size", "1", "--json", str(published)).endswith(local)
    for busy in ("1.5 0", "0 1.5"):
        assert "1.5 cores busy" in (text := answer(busy=busy)) and text.endswith(local)
    (tmp_path / "library.py").write_text("changed")
    assert "has changes" in (text := answer()) and text.endswith(local)
    assert json.loads(published.read_text()) == document


HOSTS_PAGE = """
from benchmarks import page
from benchmarks.messages import plan, report
results = report.Results("between machines", plan.HOST_TARGETS)
for system, rate in {"nats": 50_000, "ours_quic": 150_000}.items():
    results.add("pubsub_msg_s", system, rate)
results.add("call_1", "ours_quic", 9_000)
print(page.messages(report.as_json(results)), page.message_targets(report.as_json(results), results.targets))
"""


def test_a_table_has_words_as_headings_and_judges_only_what_was_measured() -> None:
    command = [sys.executable, "-c", HOSTS_PAGE]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert "| between machines | barrel_p2p | NATS |" in done.stdout
    assert "| calls, one caller (calls/s) | 9,000 (9,000 to 9,000) |  |" in done.stdout
    assert "| publish/subscribe | barrel_p2p | at least 2 × NATS | 3.00, met |" in done.stdout
    assert "| at least 1 × OTP over TLS | not measured |" in done.stdout


HANGS = """
import sys, time
print("ready", flush=True)
for line in sys.stdin:
    if line.startswith("pingpong"):
        time.sleep(1)
    print("result 1 2" if line.startswith("pingpong") else "result 3", flush=True)
"""

ONE_ROUND = """
import sys
from dataclasses import replace
from benchmarks.messages import run
from benchmarks.support.child import Child
from benchmarks.messages.plan import TINY
from benchmarks.messages.report import Results
from benchmarks.messages.systems.pair import Pair

class Rival:
    name, works, alone = "rival", ("pingpong", "call_1"), False
    def start(self, directory):
        child = Child("rival", [sys.executable, "-c", sys.argv[1]])
        child.wait_ready()
        return Pair(child, child)

results = Results()
run._together(["pingpong", "call_1"], [Rival()], replace(TINY, timeout=0.5), results)
print(results.samples, len(results.failures))
"""


def test_a_rival_that_hangs_costs_only_its_row() -> None:
    """The next work must not get the late answer to the first one."""
    command = [sys.executable, "-c", ONE_ROUND, HANGS]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "{('call_1', 'rival'): [3.0]} 1\n"


@pytest.mark.parametrize("name", ["durable", "jobs", "tables", "widths"])
def test_a_baseline_without_the_package_is_refused(name: str, tmp_path: Path) -> None:
    command = [sys.executable, "-m", "benchmarks", name, "--baseline", tmp_path]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 2 and f"{tmp_path} has no package barrel_p2p" in done.stderr


def test_both_sides_of_a_target_get_the_same_number_of_samples() -> None:
    program = "from benchmarks.messages.plan import repeated as r; print(*sorted(r('pingpong')), len(r('stream')))"
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "otp_tls ours_baseline ours_plain ours_plain_uvloop ours_quic 0\n"


@pytest.mark.parametrize(
    ("title", "file", "work", "systems"),
    [
        ("calls per second, 50 callers", "hosts", "call_50", ["ours_quic", "library_head", "otp_tls"]),
        ("round trip", "round_trip", "pingpong_p50_us", ["ours_quic", "otp_tls"]),
        ("messages of 1 MiB", "hosts", "message_1mib_mb_s", ["ours_quic", "otp_tls", "otp_tcp_delay"]),
    ],
)
def test_the_readme_repeats_the_results_with_two_digits(title, file, work, systems) -> None:
    measured = medians(file, work, systems)
    [line] = [line for line in (ROOT / "README.md").read_text().splitlines() if line.startswith(f"| {title} |")]
    shown = [float(figure.replace(",", "")) for figure in re.findall(r"\d[\d,]*", line.split("|", 2)[2])]
    assert shown == [float(f"{figure:.2g}") for figure in measured]


def medians(file, work, systems):
    rows = json.loads((BENCHMARKS / "results" / f"{file}.json").read_text())["rows"]
    by_system = {row["system"]: row["median"] for row in rows if row["work"] == work}
    return [by_system[system] for system in systems]


def test_the_headline_has_the_less_favourable_round_trip() -> None:
    headline, latest = (medians(file, "pingpong_p50_us", ["ours_quic", "otp_tls"]) for file in ("round_trip", "hosts"))
    assert headline[0] / headline[1] >= latest[0] / latest[1], "copy these rows of hosts.json into round_trip.json"


def page_with(name: str, figures: dict[str, object], directory: Path, function: str = "text") -> str:
    """The page of results for one file, with the conditions of a published run."""
    published = json.loads((BENCHMARKS / "results" / "group_send.json").read_text())
    (directory / f"{name}.json").write_text(json.dumps(published | figures))
    program = f"import pathlib, sys; from benchmarks import page; print(page.{function}(pathlib.Path(sys.argv[1])))"
    return subprocess.check_output([sys.executable, "-c", program, directory], cwd=ROOT, text=True)


def test_the_page_says_who_encrypts_and_which_reports_did_not_come(tmp_path: Path) -> None:
    figure = {"median": 2, "min": 1, "max": 3}
    report = {"system": "xoscar", "report": "open call fails"}
    rows = [{"work": "call_50", "system": system, **figure} for system in ("ours", "xoscar")]
    detection = [{**report, "failure": "killed", "missed": 1, **figure}, {**report, "failure": "frozen", "missed": 3}]
    figures = {"runs": 3, "limit_s": 80, "rows": rows, "detection": detection}
    page = page_with("peers", figures, tmp_path, "peers_text")
    assert "| on loopback | barrel_p2p (QUIC) | xoscar (unencrypted) |" in page
    assert "| xoscar: open call fails | 2 (1 to 3); none within 80 s in 1 of 3 | none within 80 s |" in page


THREADS: dict[str, object] = {
    "builds": {
        "gil": {"python": "3.14.0", "barrel_p2p": "1.0.0 (with PGO)"},
        "no_gil": {"python": "3.14.0t", "barrel_p2p": "1.0.0 (without PGO)"},
    },
    "rows": [
        {"work": work, "system": system, "median": figure, "min": figure, "max": figure}
        for work, figures in {"long_jobs_s": (40, 60), "long_quick_p50_ms": (20, 1)}.items()
        for system, figure in zip(("gil", "no_gil"), figures, strict=True)
    ],
}


def test_the_page_names_the_build_on_each_side_of_the_gil(tmp_path: Path) -> None:
    page = page_with("threads", THREADS, tmp_path)
    assert "| long jobs (jobs/s) | 40 (40 to 40) | 60 (60 to 60) |" in page
    assert "Without the GIL: Python 3.14.0t and barrel_p2p 1.0.0 (without PGO)." in page


def test_threads_must_complete_more_jobs_and_delay_a_call_less() -> None:
    program = f"from benchmarks import page; print(page.thread_targets({THREADS}))"
    verdicts = subprocess.check_output([sys.executable, "-c", program], cwd=ROOT, text=True)
    assert "| at least 1.6 | 1.5, MISSED |" in verdicts
    assert "| below 0.1 | 0.05, met |" in verdicts
