"""A node that is too busy to read its answers in time bounds its questions."""

from barrel_p2p.entities.keys import Key
from barrel_p2p.entities.routing.routes import MIN_WINDOW, Dropped, Routes, Told, Wanted
from barrel_p2p.entities.wire import FOUND
from barrel_p2p.term.types import Atom, Pid

HOST = Atom("host@sim")


def test_the_bound_lasts_while_late_answers_come_for_callers_that_have_left():
    routes = Routes(Atom("web@sim"), lambda *_: HOST)

    def answer(number, now, lag):
        routes.handle(Told(HOST, "cart", (FOUND, Key(number), Pid(HOST, number, 0, 1)), lag), now=now)

    for number in range(100 + MIN_WINDOW):
        routes.handle(Wanted("cart", Key(number), number, 5.0), now=0.0)
    answer(0, now=1.0, lag=1.0)
    for number in range(1, 100):
        routes.handle(Dropped("cart", Key(number), number), now=1.0)
    for second in range(2, 10):
        answer(second, now=second, lag=second)
        assert routes.refuses("cart", Key("new"), 5.0, second)
    for second in range(10, 13):
        answer(second, now=second, lag=0.0)
    assert not routes.refuses("cart", Key("new"), 5.0, 13.0)
