"""The record of a peer: which evidence changes it, and that records don't pile up."""

from __future__ import annotations

from barrel_p2p.membership.erlang.leases import ErlangLeases
from barrel_p2p.membership.evidence import MAX_STRANGERS, Evidence
from barrel_p2p.membership.lease_table import NodeAlive, NodeDead
from barrel_p2p.membership.node_leases import COMMAND, Heard, NodeLeases, Tick
from barrel_p2p.membership.peer import PathState, Peer, State
from barrel_p2p.membership.table import MembershipTable
from barrel_p2p.term.node_name import FINGERPRINT_DIGITS
from barrel_p2p.term.types import Atom

ANN = Atom("ann@h")
BOB = Atom("bob@h")
CLIENT = Atom(f"client-{'a' * FINGERPRINT_DIGITS}@h")


class Observer:
    def __init__(self):
        self.now = 1.0
        self.changes = []
        self.leases = NodeLeases(ANN, lease_ms=10_000)
        self.table = MembershipTable(Peer(ANN, state=State.ALIVE))
        self.evidence = Evidence(self.table, self.leases, ErlangLeases(ANN), self.changes.append, self.now)

    def hear(self, node, creation, lease_ms=10_000):
        self._write(Heard({node: (self.leases.heartbeat(node) + 1, lease_ms, creation)}))

    def wait(self, seconds):
        for _ in range(seconds):
            self.now += 1
            self.evidence.ticked(self.now, 1)
            self._write(Tick(1000, beat=False))
            self.evidence.sweep(self.now)

    def _write(self, operation):
        for change in self.leases.write(operation, 0).changes:
            self.evidence.lease_changed(change.node, self.now)


def test_only_a_lease_makes_a_member():
    ann = Observer()
    ann.evidence.connected(BOB, 7, 0.0, is_client=False)
    assert ann.table.members() == [ANN]
    ann.hear(BOB, 7)
    ann.evidence.disconnected(BOB, ann.now, is_lost=True, at_closed_port=True)
    assert ann.table.members() == [ANN, BOB] and ann.table[BOB].path is PathState.CLOSED
    ann.wait(10)
    assert ann.table.members() == [ANN] and ann.table[BOB].state is State.DEAD
    assert [change.lease for change in ann.changes] == [None, NodeAlive(BOB), None, NodeDead(BOB)]


def test_a_stop_notice_or_a_later_run_ends_a_run():
    ann = Observer()
    ann.hear(BOB, 7)
    ann.evidence.connected(BOB, 8, 0.0, is_client=False)
    assert ann.table[BOB].of_incarnation(7).state is State.ENDED and ann.table[BOB].is_member
    ann.hear(BOB, 8, lease_ms=0)
    assert ann.table[BOB].of_incarnation(8).state is State.ENDED


def test_a_closed_port_says_nothing_about_the_next_run():
    ann = Observer()
    ann.hear(BOB, 7)
    ann.evidence.dial_failed(BOB, "closed", ann.now, trusts_ports=True)
    assert ann.table.is_gone(ann.table[BOB])
    ann.hear(BOB, 8)
    assert ann.table[BOB].is_responsive and ann.changes[-1].has_arrived


def test_a_client_that_hangs_stays_dead_while_its_connection_is_open():
    ann = Observer()
    ann.evidence.connected(CLIENT, 7, 0.0, is_client=True)
    ann.hear(CLIENT, 7)
    ann.wait(600)
    assert ann.table[CLIENT].state is State.DEAD
    ann.evidence.disconnected(CLIENT, ann.now, is_lost=True, at_closed_port=False)
    ann.wait(1)
    assert list(ann.table) == []


def test_a_named_command_is_a_client_by_its_handshake_or_its_lease():
    near, far = Observer(), Observer()
    near.evidence.connected(BOB, 7, 0.0, is_client=True)
    far.hear(BOB, 7 | COMMAND)
    assert near.table[BOB].is_client and far.table[BOB].is_client
    assert far.table.members() == [ANN] and far.table.nodes() == [ANN, BOB]


def test_dials_to_invented_names_push_out_no_member():
    ann = Observer()
    ann.hear(BOB, 7)
    for node in [BOB, *(Atom(f"n{number}@h") for number in range(2 * MAX_STRANGERS))]:
        ann.evidence.dial_failed(node, "silent", ann.now, trusts_ports=True)
    assert len(list(ann.table)) == MAX_STRANGERS + 1
    assert ann.table[BOB].path is PathState.SILENT
