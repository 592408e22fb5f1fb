"""The options of a node. The text below a field is its help text on the command line and in the documentation."""

from __future__ import annotations

import difflib
import re
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Final, Literal

from barrel_p2p.disk.text import read_secret
from barrel_p2p.errors import ConfigError
from barrel_p2p.term.codec import MAX_DEPTH, Codec
from barrel_p2p.term.node_name import validate_node_name, validate_node_pattern

MIN_SECRET: Final = 32  # characters of a cluster secret; strangers see public keys, and could guess a short one
DEFAULT_COOKIE = "barrel_p2p"  # the default of the Erlang library; without a cookie, keys keep strangers out
MAX_COOKIE: Final = 255  # characters
COOKIES: Final = ("cookie", "second_cookie")
SECRETS_WITH_FILES: Final = (*COOKIES, "cluster_secret")  # each has a second option, which ends with ``_file``
SECRETS: Final = frozenset({*SECRETS_WITH_FILES, "entity_store"})  # never in an error, a log or a repr
# A URL, a setting that has slipped into the value of another, or a word as long as a cluster secret.
_MAY_BE_SECRET: Final = re.compile(
    rf"(?i)://|(cookie|secret|entity.store|password)\w*\W*[=:\s]|[\w+/=]{{{MIN_SECRET}}}"
)
_NO_VALUE: Final = frozenset({"none", "null", "nil"})  # what templates write for a missing value
HIDDEN: Final = "<hidden, because it may contain a secret>"

Address = tuple[str, int]  # an IP address or host name, and a port
#: Gets the name of a node and returns its addresses, or None for an unknown node. Plain or async.
Backend = Callable[[str], Sequence[Address] | Awaitable[Sequence[Address] | None] | None]


@dataclass(frozen=True, slots=True)
class Way:
    """How to reach a peer. The hook ``on_address`` may return one."""

    address: Address
    """The ``(host, port)`` to send to: that of the peer, or of a relay."""
    socket: socket.socket | None = None
    """A bound UDP socket to use for this connection alone, over QUIC. The node uses a duplicate of it, so you may close
    yours at any time. None: a new socket."""


OnAddress = Callable[[str, Address], Address | Way | Awaitable[Address | Way]]

MIN_ACTIVE_SIZE: Final = 3  # with two neighbours each, nodes form rings, and two losses split a ring
MIN_SHARE_BYTES: Final = 1 << 20
MAX_SHARE_BYTES: Final = 160 << 20  # a service takes some 1,300 bytes, and a group membership 1,000
MIN_MESSAGE: Final = 65_536  # many times the largest message of the overlay
#: Bytes of a message that every node accepts, several times the largest value of a map. Peers rely on this number.
MIN_ACCEPTED: Final = 4 << 20
MIN_STREAMS: Final = 200  # what QUIC's limit of every connection leaves beside the distribution
MAX_STREAMS: Final = 100_000  # QUIC prepares a place for each stream when a connection begins
DISCOVERY_DIR: Final = Path("data/discovery")
MAX_SLOTS: Final = 128  # with their spares, as many as a kind of entities can have hosts
DRAIN_TIMEOUT_MS = 5_000
MIN_WAIT_MS: Final = 100  # for a peer's answer; a healthy event loop may be blocked for tens of milliseconds
_MAY_BE_ZERO: Final = ("listen_port", "busy_wait_us")


