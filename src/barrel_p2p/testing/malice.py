"""A malicious member of a simulated cluster. It takes part like all others, and also sends hostile messages.

It knows what any member can know. It collects the messages of honest nodes, changes them, and sends them to honest
nodes at a steady rate, to the same registered names or processes. It swaps fields and uses extreme numbers, wrong
types, the names of other nodes, and timestamps from the past and the future. It nests terms too deeply, makes lists too
long, repeats messages, and breaks the bytes. It also invents messages for each protocol.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any, Final

from barrel_p2p.cluster.election.service import CANDIDATES, VOTES
from barrel_p2p.cluster.reminders.copy import REMINDERS
from barrel_p2p.cluster.reminders.subscribers import LISTENERS
from barrel_p2p.distribution.control import Op
from barrel_p2p.entities.wire import ENTITIES
from barrel_p2p.errors import DecodeError, EncodeError
from barrel_p2p.membership.heartbeats import HEARTBEATS
from barrel_p2p.membership.service import ERLANG_LEASES, NODE_LEASES, Membership
from barrel_p2p.overlay.hyparview import events as view
from barrel_p2p.overlay.hyparview import wire as hyparview_wire
from barrel_p2p.overlay.idle_channels import NAME as CHANNELS
from barrel_p2p.overlay.plumtree import wire as plumtree_wire
from barrel_p2p.registry import search
from barrel_p2p.registry.service import REGISTRY
from barrel_p2p.replication.driver import REPLICA
from barrel_p2p.term.codec import Codec, encode
from barrel_p2p.term.types import Atom, ImproperList, Pid, Reference
from barrel_p2p.testing.bounds import INSTANCES, MAX_BYTES, SHARES, TIGHT, TIGHT_ENTRIES
from barrel_p2p.testing.cluster import Cluster, Member
from barrel_p2p.testing.nodes import NodeMember, Nodes
from barrel_p2p.testing.users import service_of
from barrel_p2p.testing.world.host import EPOCH_MS

PROCESSES: Final = (
    hyparview_wire.PROCESS, plumtree_wire.PROCESS, search.PROCESS, HEARTBEATS, CHANNELS, ENTITIES, VOTES, LISTENERS,
)  # fmt: skip
HEARD: Final = 24  # messages of each kind that it keeps
WEIGHT: Final = 8192  # the largest message that it keeps, in bytes
NAMES: Final = 400  # of nodes that don't exist
DAY_MS: Final = 86_400_000
LONG: Final = 2000  # elements of a long list
LARGE: Final = 100_000  # bytes of a large binary
HEAVY: Final = 60_000  # bytes of metadata that a service may have
WORDS: Final = (
    "value", "tombstone", "timestamp", "true", "false", "undefined", "peer", "high", "low", "delta", "custom", "digest",
    "full_sync", "request_sync", "agreed", "buckets", "held", "wanted", "gossip", "ihave", "graft", "prune", "join",
    "forward_join", "neighbor", "neighbor_reply", "shuffle", "shuffle_reply", "disconnect", "close", "refused", "alive",
    "service_entry", "$down", "$reason", "ask", "vote", "busy", "free", "fire", "", "x" * 255,
)  # fmt: skip
NUMBERS: Final = (
    0, 1, -1, 2, 6, 7, 32, 255, 256, 1024, 65535, 65536, 1 << 31, (1 << 32) - 1, 1 << 32, 1 << 48, (1 << 63) - 1,
    1 << 63, 1 << 64, -(1 << 63), 1 << 4000, -(1 << 4000), EPOCH_MS, EPOCH_MS + DAY_MS, EPOCH_MS - DAY_MS,
)  # fmt: skip
AHEAD_MS: Final = (
    0, 1, -1, 1000, 59_000, 61_000, -DAY_MS, DAY_MS - 1, DAY_MS, DAY_MS + 1, 1 << 40, -(1 << 50),
)  # fmt: skip
COUNTS: Final = (0, 1, 7, (1 << 16) - 1, (1 << 31) - 2, 1 << 31, 1 << 32, -1)


class Malice:
    """Makes ``member`` malicious from now on.

    Args:
        per_minute: The number of hostile messages.
        until_ms: When it stops and behaves like all others.
    """

    def __init__(self, cluster: Nodes, member: NodeMember, *, per_minute: float, until_ms: int) -> None:
        self._cluster = cluster
        self._member = member
        self._every_ms = 60_000 / per_minute
        self._until_ms = until_ms
        self._rng = Random(cluster.rng.getrandbits(64))
        self._heard: dict[tuple[Atom | None, str], deque[tuple[Atom | Pid, Any]]] = {}
        self._codec = Codec()
        self._payloads = Codec(exact_empty_str=True).with_compact_payloads()
        self._bender = Bender(
            self._rng,
            member.name,
            members=lambda: [Atom(name) for name in cluster.members],
            wall_ms=lambda: EPOCH_MS + cluster.clock.ms,
        )
        self._begun_ms = cluster.clock.ms
        self.sent = 0
        member.malicious = True
        if self._rng.random() < 0.3:
            member.pose_as_erlang()  # to test how honest nodes treat Erlang nodes
        cluster.world.links.tap = self._overhear
        cluster.clock.after(0, self._exceed_share)
        cluster.clock.after(0, self._send_malformed_entries)
        cluster.clock.after(0, self._send_malformed_digest)
        cluster.clock.after(0, self._send_short_join)
        cluster.clock.after(0, self._act)

    def _exceed_share(self) -> None:
        """Begin with too many services, keys and leases. Random messages would reach these bounds only by chance."""
        delta = dict(self._bender.heavy_service(number) for number in range(MAX_BYTES // SHARES // HEAVY + 1))
        self._offer_services(delta)
        self._tell_all(TIGHT, (Atom("full_sync"), self._member.name, self._bender.too_many_keys()))
        self._tell_all(NODE_LEASES, (Atom("full_sync"), self._member.name, dict.fromkeys(range(NAMES))))

    def _send_malformed_entries(self) -> None:
        """Random changes hit the frame of an entry only by chance, too."""
        delta = {
            "no shape": (Atom("value"),),
            "no dots": (Atom("value"), 1, 1),
            "no stamp": (Atom("tombstone"), 1),
        }
        self._offer_services(delta)

    def _send_malformed_digest(self) -> None:
        """Likewise. Honest nodes may send no message with digests that could be overheard."""
        self._tell_all(REGISTRY, (Atom("pull"), self._member.name, 1, b"odd"))

    def _send_short_join(self) -> None:
        """Likewise. Few random messages to the overlay have a known kind."""
        for peer in list(self._member.ends):
            self._member.post(peer, hyparview_wire.PROCESS, (hyparview_wire.TAG, self._member.name, (Atom("join"),)))

    def _offer_services(self, delta: dict[Any, Any]) -> None:
        self._tell_all(REGISTRY, (Atom("full_sync"), self._member.name, delta))

    def _tell_all(self, instance: Atom, message: tuple[Any, ...]) -> None:
        for peer in list(self._member.ends):
            self._member.post(peer, instance, (REPLICA, message))

    def _end(self) -> None:
        """A forged table of packed heartbeats would turn our true heartbeats into forged ones for good."""
        self._cluster.world.links.tap = None
        if self._member.alive:
            self._member.node._service(Membership)._heartbeats._in_step.clear()

    def _overhear(self, sender: str, receiver: str, data: bytes) -> None:
        if sender == self._member.name or len(data) > WEIGHT:
            return
        control, end = self._codec.decode_prefix(data)
        if control[0] in (Op.REG_SEND, Op.SEND, Op.SEND_SENDER):
            to, term = control[-1], self._payloads.decode_payload(data[end:])
            key = (None, type(term).__name__) if isinstance(to, Pid) else (to, _kind(term))
            kept = self._heard.setdefault(key, deque(maxlen=HEARD))
            if len(kept) < HEARD or self._rng.random() < 0.01:
                kept.append((to, term))

    def _act(self) -> None:
        cluster, member, rng = self._cluster, self._member, self._rng
        if cluster.clock.ms >= self._until_ms or not member.alive:
            self._end()
            return
        cluster.clock.at(int(self._begun_ms + (self.sent + 1) * self._every_ms), self._act)
        self.sent += 1
        to, term = self._message()
        target: str = to.node if isinstance(to, Pid) else rng.choice(cluster.honest).name
        if target not in member.ends and target != member.name:
            member.dial(target)
            if not member.ends:
                return
            target = rng.choice(list(member.ends))
        try:
            data = encode(term)
        except (EncodeError, RecursionError):
            return  # the message has no form as a term
        if rng.random() < 0.005:
            data = self._bender.bytes_bent(data)
        try:
            self._codec.decode(data)
        except DecodeError:
            if rng.random() < 0.8:  # each such message gets it banned, and then the others would test nothing
                return
        member.post_bytes(target, to, data)

    def _message(self) -> tuple[Atom | Pid, Any]:
        rng = self._rng
        if rng.random() < 0.4 or not self._heard:
            return self._bender.invented()
        to, term = rng.choice(rng.choice(list(self._heard.values())))
        if rng.random() < 0.1:
            return to, term  # the unchanged message of another node
        return to, self._bender.bent(term)


class Siege:
    """Makes ``members`` try to be the only neighbours of one honest node, the ``victim``, from now on.

    Each sends JOIN, NEIGHBOR with high priority, and walks for the others, ``per_minute`` of each. They accept every
    neighbour, know only each other, and pass on no broadcast.
    """

    def __init__(self, cluster: Cluster[Any], members: list[Any], *, per_minute: float) -> None:
        self._cluster = cluster
        self._names = tuple(member.name for member in members)
        self._every_ms = 60_000 / per_minute
        for member in members:
            member.malicious = True
            member.hijack(self._received)
            member.hyparview = _Holder()
        self.victim = cluster.honest[int(cluster.rng.random() * len(cluster.honest))].name
        for number, member in enumerate(members):
            cluster.clock.after(number * self._every_ms / len(members), self._act, member)

    def _act(self, member: Member) -> None:
        self._cluster.clock.after(self._every_ms, self._act, member)
        if self.victim not in member.ends:
            member.dial(self.victim)
            return
        walks = [view.ForwardJoin(name, 0) for name in self._names if name != member.name]
        messages: list[view.Message] = [view.Neighbor(high=True), view.Join(), *walks]
        for message in messages:
            self._send(member, self.victim, message)

    def _received(self, member: Member, peer: str, message: Any) -> None:
        if isinstance(message, view.Neighbor):
            self._send(member, peer, view.NeighborReply(True))
        elif isinstance(message, view.Shuffle):
            self._send(member, peer, view.ShuffleReply(self._names))

    @staticmethod
    def _send(member: Member, peer: str, message: view.Message) -> None:
        member.performers[view.Send](member, view.Send(peer, message))


class _Holder:
    """The membership of a besieger: it lets go of no channel."""

    active: tuple[str, ...] = ()
    passive: tuple[str, ...] = ()

    def needs(self, peer: str) -> bool:
        return True


class Bender:
    """Invents terms, and *bends* them: it changes random parts, as a fuzzer does.

    Args:
        me: The name of the node that sends them.
        members: Returns the names of all nodes.
        wall_ms: Returns the time, for timestamps.
    """

    def __init__(self, rng: Random, me: Atom, *, members: Callable[[], list[Atom]], wall_ms: Callable[[], int]) -> None:
        self._rng = rng
        self._me = me
        self._members = members
        self._wall_ms = wall_ms
        self._strangers = [Atom(f"nobody{number}@nowhere") for number in range(NAMES)]

    def bent(self, term: Any) -> Any:
        """Change some parts of a term, mostly in this node's own name."""
        rng = self._rng
        if rng.random() < 0.8:
            term = self._in_my_name(term, 3)
        share = rng.choice((0.0, 1, 2, 4)) / max(_size(term), 1)
        return self._bend(term, share)

    def _in_my_name(self, term: Any, depth: int) -> Any:
        """Replace the nodes in the outer parts of a term. A message in the name of another node would be ignored."""
        if isinstance(term, Atom) and "@" in term:
            return self._me
        if isinstance(term, Pid) and depth < 3:
            return Pid(self._me, term.id, term.serial, term.creation)
        if isinstance(term, tuple) and depth and len(term) != 10:
            return tuple(self._in_my_name(part, depth - 1) for part in term)
        if isinstance(term, tuple) and len(term) == 10:
            return (term[0], self._node(), *term[2:]) if self._rng.random() < 0.5 else (term[0], self._me, *term[2:])
        return term

    def _bend(self, term: Any, share: float) -> Any:
        if self._rng.random() < share:
            return self._other(term)
        if isinstance(term, tuple):
            if len(term) == 3 and term[0] == "timestamp" and self._rng.random() < 0.3:
                return self._stamp()
            return tuple(self._bend(part, share) for part in term)
        if isinstance(term, list):
            return [self._bend(part, share) for part in term]
        if isinstance(term, dict):
            return dict(self._pairs(term.items(), share))
        return term

    def _pairs(self, items: Any, share: float) -> Any:
        for key, value in items:
            bent = self._bend(key, share)
            try:
                hash(bent)
            except TypeError:
                bent = key
            yield bent, self._bend(value, share)

    def _other(self, term: Any) -> Any:
        rng = self._rng
        if rng.random() < 0.25:
            return self.invention(3)
        if isinstance(term, bool) or term is None:
            return rng.choice((not term, 1, Atom("maybe")))
        if isinstance(term, int):
            return rng.choice((*NUMBERS, term + 1, term - 1, -term, term * 1000, float(term % 1000)))
        if isinstance(term, Atom):
            return self._node() if "@" in term else Atom(rng.choice(WORDS))
        if isinstance(term, bytes):
            return rng.choice((b"", term[:-1], term + b"\0", term * 2, self.bytes_bent(term), term.hex(), b"x" * LARGE))
        if isinstance(term, tuple):
            return self._other_tuple(term)
        if isinstance(term, list):
            return rng.choice(([], term * 2, tuple(term), self._long(term), [term], [*term, self.invention(2)]))
        if isinstance(term, dict):
            extra = {self.key(): self.invention(2) for _ in range(rng.choice((1, 3, 50)))}
            return rng.choice(({}, {**term, **extra}, list(term.items()), extra))
        if isinstance(term, Pid):
            return Pid(self._node(), rng.randrange(1 << 32), rng.randrange(1 << 32), term.creation)
        return self.invention(3)

    def _other_tuple(self, term: tuple[Any, ...]) -> Any:
        rng = self._rng
        parts = list(term)
        if len(parts) > 1:
            one, two = rng.sample(range(len(parts)), 2)
            parts[one], parts[two] = parts[two], parts[one]
        return rng.choice((tuple(parts), term[1:], term[:-1], (*term, self.invention(2)), list(term), (term,), ()))

    def _long(self, term: list[Any]) -> list[Any]:
        seeds = term or [self.invention(2)]
        return [seeds[at % len(seeds)] for at in range(self._rng.choice((10, 65, 300, LONG)))]

    def bytes_bent(self, data: bytes) -> bytes:
        """Flip one bit, or cut off the end."""
        rng = self._rng
        if not data or rng.random() < 0.2:
            return data[: int(rng.random() * len(data))]
        at = int(rng.random() * len(data))
        return data[:at] + bytes([data[at] ^ 1 << int(rng.random() * 8)]) + data[at + 1 :]

    # --- inventions ---------------------------------------------------------------------------------------------------

    def invented(self) -> tuple[Atom, Any]:
        """Invent a message: the registered name that it is sent to, and its content."""
        rng = self._rng
        word, some = Atom(rng.choice(WORDS)), [self.invention(3) for _ in range(rng.randrange(5))]
        if rng.random() < 0.4:
            instance = rng.choice(INSTANCES)
            broadcast = rng.random() < 0.5
            body = (Atom("delta") if broadcast else Atom("full_sync"), self._node(), self._delta(instance))
            if broadcast:
                id = rng.randbytes(32)
                return plumtree_wire.PROCESS, (plumtree_wire.TAG, (Atom("gossip"), id, instance, body, self._me))
            return instance, (REPLICA, body)
        name = rng.choice((*PROCESSES, *INSTANCES))
        if name == hyparview_wire.PROCESS:
            return name, (hyparview_wire.TAG, self._me, (word, *some, self._me))
        if name == plumtree_wire.PROCESS:
            number = rng.choice((rng.randbytes(32), b"", b"x" * 65, 7))
            return name, (plumtree_wire.TAG, (word, number, *some, self._me))
        if name == HEARTBEATS:
            numbers = NUMBERS, NUMBERS, NUMBERS
            nodes = self._strangers if rng.random() < 0.1 else [self._node() for _ in range(rng.randrange(30))]
            return name, {node: tuple(map(rng.choice, numbers)) for node in nodes}
        return name, rng.choice(((REPLICA, (word, *some)), (word, *some), self.invention(4)))

    def _delta(self, instance: Atom) -> Any:
        """Invent entries of a replicated state."""
        rng = self._rng
        if instance == TIGHT and rng.random() < 0.2:
            return self.too_many_keys()
        entries: dict[Any, Any] = {}
        count = rng.choice((1, 1, 1, 3, 20))
        if instance == REGISTRY and rng.random() < 0.5:  # all at once, because its own node removes such services again
            return dict(self.heavy_service(rng.randrange(1000)) for _ in range(count))
        for _ in range(count):
            node = self._node()
            stamp, number = self._stamp(), rng.choice(NUMBERS)
            key, value = self.key(), self.invention(2)
            if instance == REGISTRY:
                service = service_of(self._node()) if rng.random() < 0.5 else Atom(rng.choice(WORDS))
                key = (service, node)
                value = (Atom("service_entry"), service, Pid(node, rng.randrange(1 << 20), 0, 1), node, {})
            elif instance == CANDIDATES:
                key, value = (rng.choice(("first come", "voted", key)), node), (Pid(node, 1, 0, 1), number)
            elif instance == REMINDERS:
                value = (number, value, self._stamp())
            elif instance == ERLANG_LEASES:
                key, value = node, (Atom("alive"), number)
            if instance == NODE_LEASES:
                entries[node] = (number, rng.choice(NUMBERS), rng.choice(NUMBERS))
            elif rng.random() < 0.3:
                entries[key] = (Atom("tombstone"), stamp)
            else:
                entries[key] = (Atom("value"), value, {(node, stamp): True})
        return entries

    def too_many_keys(self) -> dict[Any, Any]:
        """Valid entries, and more than the map ``TIGHT`` takes."""
        dots = {(self._me, (Atom("timestamp"), self._wall_ms(), 0)): True}
        return {f"key {number}": (Atom("value"), number, dots) for number in range(2 * TIGHT_ENTRIES)}

    def heavy_service(self, number: int) -> tuple[Any, Any]:
        """The key and the entry of a valid service of this node, which takes as much as it can."""
        me, service = self._me, Atom(f"heavy {number}")
        value = (Atom("service_entry"), service, Pid(me, 1, 0, 1), me, {1: bytes(HEAVY)})
        return (service, me), (Atom("value"), value, {(me, (Atom("timestamp"), self._wall_ms(), 0)): True})

    def _stamp(self) -> Any:
        return (Atom("timestamp"), self._wall_ms() + self._rng.choice(AHEAD_MS), self._rng.choice(COUNTS))

    def key(self) -> Any:
        """A key of a map, which honest nodes may use as well."""
        rng = self._rng
        colliding = rng.randrange(1, 300) * (2**61 - 1)  # Python's hash of all these integers is 0
        small = rng.randrange(16)
        return rng.choice((small, float(small), f"key {rng.randrange(300)}", (1, (2.0, b"x")), colliding))

    def invention(self, depth: int) -> Any:
        """Any term."""
        rng = self._rng
        choice = rng.random()
        if depth > 0 and choice < 0.35:
            parts = [self.invention(depth - 1) for _ in range(rng.randrange(4))]
            kind = rng.randrange(4)
            if kind == 0:
                return tuple(parts)
            if kind == 1:
                return parts
            if kind == 2:
                return {self.key(): part for part in parts}
            return ImproperList(tuple(parts) or (1,), 2)
        if choice < 0.37:
            return self._deep(rng.choice((33, 100, 400, 600)))
        if choice < 0.39:
            return [0] * LONG
        made = (
            rng.choice(NUMBERS),
            Atom(rng.choice(WORDS)),
            self._node(),
            rng.randbytes(rng.choice((0, 1, 8, 32, 64, 65, 8192))),
            rng.random() * 10 ** rng.randrange(-300, 300),
            Pid(self._node(), rng.randrange(1 << 32), rng.randrange(1 << 32), rng.randrange(1 << 32)),
            Reference(self._node(), rng.randrange(1 << 32), (rng.randrange(1 << 18), 2, 3)),
            rng.choice(("", "text", "@", "a@b", "\U0001f600" * 300)),
            rng.choice((True, False, None)),
            self._stamp(),
        )
        return rng.choice(made)

    def _deep(self, levels: int) -> Any:
        term: Any = 0
        for _ in range(levels):
            term = [term] if self._rng.random() < 0.5 else (term,)
        return term

    def _node(self) -> Atom:
        rng = self._rng
        choice = rng.random()
        if choice < 0.5:
            return rng.choice(self._members())
        if choice < 0.95:
            return rng.choice(self._strangers)
        return Atom(rng.choice(("@", "a@", "@b", "no name", "a@b@c", "x" * 200 + "@h", "n0@sim\n")))


def _kind(term: Any) -> str:
    """The kind of a message. Frequent kinds must not displace rare ones."""
    while isinstance(term, tuple) and term and isinstance(term[-1], tuple) and term[0] != "route_request":
        term = term[-1]
    if not isinstance(term, tuple) or not term:
        return type(term).__name__
    return f"{term[0]} {term[2]}" if term[0] == "gossip" else str(term[0])


def _size(term: Any) -> int:
    """The number of parts of a term."""
    if isinstance(term, dict):
        term = [*term, *term.values()]
    return 1 + sum(map(_size, term)) if isinstance(term, (tuple, list)) else 1
