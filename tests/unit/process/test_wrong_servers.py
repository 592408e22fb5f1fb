"""Faulty servers and supervisors: the error names the class and what is missing."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from barrel_p2p import CallError, ChildSpec, GenServer, StartError, Stop, Supervisor, call, cast, monitor, receive
from harness.logs import apart_from_pauses
from harness.process.processes import process_block


class PlainInit(GenServer):
    def init(self) -> None:  # type: ignore[override]
        self.n = 0


class PlainCall(GenServer):
    def handle_call(self, request: Any, from_: Any) -> Any:
        return request


class Passes(GenServer):
    """A plain function may return an awaitable."""

    def handle_call(self, request: Any, from_: Any) -> Any:
        return self.answer(request)

    async def answer(self, request: Any) -> Any:
        return request


class Quits(GenServer):
    async def handle_call(self, request: Any, from_: Any) -> Any:
        return Stop(request, reply=None)

    async def handle_cast(self, request: Any) -> Any:
        return Stop(request)


class Shop(Supervisor):
    async def init(self, children: Any) -> Any:
        return children


class PlainShop(Supervisor):
    def init(self) -> Any:
        return []


class Till(GenServer):
    async def init(self) -> None:
        raise ValueError("no change")


@pytest.mark.parametrize(("base", "advice"), [(GenServer, "must yield nothing"), (Supervisor, "can't yield")])
async def test_a_wrong_yield_in_init(as_process, base, advice):
    class Yielding(base):
        async def init(self):
            yield self

    with pytest.raises(StartError, match=advice):
        await Yielding.start_link()


async def test_an_init_that_is_no_async_def(as_process: None) -> None:
    with pytest.raises(StartError, match=r"TypeError\('PlainInit.init must be an async def'\)"):
        await PlainInit.start()
    with pytest.raises(StartError, match=r"TypeError\('PlainShop.init must be an async def'\)"):
        await PlainShop.start_link()


async def test_a_callback_that_is_no_async_def(caplog: pytest.LogCaptureFixture) -> None:
    async with process_block():
        with pytest.raises(CallError) as caught:
            await call(await PlainCall.start(), "hello")
        assert caught.value.reason[0][1:] == ("TypeError", "PlainCall.handle_call must be an async def")
        assert await call(await Passes.start(), "hello") == "hello"

    assert "PlainCall.handle_call must be an async def" in caplog.text


@pytest.mark.parametrize("children", [None, 5, [Till], [("till", Till)]])
async def test_children_that_are_no_list_of_specifications(as_process: None, children: Any) -> None:
    with pytest.raises(StartError, match="Shop needs a list of ChildSpec, not"):
        await Shop.start_link(children)
    with pytest.raises(StartError, match="Supervisor needs a list of ChildSpec, not"):
        await Supervisor.start_link(children)


async def test_a_supervisor_says_which_child_did_not_start_and_why(as_process: None) -> None:
    with pytest.raises(StartError, match=r"Shop did not start: .*Till did not start: ValueError\('no change'\)"):
        await Shop.start_link([ChildSpec("till", Till)])


async def test_named_arguments_go_to_the_init_of_a_supervisor(as_process: None) -> None:
    await Shop.start_link(children=[])
    with pytest.raises(StartError, match="unexpected keyword argument 'stratgy'"):
        await Supervisor.start_link([], stratgy="one_for_all")


async def test_a_stop_with_a_fault_for_reason_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.ERROR, "barrel_p2p.process"):
        async with process_block():
            for reason in ("normal", "shutdown", "out of stock"):
                pid = await Quits.start()
                ref = monitor(pid)
                cast(pid, reason)
                assert (await receive(timeout=5))[1] == ref
            await call(await Quits.start(), "no till")
    texts = [record.getMessage() for record in apart_from_pauses(caplog)]
    assert len(texts) == 2 and all("Quits" in text for text in texts)
    assert "stops in handle_cast('out of stock'): out of stock" in texts[0]
    assert "stops in handle_call('no till')" in texts[1]
