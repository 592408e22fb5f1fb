"""The candidates and leaders of all names: the replicated state of ``node.election``.

A candidacy is ``{Name, Node} => {Pid, Priority}``. It belongs to its node, as a service does, and doesn't count while
the node is dead (``OwnedMap``). Every node computes the leader of a name: the candidate with the highest priority, and
among equal ones the node whose name comes first. The rule and the messages are those of the Erlang library.

**Fencing tokens.** A new leader writes its candidacy again, and the stamp of that write is its token. If the node knows
a greater token, it counts on from that one. The stamp of the candidacy doesn't follow, because other nodes refuse
entries from the future. The token is broadcast as ``{custom, Node, {Name, Stamp}}``.
After a partition the leader may have a smaller token than a former leader of the other side. Nodes that notice this
tell the leader, which then takes a new token.

**With a quorum,** only the leader has an entry. The entry of a deposed leader would show again when its node returns.
So the successor removes that entry in the delta that brings its own.

A new candidate can't lead until ``Settled``. By then it knows the other candidates, and a leader that it outranks has
stepped down. The Erlang library has no such pause, so its nodes often elect themselves for a moment when they start.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from itertools import chain
from math import inf
from typing import Any, Final

from msgspec import Struct

from barrel_p2p.cluster.election.tokens import is_plausible
from barrel_p2p.errors import NameTaken
from barrel_p2p.membership.owned_map import Alive, Incarnations, OwnedMap
from barrel_p2p.replication import hlc
from barrel_p2p.replication.crdt import Applied
from barrel_p2p.replication.entry import Entry
from barrel_p2p.replication.map_state import MapFull, MapState
from barrel_p2p.replication.wire import PART_ENTRIES, delta_slices
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.term.keys import term_key, term_map
from barrel_p2p.term.size import fits
from barrel_p2p.term.types import Atom, Pid

MAX_CANDIDATES: Final = 20_000  # of all nodes, with those that resigned
MAX_BYTES: Final = 64 << 20  # of memory for them
SHARES: Final = 16  # each node may take a sixteenth
MAX_FENCES: Final = 10_000  # names whose greatest token is remembered
KEEP_FENCE_MS: Final = 3_600_000  # without a candidate; then every clock has passed the token
MAX_NAME: Final = 4096  # bytes, roughly

# --- operations -------------------------------------------------------------------------------------------------------


class StartCandidacy(Struct, frozen=True):
    """A process of this node wants to lead."""

    name: object
    pid: Pid
    priority: int


class Settled(Struct, frozen=True):
    """The candidacy has been known for a while, so the candidate may lead."""

    name: object


class LeaderRecorded(Struct, frozen=True):
    """A process of this node leads, because a quorum has voted for it (``votes``). Other nodes only need to hear it."""

    name: object
    pid: Pid
    fence: int
    deposed: Sequence[Atom] = ()  # the nodes that still have an entry as earlier leaders


class FloorKnown(Struct, frozen=True):
    """Earlier creations of this node may have used the tokens up to ``floor``."""

    floor: int


class Resign(Struct, frozen=True):
    """This node has no candidate for the name any more."""

    name: object


# --- changes ----------------------------------------------------------------------------------------------------------


class Elected(Struct, frozen=True):
    """Our candidate leads, with a new fencing token."""

    name: object
    fence: int


class Revoked(Struct, frozen=True):
    """Our candidate leads no more."""

    name: object


class CandidatesChanged(Struct, frozen=True):
    """A candidate is new, has resigned, or is dead. ``node`` is that of the last such candidate."""

    name: object
    node: Atom


class _Campaign(Struct):
    """A candidacy of this node."""

    name: object
    settled: bool = False
    fence: int | None = None  # while it leads
    has_outbid: bool = False  # since the last ``tidy``. Two leaders would otherwise outbid each other without a pause


class _Fence(Struct):
    name: object
    stamp: int
    leader: Atom | None  # who led when the token was last heard or told


class Candidates:
    """The candidates as one node knows them::

    state.write(StartCandidacy("nightly", pid, 0), wall_ms)
    applied = state.write(Settled("nightly"), wall_ms)
    applied.changes  # [Elected("nightly", fence)]

    Args:
        has_quorum: Whether our candidate for a name holds its votes at this moment.
    """

    def __init__(
        self,
        node: Atom,
        wall_ms: int,
        *,
        clock: hlc.Clock,
        alive: Alive | None = None,
        incarnations: Incarnations | None = None,
        has_quorum: Callable[[Any], bool] = lambda _: False,
    ) -> None:
        self.entries: Final = OwnedMap(
            node,
            wall_ms,
            is_valid=_is_candidacy,
            pid_of=lambda entry: entry.value[0],
            alive=alive,
            incarnations=incarnations,
            clock=clock,
            defends=lambda name: term_key(name) in self._campaigns or has_quorum(name),
            max_entries=MAX_CANDIDATES,
            share=MAX_BYTES // SHARES,
            shares=SHARES,
        )
        self._node = node
        self._last_token = 0  # of our candidates, also in earlier creations
        self._campaigns: dict[Hashable, _Campaign] = {}
        self._fences: dict[Hashable, _Fence] = {}  # the greatest known token of each name, the latest last

    def __len__(self) -> int:
        return len(self.entries)

    def leader(self, name: Any) -> Pid | None:
        """The leader as far as this node knows."""
        entry = self._first(name)
        return None if entry is None else entry.value[0]

    def greatest_fence(self, name: Any) -> int:
        known = self._fences.get(term_key(name))
        return 0 if known is None else known.stamp

    def _first(self, name: Any) -> Entry | None:
        return min(self.entries.shown(name), key=lambda entry: (-entry.value[1], entry.key[1]), default=None)

    # --- writing ------------------------------------------------------------------------------------------------------

    def write(self, operation: Any, wall_ms: int) -> Applied:
        """Apply an operation, or a ``NodeOperation``.

        Raises:
            NameTaken: This node has a candidate for the name.
            ValueError: The name is too large or no term, or there are too many candidates.
        """
        applied = Applied()
        match operation:
            case StartCandidacy(name, pid, priority):
                if term_key(name) in self._campaigns:
                    raise NameTaken(f"this node has a candidate for {name!r:.200} already")
                applied = self._put(name, (pid, priority), wall_ms)
                self._campaigns[term_key(name)] = _Campaign(name)
            case Settled(name):
                if (campaign := self._campaigns.get(term_key(name))) is not None:
                    campaign.settled = True
                    self._decide(campaign, applied, wall_ms)
                return applied
            case LeaderRecorded(name, pid, fence, deposed):
                applied = self._put(name, (pid, 0), wall_ms)
                self.entries.supersede(name, deposed, applied, wall_ms)
                applied.broadcast = [term_map([pair for delta in applied.broadcast for pair in delta.items()])]
                self._announce(name, fence, applied)
            case FloorKnown(floor):
                self._last_token = max(self._last_token, floor)
                for campaign in self._campaigns.values():
                    if campaign.fence is not None and campaign.fence <= floor:
                        self._take_token(campaign, applied, wall_ms)
                return applied
            case Resign(name):
                self._campaigns.pop(term_key(name), None)
                applied = self.entries.remove([name], wall_ms)
            case _:
                applied = self.entries.apply(operation, wall_ms)
        return self._decided(applied, wall_ms)

    def _put(self, name: Any, value: tuple[Pid, int], wall_ms: int) -> Applied:
        try:
            return self.entries.put(name, value, wall_ms)
        except MapFull as error:
            whose = "all nodes" if error.reason == "full" else "this node"
            raise ValueError(f"no candidate for {name!r:.200}: there are too many candidates of {whose}") from None

    # --- who leads ----------------------------------------------------------------------------------------------------

    def _decided(self, applied: Applied, wall_ms: int) -> Applied:
        """Check who leads now, wherever a candidate came or went."""
        names = {term_key(change.name): change for change in applied.changes}
        applied.changes = [CandidatesChanged(change.name, change.node) for change in names.values()]
        for key in names:
            campaign = self._campaigns.get(key)
            if campaign is not None:
                self._decide(campaign, applied, wall_ms)
        return applied

    def _decide(self, campaign: _Campaign, applied: Applied, wall_ms: int) -> None:
        first = self._first(campaign.name)
        leads = campaign.settled and first is not None and first.key[1] == self._node
        if leads and campaign.fence is None:
            self._take_token(campaign, applied, wall_ms)
        elif not leads and campaign.fence is not None:
            campaign.fence = None
            applied.changes.append(Revoked(campaign.name))

    def _outbid(self, campaign: _Campaign, applied: Applied, wall_ms: int) -> None:
        """Another candidate may have led while this node was frozen. The storage then rejects our old token."""
        if campaign.fence is None or campaign.has_outbid:
            return
        if campaign.fence < self.greatest_fence(campaign.name):
            campaign.has_outbid = True
            self._take_token(campaign, applied, wall_ms)

    def _take_token(self, campaign: _Campaign, applied: Applied, wall_ms: int) -> None:
        name = campaign.name
        self.entries.overwrite(name, 0, applied, wall_ms)
        stamp = self.entries.state.map.stamp_of((name, self._node))
        campaign.fence = self._last_token = max(stamp, hlc.successor(max(self.greatest_fence(name), self._last_token)))
        self._announce(name, campaign.fence, applied)
        applied.changes.append(Elected(name, campaign.fence))

    # --- tokens -------------------------------------------------------------------------------------------------------

    def _announce(self, name: Any, fence: int, applied: Applied) -> None:
        self._remember(name, fence)
        applied.custom.append((name, hlc.to_term(fence)))

    def _remember(self, name: Any, stamp: int) -> None:
        key = term_key(name)
        known = self._fences.pop(key, None)
        first = self._first(name)
        leader = None if first is None else first.key[1]
        if known is not None and known.stamp > stamp:
            stamp, leader = known.stamp, known.leader
        put_newest(self._fences, key, _Fence(name, stamp, leader), MAX_FENCES)

    def _learn(self, fences: Any, wall_ms: int) -> dict[str, int]:
        """Learn the tokens that another node knows. Returns what was refused, by reason."""
        if not isinstance(fences, Mapping):
            return {"bad_fence": 1}
        refused = 0
        for number, (name, term) in enumerate(fences.items()):
            stamp = hlc.from_term(term)
            if number >= MAX_FENCES or stamp is None or not is_plausible(stamp, wall_ms) or not is_name(name):
                refused += 1
                continue
            self._remember(name, stamp)
        return {"bad_fence": refused} if refused else {}

    def tidy(self, wall_ms: int) -> Applied:
        """Also compare the tokens of leaders with the greatest ones that we know."""
        applied = self._decided(self.entries.tidy(wall_ms), wall_ms)
        for key, known in list(self._fences.items()):
            first = self._first(known.name)
            campaign = self._campaigns.get(key)
            if first is None:
                if hlc.wall_ms(known.stamp) < wall_ms - KEEP_FENCE_MS:
                    del self._fences[key]
            elif campaign is not None and campaign.fence is not None:
                campaign.has_outbid = False
                self._outbid(campaign, applied, wall_ms)
            elif first.key[1] != known.leader:
                known.leader = first.key[1]
                if first.stamp < known.stamp:
                    applied.custom.append((known.name, hlc.to_term(known.stamp)))
        return applied

    # --- merging ------------------------------------------------------------------------------------------------------

    def merge(self, delta: Any, wall_ms: int) -> Applied:
        """Merge candidacies, or the copy of a node: ``{Candidacies, #{Name => Token}}``."""
        refused: dict[str, int] = {}
        if delta.__class__ is tuple and len(delta) == 2:
            delta, fences = delta
            refused = self._learn(fences, wall_ms)
        applied = self.entries.merge(delta, wall_ms)
        applied.refused = {**applied.refused, **refused}
        return self._decided(applied, wall_ms)

    def merge_custom(self, term: Any, wall_ms: int) -> Applied:
        """Take ``{Name, Token}`` of a new leader."""
        if term.__class__ is not tuple or len(term) != 2 or not is_name(term[0]):
            return Applied(refused={"bad_fence": 1})
        applied = Applied(refused=self._learn(term_map([term]), wall_ms))
        campaign = self._campaigns.get(term_key(term[0]))
        if campaign is not None:
            self._outbid(campaign, applied, wall_ms)
        return applied

    def snapshot(self, wall_ms: int, *, python: bool) -> Iterator[Any]:
        """``{Candidacies, Tokens}``, in parts. An Erlang node needs both even if they are empty."""
        parts = iter(self.entries.snapshot(wall_ms, python=python))
        yield next(parts, {}), term_map([(fence.name, hlc.to_term(fence.stamp)) for fence in self._fences.values()])
        for part in parts:
            yield part, {}

    def comparable(self) -> MapState:
        return self.entries.state


def _is_candidacy(value: Any, name: Any, node: Atom) -> bool:
    if value.__class__ is not tuple or len(value) != 2:
        return False
    pid, priority = value
    return pid.__class__ is Pid and pid.node == node and priority.__class__ is int


def candidate_slices(delta: Any) -> Iterator[Any] | None:
    """Cut a delta of candidacies, or the copy of a node, into smaller ones. None: it is short."""
    if delta.__class__ is not tuple or len(delta) != 2:
        return _best_first(delta)
    slices = [_best_first(delta[0]), delta_slices(delta[1])]
    if slices == [None, None]:
        return None
    candidacies, fences = (parts or iter([part]) for parts, part in zip(slices, delta, strict=True))
    return chain((({}, part) for part in fences), ((part, {}) for part in candidacies))


def _best_first(candidacies: Any) -> Iterator[Any] | None:
    """Slices with the best candidates first and removals last. Else a candidate could lead until the next slice.

    Sorting takes time, too. So it ends where another node of this library would begin a new message.
    """
    if not isinstance(candidacies, Mapping) or delta_slices(candidacies) is None:
        return delta_slices(candidacies)  # The columns of a Python node are short, and so are merged whole.
    parts = delta_slices(candidacies, PART_ENTRIES) or [candidacies]
    ordered = (term_map(sorted(part.items(), key=_rank)) for part in parts)
    return chain.from_iterable(delta_slices(part) or [part] for part in ordered)


def _rank(pair: tuple[Any, Any]) -> tuple[float, str]:
    match pair:
        case ((_, Atom() as node), (_, (_, int(priority)), _)):
            return -priority, node
    return inf, ""


def is_name(name: Any) -> bool:
    if not fits(name, MAX_NAME):
        return False
    try:
        term_key(name)
    except (ValueError, RecursionError):
        return False
    return True
