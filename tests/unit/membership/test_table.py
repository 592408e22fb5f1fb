"""The table of membership: which evidence answers which question, and that none of it grows without a bound."""

from __future__ import annotations

from barrel_p2p.membership.erlang_leases import ErlangLeases
from barrel_p2p.membership.node_leases import Heard, NodeLeases
from barrel_p2p.membership.table import MAX_LOST, MembershipTable
from barrel_p2p.term.node_name import FINGERPRINT_DIGITS
from barrel_p2p.term.types import Atom, Pid

CLIENT, BOB = Atom(f"client-{'a' * FINGERPRINT_DIGITS}@h"), Atom("bob@h")


def of_client(channels):
    leases = NodeLeases(CLIENT, lease_ms=10_000)
    return leases, MembershipTable(CLIENT, leases, ErlangLeases(CLIENT), 0.0, channels.get)


def test_only_a_lease_makes_a_member_and_a_channel_knows_the_creation_best() -> None:
    channels = {}
    leases, table = of_client(channels)
    assert table.members() == [] and not table.record_lease(BOB)
    leases.write(Heard({BOB: (1, 10_000, 7)}), 0)
    assert table.record_lease(BOB) and table.creation(BOB) == 7 and not table.has_restarted(Pid(BOB, 1, 0, 6))
    channels[BOB] = 8
    assert table.creation(BOB) == 8 and table.has_restarted(Pid(BOB, 1, 0, 7))
    table.record_loss(BOB, 1.0)
    table.record_closed_port(BOB, 7)
    assert table.members() == [BOB] and table.has_closed_port(BOB, 7) and not table.has_closed_port(BOB, 8)
    leases.write(Heard({BOB: (2, 0, 8)}), 0)
    assert table.record_lease_end(BOB, 2.0) and table.members() == [] and table.lease_ended_at(BOB) == 2.0


def test_the_oldest_losses_and_closed_ports_are_forgotten() -> None:
    _, table = of_client({})
    first, second, *_ = nodes = [Atom(f"n{number}@h") for number in range(MAX_LOST + 1)]
    for node in nodes:
        changed = table.record_loss(node, 1.0)
        table.record_closed_port(node, 7)
    assert changed == [first, nodes[-1]] and (table.lost_at(first), table.lost_at(second)) == (0.0, 1.0)
    assert not table.has_closed_port(first, 7) and table.has_closed_port(second, 7)
