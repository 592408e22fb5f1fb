"""What must hold for the tables of a byte stream's states, whatever entries they get."""

from barrel_p2p.net.stream_states import INBOUND, OUTBOUND, SETTLED, UNDELIVERED, Event, Inbound, Outbound


def reachable(table, state):
    return {state}.union(*(reachable(table, following) for following in table[state].values()))


def test_each_state_is_reached_and_none_twice():
    assert reachable(INBOUND, Inbound.UNACCEPTED) == set(Inbound)  # A circle would never end.
    assert reachable(OUTBOUND, Outbound.OPEN) == set(Outbound)


def test_the_peer_can_end_each_half_that_is_not_settled_and_no_other():
    of_peer = {Event.ANSWERED, Event.ACKNOWLEDGED, Event.ENDED_WHOLE, Event.ENDED_SHORT}
    for state, transitions in OUTBOUND.items():
        if state in SETTLED:
            assert of_peer.isdisjoint(transitions)
        else:
            assert transitions[Event.ENDED_WHOLE] in SETTLED
            assert transitions[Event.ENDED_SHORT] is Outbound.FAILED


def test_a_loss_never_turns_into_a_delivery_nor_a_delivery_into_a_loss():
    for state in UNDELIVERED:
        assert reachable(OUTBOUND, state) <= set(UNDELIVERED)
    assert reachable(OUTBOUND, Outbound.DELIVERED) == {Outbound.DELIVERED}
