"""The receiving side of publish/subscribe: takes each chunk of a publisher once and in order. See ``send_window.py``.

A subscription counts for the messages that are published after it. So the times of a publisher are translated to our
clock. Nodes of one host share a clock. Otherwise a frame can't have arrived before it was sent, and that gives the
latest time at which each message can have been published. A subscriber therefore never misses a later message. It may
get one that is earlier by the time that a frame takes.

A frame is *outdated* if its publisher didn't know all our topics. It may then lack messages of a new topic between its
chunks. So only chunks from before the publisher's knowledge are taken, and the others must come again.
"""

from __future__ import annotations

from collections import OrderedDict
from math import inf
from typing import Final

from msgspec import Struct

from barrel_p2p.membership.lease_table import MAX_NODES
from barrel_p2p.pubsub.chunks import last_time_of
from barrel_p2p.pubsub.messages import Ack, Chunk, Frame, Incarnation
from barrel_p2p.support.bounded import put_newest
from barrel_p2p.support.machine import TableMachine

MAX_PUBLISHERS: Final = 2 * MAX_NODES  # then the one that was silent longest is forgotten
STEP_S: Final = 0.001  # of the clock of uvloop
SAME_EPOCH_MS: Final = 2  # an epoch is the difference of two clocks with such steps
DRIFT: Final = 0.001  # of two clocks: NTP corrects each by up to 500 ppm
MAX_DELAY_S: Final = 3600.0  # A longer measured delay is a clock error.
MEASURE_S: Final = 10.0  # for which the fastest frame sets the offset of a clock


class Arrived(Struct, frozen=True):
    """A frame that is for this node. ``needed`` is as in ``Interests``, and ``epoch_ms`` is ours."""

    frame: Frame
    needed: int
    epoch_ms: int


class Deliver(Struct, frozen=True):
    """Each message was published no later than its time plus ``offset``, by our clock."""

    publisher: Incarnation
    chunk: Chunk
    offset: float


class Answer(Struct, frozen=True):
    """``outdated``: the publisher has this old version of our interest, and needs the present one first."""

    ack: Ack
    outdated: int | None


class _Publisher(Struct):
    cursor: int = 0
    offset: float = inf
    measured_at: float = -inf
    epochs_ms: int = 0  # the difference of the two epochs at that time. It changes if a host has slept


class Inbox(TableMachine[Arrived, Deliver | Answer]):
    def __init__(self) -> None:
        super().__init__()
        # An entry stays until ``MAX_PUBLISHERS`` others have followed.
        self._publishers: OrderedDict[Incarnation, _Publisher] = OrderedDict()

    def _on_arrived(self, event: Arrived) -> None:
        frame, to = event.frame, event.frame.to[0]
        publisher = self._publishers.get(frame.publisher) or _Publisher()
        put_newest(self._publishers, frame.publisher, publisher, MAX_PUBLISHERS)
        offset = self._offset(publisher, frame, event.epoch_ms)
        outdated = to.version < event.needed
        again = publisher.cursor < to.after
        for chunk in () if again else frame.chunks:
            if chunk.first < publisher.cursor:
                continue
            if outdated and last_time_of(chunk) + offset >= to.taken_at:
                again = True
                break
            publisher.cursor = chunk.end
            self._out.append(Deliver(frame.publisher, chunk, offset))
        ack = Ack(frame.publisher, to.incarnation, to.round, publisher.cursor, again)
        self._out.append(Answer(ack, to.version if outdated and again else None))

    def _offset(self, publisher: _Publisher, frame: Frame, epoch_ms: int) -> float:
        measured, epochs_ms = self._now - frame.sent_at, epoch_ms - frame.epoch_ms
        if abs(epochs_ms) <= SAME_EPOCH_MS and -STEP_S <= measured < MAX_DELAY_S:
            return _rounding_error(frame.sent_at)
        age = self._now - publisher.measured_at
        best = publisher.offset + age * DRIFT
        if measured <= best or age > MEASURE_S or abs(epochs_ms - publisher.epochs_ms) > 2 * SAME_EPOCH_MS:
            publisher.offset, publisher.measured_at, publisher.epochs_ms = measured, self._now, epochs_ms
            best = measured
        return best + 2 * STEP_S


def _rounding_error(sent_at: float) -> float:
    """How much later the true time may be. A whole number of steps comes from a clock that rounds down."""
    steps = sent_at / STEP_S
    is_rounded = abs(steps - round(steps)) < 0.001
    return 0.99 * STEP_S if is_rounded else 0.0
