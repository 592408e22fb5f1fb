"""The keyword arguments of ``Node`` for type checkers and editors. A test compares them with ``Options``."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Literal, TypedDict

from barrel_p2p.options import Address, Backend, OnAddress


class NodeOptions(TypedDict, total=False):
    """The options of ``Node``. ``docs/reference/configuration.md`` explains them."""

    proto_dist: Literal["barrel_p2p", "inet_tcp", "inet_tls"]
    """The carrier. ``barrel_p2p`` is QUIC with Ed25519 keys. ``inet_tcp`` is the TCP protocol of stock Erlang, which
    has no encryption. ``inet_tls`` is the same within TLS."""
    tls_cert_file: str | Path | None
    """PEM file with this node's certificate for ``inet_tls``, followed by those of intermediate CAs. OTP's
    ``certfile``."""
    tls_key_file: str | Path | None
    """PEM file with the private key of that certificate, without a password. Only its owner may have access to it.
    OTP's ``keyfile``. None: the key is in ``tls_cert_file``."""
    tls_ca_file: str | Path | None
    """PEM file with the CAs that sign the certificates of peers. OTP's ``cacertfile``."""
    tls_server_name: str | None
    """Name that the certificate of each dialled node must have. OTP's ``server_name_indication``. None: the address in
    the name of that node."""
    listen_host: str | None
    """IP address to bind. None: the IP address in the node's name, or 127.0.0.1 for ``localhost``. For another DNS
    name it is 0.0.0.0, or :: unless that name has an IPv4 address at the start."""
    listen_port: int
    """Port to bind: a UDP port over QUIC, else a TCP port. 0 takes a free port, as in OTP."""
    advertise_port: int | None
    """UDP port at which others reach this node, if a container or a router publishes ``listen_port``. It needs
    ``listen_port``, and rises with it in ``slots``. The node's name then has the outside host. If that is no local
    address, the node listens on all. None: the port on which it listens."""
    observable: bool
    """Let other nodes look at this node, as ``barrel dashboard`` and ``barrel top`` do. They see names, numbers and
    some keys of entities, and can change nothing."""
    epmd_port: int | None
    """TCP port of epmd on all machines. None: ``ERL_EPMD_PORT``, or 4369 as in OTP."""
    start_epmd: bool
    """Start epmd if it doesn't run, as ``erl`` does."""
    data_dir: str | Path | None
    """Directory for keys, pins, the certificate and saved data, such as the states of entities. None: ``data/<name>``
    in the working directory."""
    slots: int | None
    """The greatest number of OS processes that share these options, such as the workers of a web server. Each takes
    a free slot, whose number replaces ``{slot}`` in the name, and is added to ``listen_port``."""
    discovery_dir: str | Path | None
    """Directory in which the nodes of one machine publish their ports, as in the Erlang library. Set None to switch
    this off."""
    peers: Mapping[str, Address]
    """Static addresses by node name. An address in ``connect`` or ``contact_nodes`` comes before them."""
    discover: Backend | None
    """Function that finds nodes which are not in ``peers``. It gets the name of a node and returns a list of
    ``(host, port)``, or None for an unknown node. It may be async. Not used over TCP, where epmd knows the
    nodes."""
    dns_srv: bool
    """Look up a node's address and port in the DNS record ``_barrel-p2p._udp.NAME`` of its DNS name. Needs the ``dns``
    extra."""
    ready_file: str | Path | None
    """File that exists while the node is ready, for probes of containers. The node touches it every 2 seconds. None: no
    file."""
    dist_gc_sweep_period_ms: int
    """Time between two searches for unused connections, as in the Erlang library."""
    dist_gc_min_age_ms: int
    """A connection to a Python node that isn't a neighbour is closed when it was unused for this long. The default is
    the Erlang library's."""
    lease_ms: int
    """How long this node counts as alive after others last heard of it. Then they hide its services. The node renews
    its lease five times in this period. The default lets its event loop be blocked for seconds."""
    cookie: str | None
    """Shared secret of a cluster with Erlang nodes. ``inet_tcp`` and ``inet_tls`` need it. ``barrel_p2p`` is the public
    default of the Erlang library."""
    cookie_file: str | Path | None
    """File to read the cookie from, such as Erlang's ``~/.erlang.cookie``. Only its owner may have access to it."""
    second_cookie: str | None
    """Another cookie that this node accepts while you change the cookie. The node dials only with ``cookie``."""
    second_cookie_file: str | Path | None
    """File to read ``second_cookie`` from. Only its owner may have access to it."""
    cluster_secret: str | None
    """Shared secret of the cluster, from which each node derives the keys of all members. It needs QUIC and at least 32
    characters, and implies ``strict``. Given two secrets with a space between them, a node uses the first and accepts
    both. Without it and without a cookie, a node admits only its user's programs on its machine."""
    cluster_secret_file: str | Path | None
    """File to read ``cluster_secret`` from. Only its owner may have access to it."""
    trust_mode: Literal["tofu", "strict"]
    """``tofu`` (trust on first use) pins the first key that a node presents, and needs a cookie. ``strict`` accepts
    only keys that were pinned before, or that follow from the ``cluster_secret``."""
    cookie_only_nodes: Sequence[str]
    """Nodes that may skip the key exchange, as patterns ``name@address``. Each half may be ``*``. It needs a cookie of
    your own."""
    admin_nodes: Sequence[str]
    """Nodes that may inspect and control this node's processes, manage its entities and their saved states, back up
    and restore its data, and remove its pins. Patterns are ``name@address``, and each half may be ``*``."""
    auth_timestamp_window_ms: int
    """Two clocks may differ by twice this value, as in the Erlang library."""
    auth_handshake_timeout_ms: int
    """Timeout of the key exchange, as in the Erlang library."""
    setup_timeout_ms: int
    """Timeout for connecting, and for each step of the distribution handshake. OTP's ``net_setuptime``."""
    net_ticktime_ms: int
    """A peer is down when nothing arrives from it for this long. Pings are sent at least four times in this period.
    OTP's ``net_ticktime``."""
    published: bool | None
    """Appear in ``nodes()`` of Erlang nodes. None: yes over QUIC, where the Erlang library needs it, and no over
    TCP."""
    erlang_global: bool
    """Share global names with nodes of the Erlang library over QUIC. Over TCP, ``published`` does that."""
    send_high_water: int
    """A connection with more unsent bytes is busy: its senders wait at their next await point. The default is a few
    milliseconds of traffic on one machine."""
    send_hard_limit: int
    """A connection with more unsent bytes is closed, because its senders never awaited. Replies may take twice as
    much besides, and then fail. The default is twice the largest message."""
    max_streams: int
    """The byte streams that this node and one peer may each keep open, from 200 to 100,000. The lower value of two
    nodes holds for both. A stream that nobody reads takes 256 KiB beside ``max_unread_bytes``."""
    max_unread_bytes: int
    """The budget for the unread bytes of all byte streams of this node. Each stream may hold 256 KiB besides. Writers
    wait while the budget is used up. The default lets 64 writers be 8 MiB ahead of their readers."""
    congestion_control: Literal["loss_tolerant", "cubic"]
    """How this node adapts its sending rate to other machines, over QUIC. ``cubic`` slows down at every lost packet.
    ``loss_tolerant`` does so only if round trips have grown, or if more than 5 % of the packets are lost."""
    busy_wait_us: int
    """The longest time to poll for more messages before the event loop sleeps. Polling shortens round trips with near
    peers, and costs CPU time. Polling stops when replies are slow. 0 switches it off."""
    entity_store: str | None
    """Where entities save their states, unless ``register`` names a store: a ``postgresql://`` URL. None: on the disks
    of their hosts."""
    auto_init: bool | None
    """Let hosts of entities take an empty disk for a new cluster. Otherwise they wait until somebody runs
    ``barrel entities init`` once. None: only on a node that listens on loopback."""
    zone: str | None
    """The machine, rack or availability zone of this node. The replicas of a saved state are spread over the zones.
    None: the host part of the node's name."""
    offload_workers: int | None
    """Number of OS processes that run the functions of ``offload``. None: one for each usable processor core."""
    drain_timeout_ms: int
    """How long a stopping node finishes the calls that it has accepted. The default is the default timeout of a
    call."""
    max_message: int
    """Size limit for a message, in encoded bytes. At least 64 KiB. The lower value of two nodes holds for both, and the
    sender gets ``MessageTooLarge``."""
    max_share_bytes: int
    """Memory limit for the services of one node, and for its group memberships. All nodes together may take four times
    as much. Use one value on all nodes. The default holds over 100,000 of each."""
    max_unauthenticated: int
    """Limit for inbound connections that are in the handshake. A further one replaces one from the most crowded
    address, or is refused."""
    none_atom: Literal["undefined", "nil"]
    """The atom that represents ``None``: ``undefined`` is usual in Erlang, ``nil`` in Elixir."""
    on_address: OnAddress | None
    """Function that chooses the address to dial. It gets the peer's name and address. It returns an address, such as
    that of a relay, or a ``Way`` with a UDP socket. It may be async. It is called again when a connection migrates."""
    on_output: Callable[[str], object] | None
    """Function that takes the text which processes of any node print to ``user``. It runs in a thread, and gets the
    text of many requests at once. None: standard output."""
    contact_nodes: Sequence[str]
    """Nodes through which this node joins the cluster while it has no neighbour, such as ``seed@10.0.0.1``.
    ``dns:seed@NAME`` means a node at each address of NAME. ``srv:seed@_barrel-p2p._udp.NAME`` means a node for each
    service record, and needs the ``dns`` extra."""
    contact_retry_ms: int
    """Pause between attempts to join through ``contact_nodes``. It grows to twelve times this value. A lost
    contact is dialled every quarter of it."""
    active_size: int
    """Number of neighbours in the overlay, at least 3. A node sends broadcasts to its neighbours."""
    passive_size: int
    """Number of nodes kept as replacements for neighbours."""
    arwl: int
    """Length of the random walk that finds neighbours for a new node, in hops."""
    prwl: int
    """Hops left in that walk when the new node enters a passive view. A shuffle takes as many hops."""
    shuffle_length: int
    """Number of names that two nodes exchange in a shuffle."""
    shuffle_period_ms: int
    """Time between two shuffles. It gets shorter while many members come and go."""
    max_fail_count: int
    """Number of failed attempts after which a node leaves the passive view."""
    base_backoff_ms: int
    """Wait after a first failed attempt. It doubles with each further failure, up to five minutes."""
    passive_max_age_ms: int
    """A node leaves the passive view when it has given no sign of life for this long."""
    churn_window_ms: int
    """Period over which the node counts members that come and go. Higher counts mean more frequent shuffles."""
    pending_timeout_ms: int
    """Timeout of an attempt to win a neighbour."""
