"""``Refused``: the caller gets the exception, and the server continues. Any other exception is a crash."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from barrel_p2p import (
    NOREPLY,
    Atom,
    CallError,
    ChildSpec,
    GenServer,
    Refused,
    StartError,
    Supervisor,
    call,
    cast,
    monitor,
    multi_call,
    receive,
    self_pid,
    send_request,
    spawn,
    whereis,
)
from harness.logs import apart_from_pauses


class Stock(GenServer):
    async def init(self, left: int = 10) -> None:
        if left < 0:
            raise Refused("less than nothing")
        self.left = left

    async def handle_call(self, wanted: Any, from_: Any) -> Any:
        match wanted:
            case int() if wanted > self.left:
                raise Refused(f"only {self.left} left")
            case int():
                self.left -= wanted
                return self.left
            case "later":
                self.reply(from_, Refused((Atom("closed"), 18)))
                return NOREPLY
            case ("ask", other, request):
                return await call(other, request)
        raise ValueError(wanted)

    async def handle_cast(self, wanted: int) -> None:
        if wanted > self.left:
            raise Refused(f"only {self.left} left")
        self.left -= wanted


async def test_a_supervised_server_survives_any_number_of_refusals(as_process: None) -> None:
    await Supervisor.start_link([ChildSpec("stock", Stock, name="stock")])
    stock = whereis("stock")
    for _ in range(20):
        with pytest.raises(Refused, match=r"^only 10 left$") as refusal:
            await call("stock", 11)
        assert refusal.value.reason == "only 10 left"
    assert await call("stock", 3) == 7 and whereis("stock") == stock


async def test_each_way_to_ask_hears_of_a_refusal(as_process: None) -> None:
    stock = await Stock.start(name="stock")
    with pytest.raises(Refused) as refusal:
        await call(stock, "later")
    assert refusal.value.reason == ("closed", 18) and "closed" in str(refusal.value)
    request = send_request(stock, 11)
    for _ in range(2):
        with pytest.raises(Refused, match="only 10 left"):
            await request
    replies, bad_nodes = await multi_call([self_pid().node], "stock", 11)
    assert bad_nodes == [] and str(replies[0][1]) == "only 10 left" and isinstance(replies[0][1], Refused)
    front = await Stock.start()
    with pytest.raises(Refused, match="only 10 left"):
        await call(front, ("ask", stock, 11))
    assert await call(front, ("ask", stock, 1)) == 9, "the server in between continues as well"
    assert await call(stock, 0) == 9


async def test_a_refused_cast_is_logged(as_process: None, caplog: pytest.LogCaptureFixture) -> None:
    stock = await Stock.start()
    cast(stock, 11)
    cast(stock, 4)
    assert await call(stock, 0) == 6
    (line,) = [record for record in apart_from_pauses(caplog) if record.levelno >= logging.WARNING]
    assert line.levelno == logging.WARNING and "handle_cast(<int>): only 10 left" in line.getMessage()


async def test_elsewhere_a_refusal_is_an_exception_like_any_other(as_process: None) -> None:
    async def buyer(stock: Any) -> None:
        await call(stock, 11)

    with pytest.raises(StartError, match="less than nothing") as failed:
        await Stock.start(-1)
    assert isinstance(failed.value.__cause__, Refused)
    stock = await Stock.start()
    reference = monitor(spawn(buyer, stock))
    down = await receive()
    assert down[1] == reference and down[4][0] == "only 10 left" and down[4][1][:2] == ("gen_server", "call")
    with pytest.raises(CallError) as crash:
        await call(stock, "nonsense")
    assert not isinstance(crash.value, Refused) and whereis("stock") is None
