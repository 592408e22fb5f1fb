"""The table in the docstring of ``own_lease.py``."""

from itertools import permutations

import pytest

from barrel_p2p import Atom
from barrel_p2p.membership.own_lease import LeaseState, OwnLease
from barrel_p2p.membership.peer import Peer, State

PEER = Atom("peer@host")
LEASE_S = 10
HELD, ALONE, CONTESTED, WOKEN = LeaseState


class Table(dict):
    """The records of the other nodes."""

    has_other_members = True

    def __iter__(self):
        return iter(self.values())


def silence(seconds):
    return [("tick", second) for second in range(1, seconds + 1)]


@pytest.mark.parametrize(
    ("peer_state", "known_since", "events", "state", "rejoins"),
    [
        (State.ALIVE, 0, silence(9), HELD, 0),
        (State.ALIVE, 0, [*silence(9), ("heard", 9), ("tick", 18)], HELD, 0),
        (State.ALIVE, 0, silence(10), CONTESTED, 0),
        (State.ALIVE, 0, [*silence(10), ("heard", 11)], HELD, 1),
        (State.ALIVE, 0, [("tick", 10)], WOKEN, 1),
        (State.ALIVE, 0, [("tick", 10), ("heard", 10)], HELD, 1),
        (State.ALIVE, 0, [("tick", 10), ("tick", 11)], CONTESTED, 1),
        (State.ALIVE, 0, [("heard", 10), ("tick", 10)], HELD, 1),
        (State.ALIVE, 5, silence(10), ALONE, 0),
        (State.ALIVE, 5, [*silence(10), ("heard", 11)], HELD, 0),
        (State.ENDED, 0, silence(10), ALONE, 0),
        (State.ENDED, 0, [*silence(10), ("heard", 11)], HELD, 1),
    ],
)
def test_transitions(peer_state, known_since, events, state, rejoins):
    peer = Peer(PEER, False, "python", 1, 1, peer_state, known_since=known_since)
    lease = OwnLease(Table({PEER: peer}), LEASE_S, 0)
    rejoined = []
    lease.on_rejoin.append(lambda: rejoined.append(lease.state))
    for event, now in events:
        if event == "tick":
            lease.ticked(now, beat=True)
        else:
            lease.heard(PEER, now)
        assert lease._confirmed_at <= lease._beat_at
    assert (lease.state, len(rejoined)) == (state, rejoins)


@pytest.mark.parametrize(
    ("events", "rejoins"),
    [
        ([("erlang", 5.9), ("tick", 5.9), ("heard", 5.9)], 0),
        ([("erlang", 6), ("tick", 6), ("heard", 6), ("erlang", 8)], 1),
        ([("tick", 7), ("heard", 7), ("erlang", 7)], 1),
        ([("no erlang", 2), ("heard", 7), ("erlang", 7)], 0),
        *(([(event, 11) for event in order], 1) for order in permutations(["erlang", "tick", "heard"])),
    ],
)
def test_a_pause_beyond_the_lease_at_erlang_nodes_is_reported_once(events, rejoins):
    lease = OwnLease(Table({PEER: Peer(PEER, False, "erlang", 1, None, State.ALIVE)}), LEASE_S, 0)
    rejoined = []
    lease.on_rejoin.append(lambda: rejoined.append(lease.state))
    handlers = {
        "tick": lambda now: lease.ticked(now, beat=True),
        "heard": lambda now: lease.heard(PEER, now),
        "erlang": lease.beat_for_erlang,
        "no erlang": lambda now: lease.lost_erlang_neighbours(),
    }
    for event, now in [("erlang", 0), *events]:
        handlers[event](now)
    assert len(rejoined) == rejoins


@pytest.mark.parametrize(("is_client", "rejoins"), [(False, 0), (True, 1)])
def test_another_python_member_renews_the_lease_at_erlang_nodes(is_client, rejoins):
    erlang = Peer(Atom("erl@host"), False, "erlang", 1, None, State.ALIVE)
    python = Peer(PEER, is_client, "python", 1, 1, State.ALIVE)
    lease = OwnLease(Table({peer.name: peer for peer in (erlang, python)}), LEASE_S, 0)
    rejoined = []
    lease.on_rejoin.append(lambda: rejoined.append(lease.state))
    lease.beat_for_erlang(0)
    lease.beat_for_erlang(7)
    assert len(rejoined) == rejoins