@dataclass(frozen=True, slots=True, kw_only=True)
class MembershipOptions:
    """How a node finds and keeps its neighbours. The defaults are those of the Erlang library, and most of them come
    from the HyParView paper."""

    contact_nodes: tuple[str, ...] = ()
    """Nodes through which this node joins the cluster while it has no neighbour, such as ``seed@10.0.0.1``.
    ``dns:seed@NAME`` means a node at each address of NAME. ``srv:seed@_barrel-p2p._udp.NAME`` means a node for each
    service record, and needs the ``dns`` extra."""
    contact_retry_ms: int = 5_000
    """Pause between attempts to join through ``contact_nodes``. It grows to twelve times this value. A lost
    contact is dialled every quarter of it."""
    active_size: int = 5
    """Number of neighbours in the overlay, at least 3. A node sends broadcasts to its neighbours."""
    passive_size: int = 30
    """Number of nodes kept as replacements for neighbours."""
    arwl: int = 6
    """Length of the random walk that finds neighbours for a new node, in hops."""
    prwl: int = 3
    """Hops left in that walk when the new node enters a passive view. A shuffle takes as many hops."""
    shuffle_length: int = 8
    """Number of names that two nodes exchange in a shuffle."""
    shuffle_period_ms: int = 10_000
    """Time between two shuffles. It gets shorter while many members come and go."""
    max_fail_count: int = 5
    """Number of failed attempts after which a node leaves the passive view."""
    base_backoff_ms: int = 1_000
    """Wait after a first failed attempt. It doubles with each further failure, up to five minutes."""
    passive_max_age_ms: int = 300_000
    """A node leaves the passive view when it has given no sign of life for this long."""
    churn_window_ms: int = 30_000
    """Period over which the node counts members that come and go. Higher counts mean more frequent shuffles."""
    pending_timeout_ms: int = 30_000
    """Timeout of an attempt to win a neighbour."""

    def __post_init__(self) -> None:
        for item in fields(self):
            if type(item.default) is int and item.name not in _MAY_BE_ZERO:
                value = getattr(self, item.name)
                self._require(item.name, isinstance(value, int) and value > 0, "a whole number above 0")

    def _require(self, name: str, ok: bool, allowed: str, why: str = "") -> None:
        if not ok:
            raise ConfigError(f"{name} must be {allowed}, not {shown_value(getattr(self, name))}{why}", name)


