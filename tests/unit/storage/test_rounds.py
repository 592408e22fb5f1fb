"""How requests to replicas are batched, repeated and counted."""

from barrel_p2p.storage.embedded.rounds import WINDOW, Round, Rounds
from barrel_p2p.storage.embedded.versions import NO_VERSION, version
from barrel_p2p.storage.embedded.wire import GRANTED, REFUSED, Promise, Write, decode, encode, failed
from harness.storage.rosters import roster

ANN = b"\x07ann"
THREE = roster(1, 2, 3)
TIMEOUT = 15.0


def connected(step=THREE, reachable=(1, 2, 3), creation=1):
    rounds = Rounds(TIMEOUT, creation)
    rounds.set_voters(step, 1, reachable)
    return rounds


def begin(rounds, request=None, size=3):
    round = Round(request or Write(ANN, version(1, 1, THREE.id), b"", bytes(size)), None, ANN[0])
    rounds.begin(round)
    return round


def sent(rounds):
    numbers = {}
    for batch in rounds.batches():
        numbers.setdefault(batch.voter_id, []).extend(number for number, _ in batch.items)
    return numbers


def reply(rounds, number, *voter_ids, answer=GRANTED):
    for voter_id in voter_ids:
        rounds.replied(voter_id, [(number, answer)])


def test_a_change_needs_a_majority_of_both_sides():
    for first in (1, 2), (4, 5):
        rounds = connected(roster(1, 2, 3, next=(3, 4, 5)), range(1, 6))
        round = begin(rounds)
        sent(rounds)
        reply(rounds, round.number, *first, *first, 3)
        assert round.result is None
        reply(rounds, round.number, 6 - first[0])
        assert round.result == "granted"


def test_answers_of_an_earlier_step_do_not_count():
    rounds = connected()
    round = begin(rounds)
    (old,) = sent(rounds)[1]
    reply(rounds, old, 1)
    rounds.set_voters(roster(1, 2, 3, number=6), 1, (1, 2, 3))
    sent(rounds)
    reply(rounds, old, 2, 3)
    reply(rounds, round.number, 2)
    assert round.result is None


def test_the_numbers_of_the_greatest_creation_can_be_sent():
    rounds = connected(creation=(1 << 32) - 1)
    begin(rounds)
    batch = next(rounds.batches())
    assert decode(encode(batch)) == batch


def test_a_minority_is_not_asked_and_the_round_ends_in_time():
    rounds = connected(reachable=(1,))
    round = begin(rounds, Promise(ANN, 2, NO_VERSION))
    assert sent(rounds) == {}
    for now, result in (0.0, None), (TIMEOUT - 1, None), (TIMEOUT, "no_quorum"):
        rounds.tick(now, ())
        assert round.result == result


def test_one_refusal_ends_a_take_but_not_a_write():
    rounds = connected()
    both = begin(rounds, Promise(ANN, 2, NO_VERSION)), begin(rounds)
    sent(rounds)
    for round in both:
        reply(rounds, round.number, 1, answer=REFUSED)
        reply(rounds, round.number, 2, 3)
    assert [round.result for round in both] == ["refused", "granted"]


def test_only_a_replica_that_has_failed_is_asked_again():
    rounds = connected()
    round = begin(rounds)
    sent(rounds)
    reply(rounds, round.number, 1)
    reply(rounds, round.number, 2, answer=failed("its disk is full"))
    rounds.tick(0.0, ())
    assert sent(rounds) == {2: [round.number]}


def test_a_slow_replica_misses_writes_instead_of_queueing_them():
    rounds, slow = connected(), []
    for _ in range(20):
        round = begin(rounds, size=WINDOW // 4)
        slow += sent(rounds).get(3, [])
        reply(rounds, round.number, 1, 2)
        assert round.result == "granted"
    assert len(slow) == 4 and not rounds
    assert [rounds.tick(0.0, ()), rounds.tick(0.5, ())] == [[], [3]]
    reply(rounds, slow[0], 3)
    assert sent(rounds) == {}
    round = begin(rounds)
    assert sent(rounds)[3] == [round.number]


def test_a_write_that_waits_for_the_window_is_sent_when_there_is_room():
    rounds = connected()
    *first, last = [begin(rounds, size=WINDOW // 4).number for _ in range(5)]
    assert sent(rounds)[2] == first
    reply(rounds, first[0], 2)
    assert sent(rounds) == {2: [last]}
