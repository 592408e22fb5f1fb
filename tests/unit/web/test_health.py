"""What the page and ``barrel top`` make of the problems and the counts that nodes report."""

import re

import pytest

from barrel_p2p.cli.top_view import View
from barrel_p2p.observe import health
from barrel_p2p.observe.crawl import NOT_OBSERVABLE, Cluster
from barrel_p2p.term.types import Atom
from harness.observe.snapshots import snapshot

A, B, C = Atom("a@h"), Atom("b@h"), Atom("c@h")


def cluster(*snapshots, unseen=()):
    return Cluster(None, {one["node"]: one for one in snapshots}, dict(unseen))


def problem(what, key, **more):
    return {
        "what": what, "detail": "", "kind": "cart", "subject": key, "method": "add", "age": 5, "quiet": 0, "count": 1
    } | more  # fmt: skip


def work(calls, errors, seconds, quick, slow):
    buckets = [quick, 0, 0, slow, *[0] * 10]
    return [
        {
            "kind": "cart",
            "calls": calls,
            "errors": errors,
            "rejected": 0,
            "seconds": seconds,
            "buckets": buckets,
            "busiest": [],
            "reminders": (0, 0, 0.0),
        }
    ]


def test_many_problems_of_one_sort_hide_no_other():
    told = [*(problem("crashing", str(key)) for key in range(30)), problem("overloaded", "hot")]
    hosts = [(Atom(kind), [], [(C, Atom("missing"), True), (A, Atom("up"), True)]) for kind in ("cart", "room")]
    rows = health.problems(cluster(snapshot(A, problems=told, kinds=hosts), unseen={B: "no reply within 6 s"}))
    assert [row[:2] for row in rows[:4]] == [
        ("no answer", "the node"),
        ("missing", "host of cart, room"),
        ("crashing", "cart 0"),
        ("overloaded", "cart hot"),
    ]


def test_a_key_that_has_moved_is_one_problem():
    old = snapshot(A, problems=[problem("crashing", "ann", age=90, quiet=30, count=4)])
    new = snapshot(B, problems=[problem("crashing", "ann", age=20, count=2)])
    assert health.problems(cluster(old, new)) == [("crashing", "cart ann", "add", B, "1m 30s", "6", "")]


def test_a_node_that_reports_nothing_is_not_called_well():
    before = cluster(snapshot(A, seconds=98.0))
    now = cluster(snapshot(A), unseen={B: "a client"})
    assert health.verdict(now, before, []) == health.Verdict("well", "Nothing is wrong.")
    assert health.verdict(now, cluster(), []).tone == "unknown", "the first poll has no rates"
    now.members = 5
    assert "3 nodes are not shown" in health.verdict(now, before, []).text
    now = cluster(snapshot(A), unseen=dict.fromkeys((B, C), "not observable"))
    assert "2 nodes are not observable" in health.verdict(now, before, []).text


def service(errors, rejected):
    return [
        work(100, errors, 1.0, 100, 0)[0]
        | {"name": "pool", "rejected": rejected, "mailbox": 0, "busy_seconds": 0, "meta": ""}
    ]


@pytest.mark.parametrize(
    ("fault", "what"),
    [
        ({"services": service(9, 9)}, "overloaded"),
        ({"services": service(9, 0)}, "calls fail"),
        ({"work": work(100, 9, 1.0, 100, 0)}, "calls fail"),
        ({"work": [work(100, 9, 1.0, 100, 0)[0] | {"rejected": 9}]}, "overloaded"),
        ({"longest": health.LONG}, "long mailbox"),
        ({"lag_ms": health.LATE_MS}, "slow loop"),
        ({"dropped": 1}, "bad data"),
    ],
)
def test_each_number_that_shows_a_fault_is_a_problem(fault, what):
    calm = {"services": service(0, 0), "work": work(100, 0, 1.0, 100, 0)}
    before, now = cluster(snapshot(A, seconds=98.0, **calm)), cluster(snapshot(A, **calm | fault))
    assert [row[0] for row in health.problems(now, before)] == [what]
    text = View(A).frame(now, before, "")
    assert "\n1 problem\n" in text and "Nothing is wrong" not in text


def test_top_cuts_long_names_with_a_mark_and_keeps_their_numbers_in_view():
    names = [f"{'名' * 60}{end}" for end in "ab"]
    services = [service(0, 0)[0] | {"name": name, "mailbox": 77} for name in names]
    now = cluster(snapshot(A, services=services))
    rows = [line for line in View(A, width=100).frame(now, now, "").splitlines() if "名" in line]
    assert len(set(rows)) == 2
    assert all("…" in row and row.endswith(" 77") and len(row) + row.count("名") <= 100 for row in rows)


