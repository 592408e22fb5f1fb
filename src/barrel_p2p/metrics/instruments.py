"""All instruments of a node: name, kind, unit and attributes.

The first group has the names, attributes and units of the Erlang library, so that dashboards of an Erlang cluster also
show Python nodes. The Erlang library defines ``joined`` and ``shuffle`` but never counts them.

The second group is ours. Its times are in seconds, as OpenTelemetry recommends.

An attribute must not have endless values. ``peer`` is bounded by ``telemetry.MAX_SERIES``, and services and
supervisors by ``meter.MAX_NAMES``. All others come from fixed sets of words.
The table in ``docs/reference/metrics.md`` is generated from this file.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Literal

from msgspec import Struct

Kind = Literal["counter", "gauge", "histogram"]

#: Upper bounds of the buckets. They cover times from a round trip on one host up to a timeout.
MILLISECONDS: Final = (1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1_000.0, 2_000.0, 5_000.0, 10_000.0)
SECONDS: Final = tuple(bound / 1000 for bound in MILLISECONDS)
_MAP_PREFIX: Final = "barrel_p2p_map_replica$"  # ``PREFIX`` of maps/map.py, which this layer can't import


class Instrument(Struct, frozen=True, eq=False):
    """A counter, gauge or histogram."""

    name: str
    """The name in OpenTelemetry, words with dots."""
    kind: Kind
    """``counter``, ``gauge`` or ``histogram``."""
    unit: str
    """A UCUM unit, such as ``{message}`` for a number of messages."""
    text: str
    """The description for people."""
    attributes: tuple[str, ...] = ()
    """Names of the attributes, in the order of their values."""
    bounds: tuple[float, ...] = ()
    """Upper bounds of the buckets of a histogram."""

    def labels(self, values: Iterable[str]) -> dict[str, str]:
        """The exported attributes of a series. Prometheus overwrites ``instance``, so ``table`` says the same."""
        labels = dict(zip(self.attributes, map(str, values), strict=True))
        if "instance" in labels:
            labels["table"] = _table_of(labels["instance"])
        return labels


def _table_of(instance: str) -> str:
    """A map has the name that its program gave it, unless that could merge its series with those of another table."""
    name = instance.removeprefix(_MAP_PREFIX)
    return instance if name.startswith("barrel_p2p_") else name


def _counter(name: str, unit: str, text: str, *attributes: str) -> Instrument:
    return Instrument(f"barrel_p2p.{name}", "counter", unit, text, attributes)


def _gauge(name: str, unit: str, text: str, *attributes: str) -> Instrument:
    return Instrument(f"barrel_p2p.{name}", "gauge", unit, text, attributes)


def _seconds(name: str, text: str, bounds: tuple[float, ...], *attributes: str) -> Instrument:
    return Instrument(f"barrel_p2p.{name}", "histogram", "s", text, attributes, bounds)


# --- of the Erlang library --------------------------------------------------------------------------------------------

PEER_UP = _counter("hyparview.peer_up", "{event}", "Nodes that became neighbours", "peer")
PEER_DOWN = _counter("hyparview.peer_down", "{event}", "Neighbours that were lost", "peer", "reason")
JOINED = _counter("hyparview.joined", "{event}", "Times this node got a neighbour while it had none")
LEFT = _counter("hyparview.left", "{event}", "Times this node left the overlay")
SHUFFLE = _counter("hyparview.shuffle", "{exchange}", "Exchanges of node names started by this node", "target")
PENDING_TIMEOUT = _counter("hyparview.pending_timeout", "{event}", "Neighbour requests that timed out", "peer")
AUTH_ATTEMPTS = _counter("dist.auth.attempts", "{exchange}", "Ed25519 key exchanges", "role", "outcome")
AUTH_DURATION = Instrument(
    "barrel_p2p.dist.auth.duration_ms",
    "histogram",
    "ms",
    "Duration of an Ed25519 key exchange",
    ("role", "outcome"),
    MILLISECONDS,
)
GOSSIP_SENT = _counter("plumtree.gossip.sent", "{message}", "Broadcasts sent in full, counted for each neighbour")
GOSSIP_RECEIVED = _counter("plumtree.gossip.received", "{message}", "Broadcasts received, with duplicates", "from")
IHAVE_SENT = _counter("plumtree.ihave.sent", "{message}", "Announcements sent, counted for each neighbour")
GRAFT_SENT = _counter("plumtree.graft.sent", "{message}", "Missing broadcasts requested, making the link eager", "peer")
PRUNE_SENT = _counter("plumtree.prune.sent", "{message}", "Links made lazy because a broadcast arrived twice", "peer")
REAP = _counter("dist_gc.reap", "{channel}", "Idle connections closed", "peer")
MIGRATE = _counter("dist.migrate", "{migration}", "Connections moved to another network path", "peer", "outcome")
REQUEST_DROPPED = _counter("router.request_dropped", "{request}", "Lookups of other nodes refused because of overload")
CAST_DROPPED = _counter("service_proxy.cast_dropped", "{message}", "Always 0 in Python: senders to a full proxy wait")
PREAMBLE_DROPPED = _counter("streams.preamble_dropped", "{stream}", "Streams refused because too many had no tag yet")

# --- ours -------------------------------------------------------------------------------------------------------------

CHANNELS = _gauge("channel.count", "{channel}", "Connected nodes")
MESSAGES = _counter("channel.messages", "{message}", "Messages sent and received", "peer", "direction")
BYTES = _counter(
    "channel.bytes",
    "By",
    "Bytes on the wire, counted by the transport; the last second of a connection may be missing",
    "peer",
    "direction",
)
QUEUED = _gauge("channel.queued", "By", "Bytes waiting to be sent", "peer")
BUSY_TIME = _counter("channel.busy_time", "s", "Time that senders had to wait because the connection was busy", "peer")
ROUND_TRIP = _gauge("channel.round_trip", "s", "Smoothed round-trip time, from QUIC; none over TCP", "peer")
PACKETS_LOST = _counter("channel.packets_lost", "{packet}", "Lost QUIC packets", "peer")
STREAMS = _gauge("streams.open", "{stream}", "Open byte streams, started by either side", "peer")
STREAMS_REFUSED = _counter("streams.refused", "{stream}", "Byte streams of the peer that no process accepted", "peer")
HANDSHAKES = _counter("dist.handshakes", "{connection}", "Connection attempts by result", "role", "reason")
TURNED_AWAY = _counter(
    "dist.turned_away",
    "{connection}",
    "Inbound connections refused before the handshake, or asked to prove their address first",
    "reason",
)
STRANGERS = _gauge("dist.strangers", "{connection}", "Inbound connections that are not authenticated yet")
HANDSHAKE_DURATION = _seconds(
    "dist.handshake.duration",
    "Time from the transport connection to the end of the handshake",
    SECONDS,
    "role",
    "outcome",
)
ACTIVE = _gauge("hyparview.active", "{node}", "Neighbours in the overlay")
PASSIVE = _gauge("hyparview.passive", "{node}", "Nodes in reserve, as replacements for neighbours")
MEMBERS_LOST = _counter(
    "members.lost", "{node}", "Members that did not stop on purpose: `dead`, or `failed` for a failed app", "reason"
)
EAGER = _gauge("plumtree.eager", "{node}", "Neighbours that get broadcasts in full")
LAZY = _gauge("plumtree.lazy", "{node}", "Neighbours that get only announcements")
MISSING = _gauge("plumtree.missing", "{message}", "Broadcasts announced by a neighbour, but not received")
DROPPED = _counter("overlay.dropped", "{message}", "Malformed or forged messages dropped", "protocol", "reason")
GOSSIP_DROPPED = _counter(
    "plumtree.dropped", "{message}", "Broadcasts that a neighbour or this node may have missed", "peer", "reason"
)
PUBSUB_DROPPED = _counter(
    "pubsub.dropped", "{message}", "Published messages that the subscribers of a node missed", "peer", "reason"
)
ENTRIES = _gauge("replica.entries", "{entry}", "Entries of the registry or a replicated map (approximate)", "instance")
REFUSED = _counter("replica.refused", "{entry}", "Entries from other nodes that were refused", "instance", "reason")
INVALID = _counter(
    "invalid_data", "{event}", "The sum of `overlay.dropped` and `replica.refused`, without the refusals of a restart"
)
PROCESSES = _gauge("process.count", "{process}", "Processes on this node")
MAILBOXES = _gauge("process.mailbox.messages", "{message}", "Messages in all mailboxes")
LONGEST_MAILBOX = _gauge("process.mailbox.longest", "{message}", "Messages in the longest mailbox")
RESTARTS = _counter("supervisor.restarts", "{restart}", "Restarts of children", "supervisor")
POOL_INSTANCES = _gauge("pool.instances", "{process}", "Instances of a pool that this node calls or serves", "service")
POOL_ABANDONED = _counter("pool.abandoned", "{call}", "Handlers that returned after their callers had left", "service")
POOL_RETRIES = _counter("pool.retries", "{call}", "Idempotent calls sent again after a node was lost", "service")
POOL_STUCK = _gauge("pool.stuck", "{call}", "Handlers that still run 30 s after their callers have left", "service")
SERVICE_INSTANCES = _gauge("service.instances", "{process}", "Instances in the cluster that this node knows", "service")
SERVICE_CALLS = _counter(
    "service.calls",
    "{call}",
    "Calls and casts at this node's instance: `ok`, `refused`, `crashed`, `interrupted` or `dropped`",
    "service",
    "outcome",
)
BATCH_SIZE = Instrument(
    "barrel_p2p.batch.size",
    "histogram",
    "{item}",
    "Items in each run of a `@batched` function",
    ("function",),
    tuple(2.0**power for power in range(11)),
)
SERVICE_DURATION = _seconds("service.call.duration", "Time in a handler, without the mailbox", SECONDS, "service")
SERVICE_FAILURES = _counter(
    "service.unanswered",
    "{call}",
    "Calls of this node that got no answer: `no_instance`, `timeout`, `nodedown` or `cancelled`",
    "service",
    "reason",
)
ENTITIES = _gauge("entities.running", "{process}", "Entities whose process runs on this node", "kind")
ENTITIES_WANTED = _gauge(
    "entities.wanted", "{entity}", "Entities that somebody waits for; mostly 0, unless nodes come and go", "kind"
)
CALLS = _counter(
    "entity.calls",
    "{call}",
    "Calls and other messages: `ok`, `refused`, `crashed`, `interrupted`, `dropped` or `shed`",
    "kind",
    "method",
    "outcome",
)
CALL_FAILURES = _counter(
    "entity.call.failures",
    "{call}",
    "Failed calls of this node: `timeout`, `unavailable`, `overloaded`, `nodedown`, `noproc`, `crashed` or `cancelled`",
    "kind",
    "reason",
)
CALL_DURATION = _seconds("entity.call.duration", "Time in a method, without the mailbox", SECONDS, "kind", "method")
SAVE_DURATION = _seconds("entity.save.duration", "Time of a save, `ok` or `failed`", SECONDS, "kind", "outcome")
STARTS = _counter("entity.starts", "{process}", "Starts: `ok`, `failed` or `shed`", "kind", "outcome")
CRASHES = _counter("entity.crashes", "{process}", "Processes that ended abnormally", "kind")
STUCK = _gauge("entity.stuck", "{process}", "Entities that have been in one method for 10 s", "kind")
REMINDER_DELAY = _seconds("entity.reminder.delay", "How late a reminder began", (0.1, 1.0, 10.0, 60.0, 600.0), "kind")
REMINDERS_DUE = _gauge(
    "entity.reminder.due", "{reminder}", "Due reminders that don't run yet, of up to 50,000 keys", "kind"
)
REMINDER_OLDEST = _gauge("entity.reminder.oldest", "s", "How long the oldest of them has been due, or 0", "kind")
REMINDER_FAILURES = _counter("entity.reminder.failures", "{reminder}", "Failed runs of reminders", "kind")
VOTERS = _gauge(
    "entities.voters", "{host}", "Voters of the roster that this host knows, `up` or `missing`", "kind", "status"
)
LAGGING_REPLICAS = _gauge(
    "entities.replicas.lagging", "{node}", "Voters that miss saves: absent, failing, or this node catching up", "kind"
)
DAMAGED_ROWS = _gauge("entities.rows.damaged", "{row}", "Damaged rows on this node that are not restored yet", "kind")
LOOP_LAG = _seconds("loop.lag", "Delay of the event loop, measured every two seconds", SECONDS)

CATALOGUE: Final[tuple[Instrument, ...]] = tuple(
    value for value in list(globals().values()) if isinstance(value, Instrument)
)
#: Attributes whose values are node names. Past ``telemetry.MAX_SERIES`` these values become ``other``.
NODE_ATTRIBUTES: Final = frozenset({"peer", "from", "target"})
