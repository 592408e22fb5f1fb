"""Which host owns which keys, and when a host may start the processes of keys that it owns.

The hosts of a kind are the nodes that may run its entities. A *view* is the set of living hosts, as one host knows it.
The owner of a key follows from the view by rendezvous hashing. Hosts learn of changes at different moments, so two
views can name two owners. A barrier keeps both from running the key:

1. A host that enters a view stops the processes of the keys that it doesn't own there. It tells all hosts of the view
   that it has entered, and which keys it still runs for each of them.
2. A host starts keys that are new to it when all hosts of the view have told that they are in the same view, and have
   seen that this host is. A key that another one still runs has to wait for ``released``.

The second half of rule 2 makes it safe. Suppose that A may start a key in view V, and B in view W. B was in V when it
answered A, after A had entered V. A was in W when it answered B, after B had entered W. Each host is in one view at a
time and numbers its views, so one of the two answers is outdated, and its receiver knows the later number. Virtual
synchrony (Birman and Joseph, SOSP 1987) has the same barrier, but also orders all messages.

A host that has died leaves the view when its lease ends. Leases are renewed through other nodes, so a connected host
can lose its lease. The others therefore ask it first, and keep it while it answers. A host that stops is in the view
as *leaving*: it owns nothing, but the others wait for what it still runs.

**Silent hosts.** Two living hosts may be unable to reach each other. So a host stops waiting for a peer that has left
its questions unanswered for a whole lease, in this view and in later ones, until it hears the peer again. The peer may
then still run a key that starts here. The store keeps both from saving.

**Cordoned hosts** are cut off from other hosts or from their store. They count as leaving, until they return. Nobody
waits for a peer behind a path that is known to be broken, unless there is a quorum.

**Quorum.** With ``quorum=3``, a host serves only while two others support it. Each answer to a question of a host is a
promise to keep that host in the view for the length of a lease. ``MajorityLease`` counts the promises. Any view without
the host needs three hosts too. One of them has promised, if there are at most five hosts. So the host has stopped
before a new owner starts.

A change costs about ``2 * n * (n - 1)`` small messages among ``n`` hosts. ``MAX_HOSTS`` bounds that.
"""

from __future__ import annotations

from collections.abc import Hashable, Mapping
from itertools import chain, compress
from math import inf
from typing import Any, Final, Generic, TypeVar

from msgspec import Struct, field

from barrel_p2p.cluster.majority_lease import RENEWALS, MajorityLease
from barrel_p2p.entities.hosts.cordon import NO_CORDON, Cordon
from barrel_p2p.entities.keys import Key, next_owner, owners_of
from barrel_p2p.entities.wire import MAX_HOSTS, VIEW, SendTo
from barrel_p2p.storage.contract import PARTS
from barrel_p2p.support.machine import StartTimer
from barrel_p2p.term.keys import key_hash, term_key
from barrel_p2p.term.types import Atom

REPEAT_S: Final = 1.0  # The retry interval of questions. A lost channel may have taken the first one.
QUESTIONS_PER_HOST: Final = 4 * RENEWALS  # Answers to older questions no longer count.
ANSWER_S: Final = 2 * REPEAT_S  # How long an answer keeps a host without a lease in the view.
SUPPORT_ENDS: Final = "support ends"
TICK: Final = "tick"


OrderT = TypeVar("OrderT")


class Actions(Generic[OrderT]):
    """The actions and the time of the present event of a ``Host``. All parts share one timer for their retries."""

    def __init__(self, tick_s: float) -> None:
        self._tick_s = tick_s
        self.now = 0.0
        self.is_ticking = False
        self.items: list[OrderT | SendTo | StartTimer] = []

    def begin_event(self, now: float) -> None:
        self.now = now
        self.items = []

    def append(self, action: OrderT | SendTo | StartTimer) -> None:
        self.items.append(action)

    def send(self, peer: Atom, *message: Any) -> None:
        self.append(SendTo(peer, message))

    def keep_ticking(self) -> None:
        if not self.is_ticking:
            self.is_ticking = True
            self.append(StartTimer(TICK, self.now + self._tick_s))


