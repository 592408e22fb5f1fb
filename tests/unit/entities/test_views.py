"""The barrier and the quorum of one host, whose peers answer or don't."""

from __future__ import annotations

from barrel_p2p.entities.hosts.views import SUPPORT_ENDS, Actions, Views
from barrel_p2p.entities.keys import Key
from barrel_p2p.support.machine import StartTimer
from barrel_p2p.term.types import Atom

A, B, C, D = (Atom(f"{name}@h") for name in ("alice", "bob", "carol", "dave"))
LEASE = 10


class Alice:
    def __init__(self, *peers, quorum=None):
        self.out = Actions(1.0)
        self.views = Views(self.out, A, 1, quorum=quorum, lease_s=LEASE)
        self.orphans = []
        self.knows(*peers)

    def enter(self, view):
        if view is not None:
            self.orphans += view.orphans
            self.views.announce()
            self.views.pass_barrier()

    def knows(self, *peers):
        self.enter(self.views.set_hosts(dict.fromkeys((A, *peers), 1), is_complete=True))

    def hears(self, peer, keys=()):
        """The peer answers the last question, from the same view."""
        views = self.views
        question = max(sent.message[6] for sent in self.out.items if getattr(sent, "peer", None) == peer)
        views.view_heard(
            peer, 1, views.digest, views.number, views.number, False, 0, question, {key.id: key.term for key in keys}
        )
        views.pass_barrier()

    def waits(self, ticks, each=1.0):
        for _ in range(ticks):
            assert self.out.is_ticking
            self.out.now += each
            self.out.is_ticking = False
            self.enter(self.views.refresh())
            self.views.retry()


def test_the_barrier_waits_one_lease_for_a_silent_peer_however_the_view_changes():
    alice = Alice(B)
    alice.waits(LEASE - 2)
    alice.knows(B, C)
    alice.hears(C)
    alice.waits(1)
    assert not alice.views.is_open
    alice.waits(1)
    assert alice.views.is_open
    alice.knows(B, C, D)
    alice.hears(C)
    assert not alice.views.is_open, "the others still count"
    alice.hears(D)
    assert alice.views.is_open


def test_a_silent_peer_is_still_asked_and_counts_again_when_it_is_heard():
    alice = Alice(B)
    alice.waits(3 * LEASE)
    alice.hears(B)
    alice.knows(B, C)
    alice.hears(C)
    alice.waits(LEASE - 1)
    assert not alice.views.is_open


def test_a_host_that_was_frozen_does_not_take_its_peers_for_silent():
    alice = Alice(B)
    alice.waits(1, each=6 * LEASE)
    alice.waits(1)
    assert not alice.views.is_open


def test_a_silent_peer_holds_no_keys():
    alice, key = Alice(B), Key("cart of ann")
    alice.hears(B, [key])
    assert alice.views.holder(key) is not None
    alice.waits(LEASE + 1)
    assert alice.views.holder(key) is None and alice.orphans == [key.term]


def test_a_quorum_that_ends_with_a_stop_notice_is_reported_once():
    alice = Alice(B, C, D, quorum=3)
    alice.hears(B)
    alice.hears(C)
    assert not alice.views.expire_quorum()
    alice.enter(alice.views.bye_heard(C))
    alice.hears(B)
    assert StartTimer(SUPPORT_ENDS, alice.out.now) in alice.out.items
    assert alice.views.expire_quorum()
    alice.views.retry()
    alice.hears(B)
    assert not alice.views.expire_quorum()
