"""The keyword arguments of ``Node`` for type checkers and editors. A test compares them with ``Options``."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Literal, TypedDict

from barrel_p2p.options import Address, Backend, OnAddress


class NodeOptions(TypedDict, total=False):
    """The options of ``Node``. ``docs/reference/configuration.md`` explains them."""

    proto_dist: Literal["barrel_p2p", "inet_tcp", "inet_tls"]
    tls_cert_file: str | Path | None
    tls_key_file: str | Path | None
    tls_ca_file: str | Path | None
    tls_server_name: str | None
    listen_host: str | None
    listen_port: int
    epmd_port: int | None
    start_epmd: bool
    data_dir: str | Path | None
    slots: int | None
    discovery_dir: str | Path | None
    peers: Mapping[str, Address]
    discover: Backend | None
    dns_srv: bool
    ready_file: str | Path | None
    dist_gc_sweep_period_ms: int
    dist_gc_min_age_ms: int
    lease_ms: int
    cookie: str
    cookie_file: str | Path | None
    cluster_secret: str | None
    cluster_secret_file: str | Path | None
    trust_mode: Literal["tofu", "strict"]
    cookie_only_nodes: Sequence[str]
    admin_nodes: Sequence[str]
    auth_timestamp_window_ms: int
    auth_handshake_timeout_ms: int
    setup_timeout_ms: int
    net_ticktime_ms: int
    published: bool | None
    erlang_global: bool
    send_high_water: int
    send_hard_limit: int
    max_unread_bytes: int
    congestion_control: Literal["loss_tolerant", "cubic"]
    busy_wait_us: int
    entity_store: str | None
    auto_init: bool
    zone: str | None
    offload_workers: int | None
    drain_timeout_ms: int
    max_message: int
    max_share_bytes: int
    max_unauthenticated: int
    none_atom: Literal["undefined", "nil"]
    on_address: OnAddress | None
    on_output: Callable[[str], object] | None
    contact_nodes: Sequence[str]
    contact_retry_ms: int
    active_size: int
    passive_size: int
    arwl: int
    prwl: int
    shuffle_length: int
    shuffle_period_ms: int
    max_fail_count: int
    base_backoff_ms: int
    passive_max_age_ms: int
    churn_window_ms: int
    pending_timeout_ms: int