class _Peer(Struct):
    """Another host of the view, and what it has told last."""

    creation: int
    digest: int = 0  # It identifies the peer's view.
    number: int = 0  # It counts the peer's views.
    seen: int = 0  # The peer has seen our view with this number.
    leaves: bool = False
    told: dict[Hashable, Any] = field(default_factory=dict)  # It still runs these keys, and we own them in its view.
    held: dict[Hashable, Any] = field(default_factory=dict)  # It still runs these keys, and we own them in our view.
    is_releasing: bool = False  # It has released a key since the last retry.
    kept_until: float = -inf  # we keep it without a lease: we have promised that, or it still answers
    asked_at: float | None = None  # The time of our last question, if that is unanswered.
    waited_s: float = 0.0  # How long we had waited before that question.
    is_silent: bool = False  # we have stopped waiting for it

    def unanswered_s(self, now: float) -> float:
        """For how long we have asked in vain. Time in which we didn't ask, as when we were frozen, doesn't count."""
        return 0.0 if self.asked_at is None else self.waited_s + min(now - self.asked_at, REPEAT_S)


class NewView(Struct, frozen=True):
    """This host has entered a view, or has stopped waiting for a silent peer.

    Its caller ends the keys that are ``moving``, and then calls ``announce`` and ``pass_barrier``.
    """

    orphans: list[Any]  # The keys with these terms are ours, and their last hosts have left the view or are silent.
    ends_cordon: bool = False  # Cordoned hosts have returned, and nothing else has changed. So no key runs twice.


def tick_period(quorum: int | None, lease_s: float) -> float:
    return REPEAT_S if quorum is None else min(REPEAT_S, lease_s / RENEWALS)