@dataclass(frozen=True, slots=True, kw_only=True)
class Options(MembershipOptions):
    """The options of ``Node``. Each field is a keyword argument of it. Names contain the unit; sizes are in bytes."""

    proto_dist: Literal["barrel_p2p", "inet_tcp", "inet_tls"] = "barrel_p2p"
    """The carrier. ``barrel_p2p`` is QUIC with Ed25519 keys. ``inet_tcp`` is the TCP protocol of stock Erlang, which
    has no encryption. ``inet_tls`` is the same within TLS."""
    tls_cert_file: str | Path | None = None
    """PEM file with this node's certificate for ``inet_tls``, followed by those of intermediate CAs. OTP's
    ``certfile``."""
    tls_key_file: str | Path | None = None
    """PEM file with the private key of that certificate, without a password. Only its owner may have access to it.
    OTP's ``keyfile``. None: the key is in ``tls_cert_file``."""
    tls_ca_file: str | Path | None = None
    """PEM file with the CAs that sign the certificates of peers. OTP's ``cacertfile``."""
    tls_server_name: str | None = None
    """Name that the certificate of each dialled node must have. OTP's ``server_name_indication``. None: the address in
    the name of that node."""
    listen_host: str | None = None
    """IP address to bind. None: the IP address in the node's name, or 127.0.0.1 for ``localhost``. For another DNS
    name it is 0.0.0.0, or :: unless that name has an IPv4 address at the start."""
    listen_port: int = 0
    """Port to bind: a UDP port over QUIC, else a TCP port. 0 takes a free port, as in OTP."""
    advertise_port: int | None = None
    """UDP port at which others reach this node, if a container or a router publishes ``listen_port``. It needs
    ``listen_port``, and rises with it in ``slots``. The node's name then has the outside host. If that is no local
    address, the node listens on all. None: the port on which it listens."""
    observable: bool = False
    """Let other nodes look at this node, as ``barrel dashboard`` and ``barrel top`` do. They see names, numbers and
    some keys of entities, and can change nothing."""
    epmd_port: int | None = None
    """TCP port of epmd on all machines. None: ``ERL_EPMD_PORT``, or 4369 as in OTP."""
    start_epmd: bool = False
    """Start epmd if it doesn't run, as ``erl`` does."""
    data_dir: str | Path | None = None
    """Directory for keys, pins, the certificate and saved data, such as the states of entities. None: ``data/<name>``
    in the working directory."""
    slots: int | None = None
    """The greatest number of OS processes that share these options, such as the workers of a web server. Each takes
    a free slot, whose number replaces ``{slot}`` in the name, and is added to ``listen_port``."""
    discovery_dir: str | Path | None = DISCOVERY_DIR
    """Directory in which the nodes of one machine publish their ports, as in the Erlang library. Set None to switch
    this off."""
    peers: Mapping[str, Address] = field(default_factory=dict)
    """Static addresses by node name. An address in ``connect`` or ``contact_nodes`` comes before them."""
    discover: Backend | None = None
    """Function that finds nodes which are not in ``peers``. It gets the name of a node and returns a list of
    ``(host, port)``, or None for an unknown node. It may be async. Not used over TCP, where epmd knows the
    nodes."""
    dns_srv: bool = False
    """Look up a node's address and port in the DNS record ``_barrel-p2p._udp.NAME`` of its DNS name. Needs the ``dns``
    extra."""
    ready_file: str | Path | None = None
    """File that exists while the node is ready, for probes of containers. The node touches it every 2 seconds. None: no
    file."""
    dist_gc_sweep_period_ms: int = 60_000
    """Time between two searches for unused connections, as in the Erlang library."""
    dist_gc_min_age_ms: int = 300_000
    """A connection to a Python node that isn't a neighbour is closed when it was unused for this long. The default is
    the Erlang library's."""
    lease_ms: int = 10_000
    """How long this node counts as alive after others last heard of it. Then they hide its services. The node renews
    its lease five times in this period. The default lets its event loop be blocked for seconds."""
    cookie: str | None = field(default=None, repr=False)
    """Shared secret of a cluster with Erlang nodes. ``inet_tcp`` and ``inet_tls`` need it. ``barrel_p2p`` is the public
    default of the Erlang library."""
    cookie_file: str | Path | None = None
    """File to read the cookie from, such as Erlang's ``~/.erlang.cookie``. Only its owner may have access to it."""
    second_cookie: str | None = field(default=None, repr=False)
    """Another cookie that this node accepts while you change the cookie. The node dials only with ``cookie``."""
    second_cookie_file: str | Path | None = None
    """File to read ``second_cookie`` from. Only its owner may have access to it."""
    cluster_secret: str | None = field(default=None, repr=False)
    """Shared secret of the cluster, from which each node derives the keys of all members. It needs QUIC and at least 32
    characters, and implies ``strict``. Given two secrets with a space between them, a node uses the first and accepts
    both. Without it and without a cookie, a node admits only its user's programs on its machine."""
    cluster_secret_file: str | Path | None = None
    """File to read ``cluster_secret`` from. Only its owner may have access to it."""
    trust_mode: Literal["tofu", "strict"] = "tofu"
    """``tofu`` (trust on first use) pins the first key that a node presents, and needs a cookie. ``strict`` accepts
    only keys that were pinned before, or that follow from the ``cluster_secret``."""
    cookie_only_nodes: tuple[str, ...] = ()
    """Nodes that may skip the key exchange, as patterns ``name@address``. Each half may be ``*``. It needs a cookie of
    your own."""
    admin_nodes: tuple[str, ...] = ()
    """Nodes that may inspect and control this node's processes, manage its entities and their saved states, back up
    and restore its data, and remove its pins. Patterns are ``name@address``, and each half may be ``*``."""
    auth_timestamp_window_ms: int = 30_000
    """Two clocks may differ by twice this value, as in the Erlang library."""
    auth_handshake_timeout_ms: int = 10_000
    """Timeout of the key exchange, as in the Erlang library."""
    setup_timeout_ms: int = 7_000
    """Timeout for connecting, and for each step of the distribution handshake. OTP's ``net_setuptime``."""
    net_ticktime_ms: int = 60_000
    """A peer is down when nothing arrives from it for this long. Pings are sent at least four times in this period.
    OTP's ``net_ticktime``."""
    published: bool | None = None
    """Appear in ``nodes()`` of Erlang nodes. None: yes over QUIC, where the Erlang library needs it, and no over
    TCP."""
    erlang_global: bool = False
    """Share global names with nodes of the Erlang library over QUIC. Over TCP, ``published`` does that."""
    send_high_water: int = 1 << 20
    """A connection with more unsent bytes is busy: its senders wait at their next await point. The default is a few
    milliseconds of traffic on one machine."""
    send_hard_limit: int = 256 << 20
    """A connection with more unsent bytes is closed, because its senders never awaited. Replies may take twice as
    much besides, and then fail. The default is twice the largest message."""
    max_streams: int = MIN_STREAMS
    """The byte streams that this node and one peer may each keep open, from 200 to 100,000. The lower value of two
    nodes holds for both. A stream that nobody reads takes 256 KiB beside ``max_unread_bytes``."""
    max_unread_bytes: int = 512 << 20
    """The budget for the unread bytes of all byte streams of this node. Each stream may hold 256 KiB besides. Writers
    wait while the budget is used up. The default lets 64 writers be 8 MiB ahead of their readers."""
    congestion_control: Literal["loss_tolerant", "cubic"] = "loss_tolerant"
    """How this node adapts its sending rate to other machines, over QUIC. ``cubic`` slows down at every lost packet.
    ``loss_tolerant`` does so only if round trips have grown, or if more than 5 % of the packets are lost."""
    busy_wait_us: int = 250
    """The longest time to poll for more messages before the event loop sleeps. Polling shortens round trips with near
    peers, and costs CPU time. Polling stops when replies are slow. 0 switches it off."""
    entity_store: str | None = field(default=None, repr=False)
    """Where entities save their states, unless ``register`` names a store: a ``postgresql://`` URL. None: on the disks
    of their hosts."""
    auto_init: bool | None = None
    """Let hosts of entities take an empty disk for a new cluster. Otherwise they wait until somebody runs
    ``barrel entities init`` once. None: only on a node that listens on loopback."""
    zone: str | None = None
    """The machine, rack or availability zone of this node. The replicas of a saved state are spread over the zones.
    None: the host part of the node's name."""
    offload_workers: int | None = None
    """Number of OS processes that run the functions of ``offload``. None: one for each usable processor core."""
    max_message: int = 128 << 20
    """Size limit for a message, in encoded bytes. At least 64 KiB. The lower value of two nodes holds for both, and the
    sender gets ``MessageTooLarge``."""
    max_share_bytes: int = MAX_SHARE_BYTES
    """Memory limit for the services of one node, and for its group memberships. All nodes together may take four times
    as much. Use one value on all nodes. The default holds over 100,000 of each."""
    max_unauthenticated: int = 64
    """Limit for inbound connections that are in the handshake. A further one replaces one from the most crowded
    address, or is refused."""
    none_atom: Literal["undefined", "nil"] = "undefined"
    """The atom that represents ``None``: ``undefined`` is usual in Erlang, ``nil`` in Elixir."""
    on_address: OnAddress | None = None
    """Function that chooses the address to dial. It gets the peer's name and address. It returns an address, such as
    that of a relay, or a ``Way`` with a UDP socket. It may be async. It is called again when a connection migrates."""
    on_output: Callable[[str], object] | None = None
    """Function that takes the text which processes of any node print to ``user``. It runs in a thread, and gets the
    text of many requests at once. None: standard output."""
    drain_timeout_ms: int = DRAIN_TIMEOUT_MS
    """How long a stopping node finishes the calls that it has accepted. The default is the default timeout of a
    call."""

    @classmethod
    def of(cls, given: Mapping[str, Any]) -> Options:
        """Check ``given`` and return it as options. Unknown names raise ConfigError with the nearest known one."""
        known = [f.name for f in fields(cls)]
        for name in given:
            if name not in known:
                near = difflib.get_close_matches(name, known, n=1)
                hint = f"; did you mean {near[0]!r}?" if near else f"; known options: {', '.join(known)}"
                raise ConfigError(f"Node has no option {name!r}{hint}", name)
        options = cls(**given)
        for name in SECRETS_WITH_FILES:
            file = getattr(options, f"{name}_file")
            if file is not None:
                if given.get(name) is not None:
                    raise ConfigError(f"{name} and {name}_file exclude each other: remove one of them", f"{name}_file")
                changed: Any = {name: _read_secret(name, Path(file).expanduser())}
                options = replace(options, **changed)
        if isinstance(options.second_cookie, str) and options.second_cookie.strip(" \t\r\n'\"").lower() in _NO_VALUE:
            options = replace(options, second_cookie=None)  # That word must not let a peer in.
        options._check()
        if options.cluster_secret is not None and "trust_mode" not in given:
            options = replace(options, trust_mode="strict")
        if options.discovery_dir is not None:  # it must stay where it is when the program changes its directory
            options = replace(options, discovery_dir=Path(options.discovery_dir).absolute())
        if options.published is None:
            options = replace(options, published=options.proto_dist == "barrel_p2p")
        return options

    @property
    def uses_user_secret(self) -> bool:
        """Whether no option says who may connect. The node then admits its user's programs, on loopback."""
        is_chosen = self.cookie is not None or self.cluster_secret is not None or self.trust_mode == "strict"
        return not is_chosen and not self.over_tcp

    @property
    def derives_keys(self) -> bool:
        """Whether the node's key follows from a secret. Otherwise it is in the data directory."""
        return self.cluster_secret is not None or self.uses_user_secret

    @property
    def dialling_cookie(self) -> str:
        """The cookie that this node proves. The handshake needs one, even where only the keys count."""
        return DEFAULT_COOKIE if self.cookie is None else self.cookie

    @property
    def cookies(self) -> dict[str, str]:
        """The cookies that let a peer in, by the names of their options."""
        second = {} if self.second_cookie is None else {"second_cookie": self.second_cookie}
        return {"cookie": self.dialling_cookie, **second}

    @property
    def over_tcp(self) -> bool:
        """Whether the carrier is one of stock Erlang, with or without TLS."""
        return self.proto_dist != "barrel_p2p"

    def codec(self, *, exact_empty_str: bool = False, around: int = 0) -> Codec:
        """How the node writes and reads terms; ``exact_empty_str`` among nodes of this library.

        ``around`` is the number of levels that a message will put around each term. Such a message is a service's,
        and may reach any node. So its terms can't be native records.
        """
        codec = Codec(
            none_atom=self.none_atom,
            max_depth=MAX_DEPTH - around,
            max_bytes=max(self.max_message, MIN_ACCEPTED),
            exact_empty_str=exact_empty_str,
            decodable=exact_empty_str,  # Erlang nodes have no budgets
            limit_name=f"max_message={self.max_message}",
        )
        return codec.without_native_records() if around else codec

    def _check(self) -> None:
        require = self._require

        def between(name: str, low: int, high: int, allowed: str) -> None:
            value = getattr(self, name)
            require(name, isinstance(value, int) and low <= value <= high, f"{allowed} from {low} to {high}")

        known = self.proto_dist in ("barrel_p2p", "inet_tcp", "inet_tls")
        require("proto_dist", known, "'barrel_p2p', 'inet_tcp' or 'inet_tls'")
        self._check_tls()
        require("trust_mode", self.trust_mode in ("tofu", "strict"), "'tofu' or 'strict'")
        known = self.congestion_control in ("loss_tolerant", "cubic")
        require("congestion_control", known, "'loss_tolerant' or 'cubic'")
        if not (self.entity_store is None or str(self.entity_store).startswith(("postgresql://", "postgres://"))):
            raise ConfigError("entity_store must be a URL that begins with postgresql://", "entity_store")
        is_zone = self.zone is None or (isinstance(self.zone, str) and 0 < len(self.zone) <= 255)
        require("zone", is_zone and (self.zone or "").isprintable(), "a text of 1 to 255 printable characters")
        between("listen_port", 0, 65535, "a port")
        between("busy_wait_us", 0, 1_000, "a whole number")
        between("max_streams", MIN_STREAMS, MAX_STREAMS, "a whole number")
        if self.epmd_port is not None:
            between("epmd_port", 1, 65535, "a port")
        if self.slots is not None:
            between("slots", 1, MAX_SLOTS, "a whole number")
            between("listen_port", 0, 65536 - 2 * self.slots, "with these slots a port")
            can_be_found = self.over_tcp or self.listen_port != 0 or self.discovery_dir is not None
            require("slots", can_be_found, "none", ": workers need a discovery_dir or a listen_port to find each other")
        if self.advertise_port is not None:
            between("advertise_port", 1, 65536 - 2 * self.slots if self.slots else 65535, "a port")
            require("advertise_port", not self.over_tcp, "none", f": over {self.proto_dist}, epmd tells the port")
            require(
                "advertise_port", self.listen_port != 0, "none", ": nobody can publish a free port, so set listen_port"
            )
        if self.offload_workers is not None:
            between("offload_workers", 1, 1_000, "a whole number")
        for name in (
            "auth_timestamp_window_ms",
            "auth_handshake_timeout_ms",
            "setup_timeout_ms",
            "net_ticktime_ms",
            "lease_ms",
        ):
            enough = getattr(self, name) >= MIN_WAIT_MS
            require(name, enough, f"at least {MIN_WAIT_MS} milliseconds", ": healthy peers would be given up")
        enough = self.active_size >= MIN_ACTIVE_SIZE
        require("active_size", enough, f"at least {MIN_ACTIVE_SIZE}", ": a cluster falls apart with fewer neighbours")
        enough = self.max_message >= MIN_MESSAGE
        require("max_message", enough, f"at least {MIN_MESSAGE}", ": the node's own messages have to fit")
        enough = self.max_share_bytes >= MIN_SHARE_BYTES
        require("max_share_bytes", enough, f"at least {MIN_SHARE_BYTES}", ": the node's own services have to fit")
        for name in ("contact_nodes", "cookie_only_nodes", "admin_nodes"):
            value = getattr(self, name)  # each letter of a text would be taken for a node
            require(name, isinstance(value, Sequence) and not isinstance(value, (str, bytes)), "a list of texts")
            _check_names(name, value, _validate_contact if name == "contact_nodes" else validate_node_pattern)
        for name in ("discover", "on_address", "on_output"):
            value = getattr(self, name)
            require(name, value is None or callable(value), "a function")
        require("peers", isinstance(self.peers, Mapping), "addresses by node name")
        _check_names("peers", self.peers, validate_node_name)
        for name, address in self.peers.items():
            match address:
                case (str(), int(port)) if isinstance(address, tuple) and 0 < port <= 65535:
                    continue
            raise ConfigError(f"peers[{name!r}] must be (host, port), not {shown_value(address)}", "peers")
        for name, cookie in self.cookies.items():
            if not isinstance(cookie, str) or not 0 < len(cookie) <= MAX_COOKIE:
                raise ConfigError(f"{name} must be a text of 1 to {MAX_COOKIE} characters", name)  # without the value
        secret = self.cluster_secret
        if secret is not None:
            good = isinstance(secret, str) and min(map(len, secret.split() or [""])) >= MIN_SECRET
            if not good or len(secret) > MAX_COOKIE:  # the message doesn't contain the value
                text = f"cluster_secret must have {MIN_SECRET} to {MAX_COOKIE} characters: `barrel cookie` makes one"
                if isinstance(secret, str) and len(secret.split()) > 1:
                    text += ". White space separates several secrets, so each word needs that length"
                raise ConfigError(text, "cluster_secret")
            if self.over_tcp:
                text = f"cluster_secret needs the carrier barrel_p2p: {self.proto_dist} has no keys of nodes"
                raise ConfigError(text, "cluster_secret")
        if self.cookie_only_nodes and self.dialling_cookie == DEFAULT_COOKIE:
            text = "cookie_only_nodes lets nodes in with the cookie alone, so it needs one that isn't public"
            raise ConfigError(f"{text}: set cookie=", "cookie_only_nodes")
        if self.cookie_only_nodes and self.second_cookie == DEFAULT_COOKIE:
            text = "cookie_only_nodes lets nodes in with a cookie alone, and second_cookie is the public default"
            raise ConfigError(f"{text}: remove it", "second_cookie")
        if self.send_high_water >= self.send_hard_limit:
            raise ConfigError(
                f"send_high_water ({self.send_high_water}) must be below send_hard_limit ({self.send_hard_limit})",
                "send_high_water",
            )

    def _check_tls(self) -> None:
        if self.proto_dist == "inet_tls":
            for name, what in (("tls_cert_file", "this node's certificate"), ("tls_ca_file", "the CAs of its peers")):
                if getattr(self, name) is None:
                    raise ConfigError(f"inet_tls needs {name}, a PEM file with {what}", name)
            return
        for name in ("tls_cert_file", "tls_key_file", "tls_ca_file", "tls_server_name"):
            if getattr(self, name) is not None:
                raise ConfigError(f"{name} has no effect over {self.proto_dist}: set proto_dist to inet_tls", name)