def test_loads_add_up_over_nodes_but_not_over_a_restart():
    before = cluster(*(snapshot(name, work=work(100, 10, 1.0, 100, 0)) for name in (A, B, C)))
    now = cluster(
        snapshot(A, seconds=102.0, entities={"cart": 7}, work=work(200, 14, 1.1, 200, 0)),
        snapshot(B, seconds=104.0, entities={"cart": 5}, work=work(200, 10, 1.5, 150, 50)),
        snapshot(C, seconds=102.0, up=1.0, work=work(900, 0, 9.0, 900, 0)),
    )
    assert health.kinds(now, health.follow({}, now, before)) == [("cart", "12", "75", "2.0", "0", "3.0", "<10")]
    trends = {}
    for _ in range(2 * health.POINTS):
        trends = health.follow(trends, now, before)
    assert len(trends["cart"]) == health.POINTS


def test_the_backlogs_of_all_hosts_add_up_and_an_old_one_is_a_problem():
    def poll(seconds, *backlogs):
        idle = work(0, 0, 0.0, 0, 0)[0]
        told = [idle | {"reminders": each} for each in backlogs]
        told.append(idle)
        return cluster(
            *(snapshot(node, seconds=seconds, work=[one]) for node, one in zip((A, B, C), told, strict=True))
        )

    calm = poll(100.0, (0, 0, 0.0), (0, 0, 0.0))
    young = poll(102.0, (2, 300, 20.0), (1, 200, 299.0))
    old = poll(104.0, (2, 700, 22.0), (1, 300, 301.0))
    assert "REMINDERS" not in View(A).frame(calm, calm, "")
    assert not health.problems(young)
    detail = "its oldest due reminder has waited for 5m 1s; due: 1,000; running: 3"
    assert health.problems(old) == [("backlog", "cart", "", B, "", "", detail)]
    trends = health.follow(health.follow({}, young, calm), old, young)
    assert re.search(r"\ncart +3 +1,000 +5m 1s  ▅█\n", View(A).frame(old, young, "", trends))
    assert health.reminders(calm, trends) == [("cart", "0", "0", "-")]


def test_an_absent_node_has_one_row():
    unreachable = problem("unreachable", str(C), kind="", method="", count=0, age=None)
    dead = unreachable | {"what": "dead"}

    def rows(told, unseen=()):
        now = cluster(snapshot(A, problems=[unreachable]), snapshot(B, problems=[told]), unseen=unseen)
        return [(row[0], row[4]) for row in health.problems(now)]

    assert rows(unreachable) == [("unreachable", "")]
    assert rows(unreachable, {C: "late"}) == [("no answer", "")]
    assert rows(dead, {C: "late"}) == [("dead", "")]


def test_a_silent_node_is_no_neighbour_and_is_not_called_unobservable():
    now = cluster(snapshot(A, eager=(B, C), active=[B]), unseen={B: "not observable", C: "late"})
    text = View(A, width=150).frame(now, cluster(), "12:00:00")
    assert "1 node and 1 not answering, 1 not observable" in text
    assert "1 neighbour (1 eager, 0 lazy)" in text


def test_the_reminder_with_the_most_failures_comes_first_even_if_it_has_ended_long_ago():
    told = [problem("reminder fails", str(key), count=4, age=300, has_ended=True) for key in range(30)]
    told.append(problem("reminder fails", "broken", count=5, age=200, quiet=180, has_ended=True))
    first, *_ = health.problems(cluster(snapshot(A, problems=told)))
    assert (first[1], first[-1]) == ("cart broken", "ended after 5 failures:  (last 3m 0s ago)")


def test_a_host_that_answers_is_missing_only_if_it_no_longer_hosts_the_kind():
    def view(*statuses):
        return [
            (Atom("cart"), [], [(name, Atom(status), True) for name, status in zip((A, B, C), statuses, strict=True)])
        ]

    restarted = snapshot(A, up=1.0, kinds=view("up", "missing", "missing"))
    host = snapshot(B, kinds=view("missing", "up", "up"))
    assert not health.problems(cluster(restarted, host, unseen={C: NOT_OBSERVABLE}))
    assert [row[3] for row in health.problems(cluster(restarted, host, snapshot(C)))] == [C]
    later = restarted | {"up": 600.0}
    assert [row[3] for row in health.problems(cluster(later, host, unseen={C: NOT_OBSERVABLE}))] == [C]
