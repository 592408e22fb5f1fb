"""Snapshots of nodes that don't exist, as ``barrel_p2p.observe.observer`` sends them."""

from __future__ import annotations

from typing import Any

from barrel_p2p.term.types import Atom


def snapshot(name: Atom, *, eager: tuple[Atom, ...] = (), lazy: tuple[Atom, ...] = (), **more: Any) -> dict[str, Any]:
    peers = more.pop("peers", (*eager, *lazy))
    return {
        "node": name, "version": "0.1.0", "carrier": Atom("barrel_p2p"), "seconds": 100.0, "up": 3_700.0,
        "processes": 4, "waiting": 3, "longest": 2, "lag_ms": 1.25, "active": [*eager, *lazy], "passive": [],
        "eager": list(eager), "lazy": list(lazy), "missing": 0, "dropped": 0, "idle_closed": 0, "replicas": {},
        "entities": {}, "kinds": [], "work": [], "problems": [], "schedules": [], "services": [], "long_dead": [],
        "peers": [peer(name) for name in peers], "top": [], **more,
    }  # fmt: skip


def peer(name: Atom, **more: Any) -> dict[str, Any]:
    return {
        "node": name, "kind": Atom("python"), "hidden": False, "sent": 0, "received": 0, "sent_bytes": 0,
        "received_bytes": 0, "queued": 0, "busy": False, "round_trip_ms": None, **more,
    }  # fmt: skip
