"""Packing changes no heartbeat, and the decoder survives any term."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from barrel_p2p import Atom
from barrel_p2p.membership.packing import BEATS, MAX_SLOTS, TABLE, HeartbeatTable, Malformed
from barrel_p2p.net.discovery.stated import Stated
from barrel_p2p.term.codec import Codec

CODEC = Codec()
names = st.sampled_from([Atom(f"shop-{number}@10.0.0.1") for number in range(4)])
fields = st.sampled_from([0, 1, 2000, 0xFFFF, 0x10000, 0x10001, 1_800_000_000_000])
batches = st.dictionaries(names, st.tuples(fields, fields, st.sampled_from([1, 1 << 32 | 1])))
leaves = names | st.integers() | st.binary(max_size=13) | st.none() | st.booleans()
terms = st.recursive(leaves, lambda inner: st.lists(inner, max_size=4) | st.lists(inner, max_size=4).map(tuple))
rows = st.lists(terms | st.tuples(names, fields | terms, fields, fields), max_size=3)
packed = st.binary(max_size=13) | st.binary(min_size=5, max_size=5).map(b"\0".__add__)
plain = st.tuples(st.just(TABLE), rows) | st.tuples(st.just(BEATS), rows, packed)
messages = terms | plain | st.tuples(plain, st.binary(max_size=30) | terms).map(lambda pair: (*pair[0], pair[1]))
ips = st.sampled_from(["", "10.1.0.7", "fdaa::2"])
addresses = st.dictionaries(names, st.builds(Stated, fields, st.sampled_from([0, 4433, 0xFFFF]), ips, st.booleans()))


def sent(message):
    return CODEC.decode(CODEC.encode(message))


@pytest.mark.slow
@given(st.lists(st.tuples(batches, addresses, st.booleans())))
def test_a_receiver_gets_what_was_packed_also_after_it_has_missed_messages(steps):
    sender = HeartbeatTable()
    receiver = HeartbeatTable()
    is_in_step = False
    for heartbeats, stated, is_neighbour in steps:
        if is_neighbour and not is_in_step:
            assert receiver.unpack(sent(sender.snapshot())) == {}
        message = sender.pack(heartbeats, stated.get)
        if is_neighbour:
            assert receiver.unpack(sent(message)) == heartbeats
            for node, (_, _, creation) in heartbeats.items():
                assert receiver.address_of(node) == sender.address_of(node)
                assert node not in stated or receiver.address_of(node) == (creation, stated[node])
        is_in_step = is_neighbour


@pytest.mark.slow
@given(st.lists(messages))
def test_any_term_gives_heartbeats_or_is_malformed(stream):
    receiver = HeartbeatTable()
    for message in stream:
        with suppress(Malformed):
            for node, heartbeat in receiver.unpack(message).items():
                assert type(node) is Atom
                assert [type(field) for field in heartbeat] == [int] * 3


def test_a_peer_cannot_grow_the_table_without_bound():
    receiver = HeartbeatTable()
    with pytest.raises(Malformed, match="too many"):
        for number in range(MAX_SLOTS + 1):
            receiver.unpack((BEATS, [(Atom(f"n{number}@host"), 1, 1, 1)], b""))