def shown_value(value: object) -> str:
    """Quote a wrong value for an error, unless it looks like a secret in the wrong place."""
    return HIDDEN if _MAY_BE_SECRET.search(repr(value)) else f"{value!r:.80}"


def _check_names(option: str, entries: Iterable[str], validate: Callable[[str], object]) -> None:
    for entry in entries:
        try:
            validate(entry)
        except ConfigError as error:
            fault = f"an entry is no node name: {HIDDEN}" if shown_value(entry) == HIDDEN else error
            raise ConfigError(f"{option}: {fault}", option) from None


def _validate_contact(entry: str) -> None:
    validate_node_name(entry[4:] if isinstance(entry, str) and entry.startswith(("dns:", "srv:")) else entry)


def _read_secret(name: str, path: Path) -> str:
    """Raises ConfigError. A cookie has one line, as in Erlang. Two cluster secrets may have a line each."""
    option = f"{name}_file"
    try:
        secret = read_secret(path, name.replace("_", " "))
    except ConfigError as error:
        raise ConfigError(str(error), option) from None
    if name in COOKIES:
        if len(secret) > MAX_COOKIE or "\n" in secret:
            raise ConfigError(f"{path} must contain one line of 1 to {MAX_COOKIE} characters", option)
        if secret[0].isspace() or "\t" in secret:
            fault = "begins with white space" if secret[0].isspace() else "contains a tab"
            raise ConfigError(f"the cookie in {path} {fault}. {keep_or_remove(name)}", option)
    elif "\n" in secret and re.search(r"^\s*(#|;|//|--)", secret, re.MULTILINE):  # a long one would pass as a secret
        raise ConfigError(f"{path} must contain only the cluster secret, without comments", option)
    return secret


def keep_or_remove(name: str) -> str:
    """Advise on an invisible part of a secret. Dropping it here would cut the node off from nodes that keep it."""
    return (
        f"Remove it. If running nodes have it in their {name}, this node needs it too: write the exact text in the "
        f'TOML file or in Python, as in {name} = "abc\\n"'
    )