class Views:
    """The view of one host, its barrier and its quorum.

    Attributes:
        members: The hosts of the view, each with its creation and whether it leaves or is cordoned.
        active: The members that own keys.
        peers: The other members.
        started: For each partition, the terms of the keys that have started here, by id. The caller keeps this table.
            So a new view needs no step in Python for each key, which would make its turn of the event loop long.
        is_open: The barrier is passed.
        may_start: For each partition, whether this host may start its keys.
        serves_until: When the quorum ends, in monotonic seconds.
    """

    def __init__(self, out: Actions[OrderT], node: Atom, creation: int, *, quorum: int | None, lease_s: float) -> None:
        self._out = out
        self._node = node
        self._creation = creation
        self.quorum = quorum
        self._lease = lease_s
        # An entry stays until the next ``set_hosts``.
        self._hosts: dict[Atom, int] = {}  # The living hosts have their creations here.
        self._is_complete = False
        # An entry stays until that incarnation is no living host any more.
        self._stopped: dict[Atom, int] = {}  # These hosts have sent a stop notice, and may still be in ``_hosts``.
        self.peers: dict[Atom, _Peer] = {}  # until the peer is no living host any more
        self.leaves = False
        self.cordon = NO_CORDON
        self.number = 0
        self.digest = 0
        self.members: tuple[tuple[Atom, int, bool], ...] = ()
        self._support = MajorityLease((quorum or 1) - 1, lease_s)
        self._question = 0
        self.is_open = False
        self.may_start = [False] * PARTS
        self._owners: tuple[Atom, ...] = ()
        self.active: tuple[Atom, ...] = ()
        self.started: list[dict[Hashable, Any]] = [{} for _ in range(PARTS)]
        self.serves_until = self._support.until

    def owner(self, part: int, avoid: Atom | None = None) -> Atom | None:
        """The owner of a partition in this view, or the next in its preference list if that is ``avoid``."""
        owner = self._owners[part] if self._owners else None
        return owner if owner is None or owner != avoid else next_owner(self.active, part, owner)

    def is_moving(self, key: Key) -> bool:
        """Whether a key still runs here, although this host doesn't own it."""
        return key.id in self.started[key.part] and self.owner(key.part) != self._node

    def moving(self) -> list[Hashable]:
        """The ids of those keys."""
        foreign = (keys for part, keys in enumerate(self.started) if self.owner(part) != self._node)
        return list(chain.from_iterable(foreign))

    # --- members ------------------------------------------------------------------------------------------------------

    def set_hosts(self, hosts: Mapping[Atom, int], *, is_complete: bool, cordon: Cordon = NO_CORDON) -> NewView | None:
        self._is_complete = is_complete
        self._stopped = {node: creation for node, creation in self._stopped.items() if hosts.get(node) == creation}
        self._hosts = dict(sorted(hosts.items())[:MAX_HOSTS])
        if self.quorum is None:
            self._suspect(hosts)
            for node in (cordon.unreachable - self.cordon.unreachable) & self.peers.keys():
                self.peers[node].asked_at, self.peers[node].waited_s = self._out.now, self._lease  # silent at once
        self.cordon = cordon
        if not is_complete:
            self.is_open = False
            self.may_start = [False] * PARTS
        return self.refresh()

    def _suspect(self, alive: Mapping[Atom, int]) -> None:
        """Ask the hosts that have lost their lease whether they live. With a quorum, they ask us."""
        for node, peer in self.peers.items():
            if node in alive:
                peer.kept_until = -inf
            elif peer.kept_until == -inf:
                peer.kept_until = self._out.now + REPEAT_S
                self._tell(node, asks=True)
                self._out.keep_ticking()

    def refresh(self) -> NewView | None:
        """Enter a new view if the members have changed, and stop waiting for silent peers."""
        hosts = {node: creation for node, creation in self._hosts.items() if self._stopped.get(node) != creation}
        for node, peer in self.peers.items():
            if node not in hosts and peer.kept_until > self._out.now:
                hosts[node] = peer.creation
        hosts[self._node] = self._creation
        staying = {node for node, creation in hosts.items() if not self._is_leaving(node, creation)}
        active = staying - self.cordon.cordoned_hosts or staying
        members = tuple((node, creation, node not in active) for node, creation in sorted(hosts.items()))
        view = None if members == self.members else self._enter(members)
        for peer in self.peers.values():
            if not peer.is_silent and peer.unanswered_s(self._out.now) >= self._lease:
                view = NewView([*(view.orphans if view else ()), *peer.held.values()])
                peer.is_silent, peer.held, peer.told = True, {}, {}
        return view

    def _is_leaving(self, node: Atom, creation: int) -> bool:
        if node == self._node:
            return self.leaves
        peer = self.peers.get(node)
        return peer is not None and peer.leaves and peer.creation == creation

    def _enter(self, members: tuple[tuple[Atom, int, bool], ...]) -> NewView:
        changes = set(members) - set(self.members)
        ends_cordon = set(self.members) - set(members) == {(node, creation, True) for node, creation, _ in changes}
        self.members = members
        self.number += 1
        self.digest = key_hash(term_key(members))
        self.is_open = False
        self.active = tuple(node for node, _, leaves in members if not leaves)
        self._owners = owners_of(self.active)
        for part in range(PARTS):
            if self.owner(part) != self._node:
                self.may_start[part] = False
        orphans: list[Any] = []
        others = {node: creation for node, creation, _ in members if node != self._node}
        for node in [node for node, peer in self.peers.items() if others.get(node) != peer.creation]:
            orphans += self.peers.pop(node).held.values()
            self._support.withdraw(node)
        if orphans:  # the host may still run them, if only we take the host for dead
            self.may_start = [False] * PARTS
        for node, creation in others.items():
            peer = self.peers.setdefault(node, _Peer(creation))
            if peer.digest == self.digest:
                peer.held = peer.told.copy()
        return NewView(orphans, ends_cordon)

    def leave(self) -> NewView | None:
        self.leaves = True
        return self.refresh()

    def bye_heard(self, node: Atom) -> NewView | None:
        peer = self.peers.get(node)
        if peer is None:
            return None
        self._stopped[node] = peer.creation
        peer.kept_until = -inf
        return self.refresh()

    # --- the barrier --------------------------------------------------------------------------------------------------

    def announce(self) -> None:
        """Tell all members that this host has entered the view."""
        for node, _, _ in self.members:
            if node != self._node:
                self._tell(node, asks=True)
        self._out.keep_ticking()

    def _tell(self, node: Atom, *, asks: bool, answers: int = 0) -> None:
        """Tell another host about our view. ``answers`` is the question of that host."""
        peer, now = self.peers.get(node), self._out.now
        question = 0
        if asks:
            self._question = question = self._question + 1
            self._support.ask(question, now, remember=QUESTIONS_PER_HOST * max(len(self.members), 1))
            if peer is not None:
                peer.waited_s, peer.asked_at = peer.unanswered_s(now), now
        theirs = compress(self.started, map(node.__eq__, self._owners))
        keys = list(chain.from_iterable(map(dict.values, theirs)))
        seen = peer.number if peer is not None else 0
        self._out.send(node, VIEW, self._creation, self.digest, self.number, seen, self.leaves, question, answers, keys)

    def view_heard(
        self,
        node: Atom,
        creation: int,
        digest: int,
        number: int,
        seen: int,
        leaves: bool,
        question: int,
        answers: int,
        keys: dict[Hashable, Any],
    ) -> tuple[NewView | None, list[Any]]:
        """Take in the view of another host. Also return the terms of the keys that it has released."""
        peer = self.peers.get(node)
        if peer is None or peer.creation != creation:  # it knows more than we do, or less
            if question:
                self._tell(node, asks=False)
            return None, []
        peer.asked_at, peer.is_silent = None, False
        is_news = number > peer.number
        peer.digest, peer.number, peer.seen = digest, number, seen
        freed = self._hold(peer, keys) if keys or peer.held else []
        if self.quorum is not None:
            if self._support.has_asked(answers):
                self._support.grant(node, answers)
                self._count_support()
            if question:
                peer.kept_until = self._out.now + self._lease
        elif answers and peer.kept_until > -inf:
            peer.kept_until = self._out.now + ANSWER_S
        if question or is_news:
            self._tell(node, asks=False, answers=question)
        if leaves == peer.leaves:
            return None, freed
        peer.leaves = leaves
        return self.refresh(), freed

    def _hold(self, peer: _Peer, keys: dict[Hashable, Any]) -> list[Any]:
        """Record which keys another host still runs for us. Return those that it has ended since."""
        peer.told = keys
        if peer.digest != self.digest:
            peer.held |= peer.told
            return []
        freed = [term for id, term in peer.held.items() if id not in keys]
        peer.held = peer.told.copy()
        return freed

    def released(self, node: Atom, key: Key) -> None:
        peer = self.peers.get(node)
        if peer is not None:
            peer.is_releasing = True
            peer.held.pop(key.id, None)
            peer.told.pop(key.id, None)

    def holder(self, key: Key) -> Atom | None:
        """The other host that still runs a key that is ours now."""
        return next((node for node, peer in self.peers.items() if key.id in peer.held), None)

    def pass_barrier(self) -> bool:
        """Pass the barrier if that has become possible. Then keys that are new to this host may start."""
        if self.is_open or not self._is_complete or not self._has_quorum():
            return False
        if any(self._is_behind(peer) and not peer.is_silent for peer in self.peers.values()):
            return False
        self.is_open = True
        for part, owner in enumerate(self._owners):
            self.may_start[part] = owner == self._node
        return True

    def _is_behind(self, peer: _Peer) -> bool:
        return peer.digest != self.digest or peer.seen < self.number

    # --- the quorum ---------------------------------------------------------------------------------------------------

    def _has_quorum(self) -> bool:
        return self.quorum is None or (len(self.members) >= self.quorum and self._out.now < self.serves_until)

    def _count_support(self) -> None:
        """Only ``expire_quorum`` ends a quorum, because the caller must hear of that. The timer makes it ask."""
        until, now = self._support.until, self._out.now
        if until == inf or (until <= now and self.serves_until == -inf):
            return
        self.serves_until = max(until, now)
        self._out.append(StartTimer(SUPPORT_ENDS, self.serves_until))

    def expire_quorum(self) -> bool:
        """Return whether the quorum has just ended. Then others may start our keys, and the barrier closes."""
        if self._out.now < self.serves_until or self.serves_until == -inf:
            return False
        self.serves_until = -inf
        self._support.clear()
        self.is_open = False
        self.may_start = [False] * PARTS
        self.number += 1
        return True

    # --- retries ------------------------------------------------------------------------------------------------------

    def retry(self) -> None:
        for node, peer in self.peers.items():
            # Each answer lists the keys that are left, so a peer that visibly hands them over is left in peace.
            is_handing_over = peer.is_releasing and self.quorum is None and peer.kept_until == -inf
            if self._is_behind(peer) or (self._is_asked(peer) and not is_handing_over):
                self._tell(node, asks=True)
            peer.is_releasing = False
        if not self.is_open or any(map(self._is_asked, self.peers.values())):
            self._out.keep_ticking()

    def _is_asked(self, peer: _Peer) -> bool:
        """Whether to ask for support, for keys that have to move here, or for a sign of life."""
        return self.quorum is not None or bool(peer.held) or peer.kept_until > -inf or peer.is_silent

    def peer_lost(self, node: Atom) -> NewView | None:
        """Messages of either side may be lost, so ask again soon."""
        peer = self.peers.get(node)
        if peer is None:
            return None
        self._out.keep_ticking()
        if self.quorum is not None or peer.kept_until == -inf:
            return None
        peer.kept_until = self._out.now  # it has neither a lease nor a connection
        return self.refresh()
