"""When the loop is kept from sleeping."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import cast

import pytest

from barrel_p2p.net import busy_wait
from barrel_p2p.net.busy_wait import MOST_REST, BusyWait, Patience

TURN = 2e-6  # seconds of one turn of the loop that finds nothing
CREDIT = 50e-6
SLEEP = CREDIT / 2


class Peer:
    """Sends messages to a loop whose clock the test moves."""

    def __init__(self) -> None:
        self.now = 100.0
        self.looked = 0.0  # seconds
        self.patience = Patience(CREDIT)

    def answer_after(self, seconds: float) -> None:
        """Send messages, ``seconds`` after the loop has handled the ones before."""
        answer = self.now + seconds
        while self.patience.waits and self.now < answer:
            self.patience.nothing_came(self.now)
            self.now += TURN
            self.looked += TURN
        self.now = max(self.now, answer)
        self.patience.messages_came(self.now)
        self.now += 30e-6  # the loop handles them


@pytest.fixture
def peer() -> Peer:
    return Peer()


def test_the_loop_looks_until_its_credit_is_used_up(peer: Peer) -> None:
    peer.answer_after(1.0)
    assert peer.patience.waits
    peer.answer_after(1.0)
    assert not peer.patience.waits
    assert CREDIT <= peer.looked <= CREDIT + 3 * TURN


def test_it_never_sleeps_while_answers_come_faster_than_a_sleep_would_cost(peer: Peer) -> None:
    for _ in range(1000):
        peer.answer_after(SLEEP * 0.8)
        assert peer.patience.waits


def test_a_larger_credit_keeps_the_loop_awake_for_slower_answers(peer: Peer) -> None:
    peer.patience = Patience(10 * CREDIT)
    for _ in range(100):
        peer.answer_after(2 * CREDIT)
        assert peer.patience.waits


def test_a_pause_after_many_quick_answers_costs_no_rest(peer: Peer) -> None:
    for _ in range(100):
        peer.answer_after(SLEEP / 2)
    peer.answer_after(1.0)  # the wait ends, and the late answer begins another one
    assert peer.patience.waits


@pytest.mark.parametrize("seconds", [SLEEP * 1.6, CREDIT * 2, 1.0], ids=["slow", "too slow", "rare"])
def test_slow_answers_cost_next_to_nothing(peer: Peer, seconds: float) -> None:
    arrivals = 20 * MOST_REST
    for _ in range(arrivals):
        peer.answer_after(seconds)
    assert peer.looked / arrivals < SLEEP / 20


def test_an_answer_that_took_long_counts_as_slow_even_if_the_loop_did_not_look_meanwhile(peer: Peer) -> None:
    """On a busy core, the kernel interrupts the loop in its first look, and the peer answers then."""
    patience = peer.patience
    patience.messages_came(0.0)
    patience.nothing_came(0.0)
    patience.messages_came(2 * CREDIT + SLEEP)
    assert not patience.waits and patience.rest == 1


def test_quick_answers_are_found_again_after_slow_ones(peer: Peer) -> None:
    for _ in range(20 * MOST_REST):
        peer.answer_after(1.0)
    for _ in range(2 * MOST_REST):
        peer.answer_after(SLEEP / 2)
    assert peer.patience.waits


# --- the loop ---------------------------------------------------------------------------------------------------------


class Turns:
    """As much of an event loop as a wait needs. It would sleep when nothing is scheduled."""

    def __init__(self) -> None:
        self.ready: list[asyncio.Handle] = []

    def call_soon(self, callback: Callable[[], None]) -> asyncio.Handle:
        self.ready.append(asyncio.Handle(callback, (), cast(asyncio.AbstractEventLoop, self)))
        return self.ready[-1]

    def get_debug(self) -> bool:
        return False

    def turn(self) -> None:
        ready, self.ready = self.ready, []
        for handle in ready:
            if not handle.cancelled():
                handle._run()


def busy_wait_of(loop: Turns, microseconds: int = 50) -> BusyWait:
    return BusyWait(cast(asyncio.AbstractEventLoop, loop), microseconds)


def test_the_loop_turns_until_the_wait_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(busy_wait, "_cores", lambda: 2)
    loop = Turns()
    wait = busy_wait_of(loop)
    wait.messages_came()
    wait.messages_came()
    turns = 0
    while loop.ready:
        loop.turn()
        turns += 1
        assert len(loop.ready) <= 1, "a second batch must not start a second wait"
    assert turns > 1


@pytest.mark.parametrize(("cores", "microseconds"), [(1, 50), (2, 0)])
def test_on_one_core_or_when_it_is_switched_off_the_loop_sleeps_at_once(
    monkeypatch: pytest.MonkeyPatch, cores: int, microseconds: int
) -> None:
    monkeypatch.setattr(busy_wait, "_cores", lambda: cores)
    loop = Turns()
    busy_wait_of(loop, microseconds).messages_came()
    assert not loop.ready
