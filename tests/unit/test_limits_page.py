"""The page of limits has the numbers of the code."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from barrel_p2p.auth import endorsement
from barrel_p2p.auth import keys as auth_keys
from barrel_p2p.cluster.election import candidates
from barrel_p2p.cluster.reminders import copy as reminders
from barrel_p2p.cluster.reminders import runs
from barrel_p2p.disk import text as disk_text
from barrel_p2p.distribution import key_changes, logger_proxy
from barrel_p2p.distribution.remote import guests, signals_in, trace_token
from barrel_p2p.entities import keys as entity_keys
from barrel_p2p.entities import wire as entity_wire
from barrel_p2p.entities.atomic import replies
from barrel_p2p.entities.hosting import timers as entity_timers
from barrel_p2p.entities.routing import router
from barrel_p2p.global_names import core as global_core
from barrel_p2p.groups import memberships
from barrel_p2p.membership import lease_table, owned_map
from barrel_p2p.metrics import telemetry
from barrel_p2p.net.discovery import contacts, dns, lookup
from barrel_p2p.node import readings
from barrel_p2p.options import Options
from barrel_p2p.overlay.plumtree.machine import PlumtreeConfig
from barrel_p2p.process import bounded
from barrel_p2p.pubsub import exported, subscribers
from barrel_p2p.replication import hlc, map_state, ormap
from barrel_p2p.servers import method_calls, streamed
from barrel_p2p.storage.contract import MAX_STATE
from barrel_p2p.storage.embedded import sqlite_file
from barrel_p2p.storage.embedded import wire as store_wire
from barrel_p2p.support import log_limit
from barrel_p2p.term import values
from harness.pages import ANCHOR, anchors, items
from harness.paths import ROOT

PAGE = (ROOT / "docs/reference/limits.md").read_text()
ROWS = [line.strip("|").split("|") for line in PAGE.splitlines() if line.startswith("|")]
TREE = PlumtreeConfig()
UNITS = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
QUANTITY = re.compile(r"(?<![\w.])(\d+(?:,\d{3})*(?:\.\d+)?)(?: (KiB|MiB|GiB|s|days)\b)?")


def of_rust(file: str, name: str) -> int:
    found = re.search(rf"const {name}: \w+ = ([\d_]+);", (ROOT / "rust/src" / file).read_text())
    assert found is not None
    return int(found[1])


def in_bytes(count: int) -> tuple[int, str]:
    return count, "bytes"


OWNED = [in_bytes(Options().max_share_bytes), in_bytes(Options().max_share_bytes * owned_map.SHARES)]

#: For each anchor of the page, the numbers that its row or list item must state, in any order. A pair has a unit.
LIMITS = {
    "decimal": [values.MAX_DIGITS, values.MAX_EXPONENT],
    "mailbox": [in_bytes(bounded.MAX_BYTES)],
    "method-calls": [method_calls.MAX_RUNNING],
    "streamed-reply": [streamed.WINDOW],
    "map": [map_state.MAX_ENTRIES, in_bytes(ormap.MAX_BYTES)],
    "services": OWNED,
    "memberships": OWNED,
    "group": [in_bytes(memberships.MAX_NAME), memberships.MAX_TIMES],
    "global-names": [global_core.MAX_NAMES, in_bytes(global_core.MAX_TOTAL), global_core.MAX_KNOWN],
    "global-locks": [global_core.MAX_LOCKS],
    "candidates": [candidates.MAX_CANDIDATES],
    "reminders": [reminders.MAX_REMINDERS, in_bytes(reminders.MAX_PAYLOAD), in_bytes(reminders.MAX_BYTES)],
    "entity-record": [in_bytes(store_wire.MAX_RECORD)],
    "retryable-calls": [replies.MAX_PINNED],
    "held-replies": [replies.MAX_HELD],
    "reminder-functions": [runs.MAX_RUNNING],
    "entity": [in_bytes(entity_keys.MAX_KEY), in_bytes(MAX_STATE)],
    "kind": [entity_wire.MAX_HOSTS, in_bytes(sqlite_file.MAX_BYTES)],
    "leases": [lease_table.MAX_NODES],
    "probes": [of_rust("py/term/crowding.rs", "MAX_STEPS")],
    "remote-spawns": [guests.MAX_GUESTS],
    "links": [signals_in.MAX_BONDS],
    "unauthenticated": [Options().max_unauthenticated],
    "contacts": [contacts.MAX_CONTACTS, dns.MAX_RECORDS, lookup.MAX_ADDRESSES],
    "pins": [auth_keys.MAX_PINS, (auth_keys.UNUSED_DAYS, "days")],
    "endorsements": [endorsement.MAX_LINKS],
    "key-changes": [key_changes.MAX_BURST, (key_changes.INTERVAL_S, "s")],
    "clock": [(hlc.MAX_AHEAD_MS // 1000, "s")],
    "erlang-subscriptions": [exported.MAX_SUBSCRIPTIONS, exported.MAX_TOPIC, exported.MAX_WAITING],
    "waiting-messages": [(router.MAX_WAIT_S, "s"), in_bytes(Options().send_hard_limit)],
    "timers": [in_bytes(entity_timers.MAX_BYTES)],
    "log-lines": [in_bytes(log_limit.PEER_BYTES), in_bytes(log_limit.PLACE_BYTES)],
    "logger-event": [logger_proxy.MAX_TEXT],
    "metric": [telemetry.MAX_SERIES, readings.MAX_PEERS],
    "topic": [in_bytes(subscribers.MAX_TOPIC)],
    "text-file": [in_bytes(disk_text.MAX_TEXT_FILE)],
    "trace-context": [trace_token.MAX_HEADERS, trace_token.MAX_HEADER],
}


def quantities(text: str) -> Counter:
    found = Counter()
    for digits, unit in QUANTITY.findall(ANCHOR.sub("", text)):
        number = float(digits.replace(",", ""))
        found[in_bytes(int(number * UNITS[unit])) if unit in UNITS else (number, unit) if unit else number] += 1
    return found


def test_every_row_has_two_cells() -> None:
    assert {len(row) for row in ROWS} == {2}


def test_each_anchor_occurs_once_and_has_numbers() -> None:
    assert sorted(anchors(PAGE)) == sorted(LIMITS)


@pytest.mark.parametrize("anchor", LIMITS)
def test_a_limit_has_the_numbers_of_the_code(anchor: str) -> None:
    [item] = [item for item in items(PAGE) if anchor in anchors(item)]
    missing = Counter(LIMITS[anchor]) - quantities(item)
    assert not missing, f"the manual must state {list(missing)} in: {item}"
