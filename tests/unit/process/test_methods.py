"""``@method`` on the caller's node and on another one: calls, refusals, concurrent calls and streams."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pytest

from barrel_p2p import (
    Atom,
    CallError,
    CallTimeout,
    GenServer,
    NoProc,
    Refused,
    Stop,
    call,
    exit,
    method,
    processes,
    receive,
    self_pid,
    send,
    spawn,
    stop,
)
from barrel_p2p.process.current import current_process
from barrel_p2p.servers import method_calls
from barrel_p2p.servers.streamed import WINDOW
from harness.process import placements
from harness.process.placements import Place
from harness.waiting import until

if TYPE_CHECKING:
    from decimal import Decimal

place, placement = placements.place, placements.placement


@dataclass
class Order:
    item: str


def error_of(description: tuple[str, str]) -> Exception:
    """Most exceptions can't be sent, so a request describes the one to raise."""
    name, text = description
    return Stop(reply=text) if name == "Stop" else {"Refused": Refused, "ValueError": ValueError}[name](text)


class Counter(GenServer):
    async def init(self) -> None:
        self.count = 0  # the name of a method, too

    @method
    async def add(self, amount: int, times: int = 1, *, note: str | None = None) -> int:
        self.count += amount * times
        return self.count

    @method
    async def count(self) -> int:
        return self.count

    @method
    async def echo(self, text: str = "", ratio: float = 0.0, order: Order = None, price: Decimal = 0) -> Any:
        return text, ratio, order, price

    @method
    async def fail(self, error: Any) -> None:
        raise error_of(error)

    async def reset(self) -> None:
        self.count = 0


async def test_a_method_call_is_an_ordinary_call(place: Place) -> None:
    pid = await place.start(Counter, name="counter")
    assert await Counter.at(pid).add(2) == 2
    assert await Counter.at(place.address("counter")).add(times=3, amount=1, note="thrice") == 5
    assert await call(pid, (Atom("add"), 1)) == 6
    assert await call(pid, Atom("count")) == await call(pid, ("count",)) == await Counter.at(pid).count() == 6


async def test_the_requests_of_a_handle(place: Place) -> None:
    class Mirror(GenServer):
        async def handle_call(self, request: Any, from_: Any) -> Any:
            return request

    counter = Counter.at(await place.start(Mirror))
    assert type(await counter.count()) is Atom
    assert await counter.add(1) == await counter.add(amount=1) == (Atom("add"), 1)
    assert await counter.add(1, note="a") == ("$keywords", ("add", 1), {"note": "a"})
    with pytest.raises(CallError, match="check that its class has this method"):
        await anext(Agent.at(await place.start(Mirror)).tokens(1))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("request_", "text"),
    [
        *[(name, f"no @method '{name}'") for name in ("reset", "init", "terminate", "save", "__init__", "_loop")],
        *[(junk, "no @method") for junk in ((), [], None, ([], 1), ("$stream", 1, 2), ("$keywords", "count", {1: 2}))],
        ("add", "missing a required argument: 'amount'"),
        (("add", 1, 2, 3), "too many positional"),
        (("add", "1"), "Counter.add: amount must be int, not str"),
        (("add", None), "amount must be int, not None"),
        (("$keywords", ("add", 1), {"note": 5}), "note must be str | None"),
        (("$keywords", ("add", 1), {"self": 5}), "multiple values"),
        (("echo", b"\xff"), "text must be str"),
        (("echo", "", 1, {"item": 5}), "order must be Order"),
    ],
)
async def test_a_wrong_request_is_refused_and_the_server_lives_on(place: Place, request_: Any, text: str) -> None:
    pid = await place.start(Counter)
    await Counter.at(pid).add(1)
    for _ in range(2):
        with pytest.raises(Refused) as refusal:
            await call(pid, request_)
        assert text in str(refusal.value)
    assert await Counter.at(pid).count() == 1


async def test_arguments_that_pass(place: Place) -> None:
    counter = Counter.at(await place.start(Counter))
    for _ in range(2):
        assert await counter.echo("é".encode(), 1, None, "unchecked") == ("é", 1, None, "unchecked")
        assert await counter.echo(order=Order("tea")) == await counter.echo(order={"item": "tea"})
        assert await counter.echo(order=Order("tea")) == ("", 0.0, Order("tea"), 0)


async def test_a_handle_has_only_the_marked_methods(place: Place) -> None:
    counter = Counter.at(await place.start(Counter))
    with pytest.raises(AttributeError, match=r"no @method 'reset'.*add, count, echo, fail"):
        counter.reset()
    with pytest.raises(Refused, match="unexpected keyword"):
        await counter.add(1, twice=True)


async def test_exceptions_mean_what_they_mean_in_handle_call(place: Place) -> None:
    counter = Counter.at(await place.start(Counter))
    with pytest.raises(Refused, match="not today"):
        await counter.fail(("Refused", "not today"))
    with pytest.raises(CallError, match="ValueError"):
        await counter.fail(("ValueError", ""))
    with pytest.raises(NoProc):
        await counter.count()


async def test_inheritance_decorators_and_a_handle_call_beside_methods(place: Place) -> None:
    def doubled(function: Any) -> Any:
        @functools.wraps(function)
        async def wrapper(*args: Any) -> Any:
            return 2 * await function(*args)

        return wrapper

    class Child(Counter):
        async def fail(self, error: Any) -> None: ...

        @doubled
        @method
        async def twice(self, n: int) -> int:
            return n

        async def handle_call(self, request: Any, from_: Any) -> Any:
            return "other", request

    pid = await place.start(Child)
    assert (await Child.at(pid).add(1), await Child.at(pid).twice(2)) == (1, 4)
    assert await call(pid, ("fail", 1)) == ("other", ("fail", 1))


async def test_a_server_may_use_the_new_names_for_itself(place: Place) -> None:
    class Old(GenServer):
        kind, ref = "old", None

        def at(self, index: int) -> Any:
            return (self.kind, self.ref, self.key, self.node, self.methods)[index]

        async def init(self) -> None:
            self.key, self.node, self.methods = 1, 2, 3

        async def handle_call(self, request: Any, from_: Any) -> Any:
            return self.at(request)

    pid = await place.start(Old)
    assert [await call(pid, index) for index in range(5)] == ["old", None, 1, 2, 3]


def test_only_public_async_functions_can_be_marked() -> None:
    async def _private(self: Any) -> None: ...

    for wrong in (lambda self: None, _private, True, staticmethod(_private)):
        with pytest.raises(TypeError, match="@method"):
            method(wrong)


# --- concurrent calls and streams -------------------------------------------------------------------------------------


class Agent(GenServer):
    async def init(self, notes: list[Any] | None = None) -> None:
        self.notes = [] if notes is None else notes
        self.go = asyncio.Event()
        self.made = 0

    @method(concurrent=True)
    async def think(self, outcome: Any = "thought") -> Any:
        self.task = asyncio.current_task()
        self.notes.append("thinks")
        try:
            await self.go.wait()
        finally:
            self.notes.append("ends")
        if isinstance(outcome, tuple):
            raise error_of(outcome)
        return outcome

    @method(concurrent=True)
    async def tokens(self, count: int, then: Any = None) -> AsyncIterator[int]:
        self.task = asyncio.current_task()
        try:
            for self.made in range(1, count + 1):
                yield self.made
            if then == "wait":
                await self.go.wait()
            elif then is not None:
                raise error_of(then)
        finally:
            self.notes.append("closed")

    @method
    async def alone(self, then: Any = None) -> AsyncIterator[int]:
        yield 1
        if then is not None:
            raise error_of(then)
        await self.go.wait()

    @method
    async def status(self) -> Any:
        return self.made, list(self.notes)

    @method
    async def finish(self) -> None:
        self.go.set()
        for _ in range(10):
            await asyncio.sleep(0)

    @method
    async def cancel(self) -> None:
        self.task.cancel()

    async def terminate(self, reason: Any) -> None:
        self.notes.append("terminate")


async def thinking(agent: Agent, outcome: Any = "thought") -> asyncio.Task[Any]:
    task = asyncio.create_task(agent.think(outcome))
    _, notes = await asyncio.create_task(agent.status())
    assert notes[-1] == "thinks", "calls begin in their order"
    return task


async def test_other_calls_get_through_while_a_concurrent_one_waits(place: Place) -> None:
    agent = Agent.at(await place.start(Agent))
    first, second, third = [await thinking(agent, outcome) for outcome in ("one", ("Refused", "no"), "three")]
    await agent.cancel()
    with pytest.raises(Refused) as refusal:
        await third
    assert refusal.value.reason == "cancelled"
    await agent.finish()
    assert await first == "one"
    with pytest.raises(Refused, match="no"):
        await second


async def test_a_crash_in_a_concurrent_call_ends_the_server_before_its_next_message(place: Place, caplog: Any) -> None:
    notes: list[str] = []
    agent = Agent.at(await place.start(Agent, notes))
    crashing = await thinking(agent, ("ValueError", "bug"))
    outcomes = await asyncio.gather(agent.finish(), agent.status(), crashing, return_exceptions=True)
    assert [type(each) for each in outcomes] == [type(None), CallError, CallError]
    assert "bug" in str(outcomes[2]) and notes[-1] == "terminate"
    assert caplog.text.count("crashed in") == 1


async def test_a_concurrent_call_can_stop_the_server(place: Place) -> None:
    pid = await place.start(Agent)
    stopping = await thinking(Agent.at(pid), ("Stop", "bye"))
    await Agent.at(pid).finish()
    assert await stopping == "bye"
    await until(lambda: not place.is_alive(pid))


@pytest.mark.parametrize("how", ["stop", "kill"])
async def test_the_end_of_the_server_cancels_its_calls_and_their_callers_get_errors(place: Place, how: str) -> None:
    notes: list[str] = []
    pid = await place.start(Agent, notes)
    task, reading = await thinking(Agent.at(pid)), Agent.at(pid).tokens(2, "wait")
    assert await anext(reading) == 1
    await stop(pid) if how == "stop" else exit(pid, "kill")
    assert await anext(reading) == 2
    for waiting in (task, anext(reading)):
        with pytest.raises(CallError, match="ended before it answered"):
            await waiting
    await until(lambda: notes == ["thinks", "ends", "closed", "terminate"][: 4 if how == "stop" else 3])


async def test_a_timeout_does_not_cancel_a_concurrent_call_but_a_stream(place: Place) -> None:
    notes: list[str] = []
    pid = await place.start(Agent, notes)
    with pytest.raises(CallTimeout):
        await Agent.at(pid, timeout=0.01).think()
    reading = Agent.at(pid, timeout=0.2).tokens(0, "wait")
    with pytest.raises(CallTimeout, match="no item from"):
        await anext(reading)
    await until(lambda: notes == ["thinks", "closed"])


async def test_concurrent_calls_have_a_bound(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(method_calls, "MAX_RUNNING", 1)
    agent = Agent.at(await place.start(Agent))
    task = await thinking(agent)
    with pytest.raises(Refused, match="try again later"):
        await agent.think()
    await agent.finish()
    assert await task == await agent.think() == "thought"


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 1, WINDOW, 100])
async def test_a_stream_brings_all_items_and_leaves_nothing_behind(place: Place, count: int) -> None:
    pid = await place.start(Agent)
    before, runtime = processes(), current_process().runtime
    assert [token async for token in Agent.at(pid).tokens(count)] == list(range(1, count + 1))
    await until(lambda: processes() == before)
    assert not runtime.aliases and not place.runtime.aliases
    assert not place.runtime.find(pid).monitored_by and not current_process().monitored_by


async def test_a_slow_reader_slows_the_generator_and_leaving_the_loop_closes_it(place: Place) -> None:
    notes: list[str] = []
    agent = Agent.at(await place.start(Agent, notes))
    async for token in agent.tokens(1_000_000):
        made, _ = await agent.status()
        assert made <= token + WINDOW
        if token == 50:
            break
    await until(lambda: notes == ["closed"])


async def test_the_death_of_the_reader_cancels_a_stream_that_is_still_referred_to(place: Place) -> None:
    notes: list[str] = []
    reading = Agent.at(await place.start(Agent, notes)).tokens(1, "wait")

    async def read(parent: Any) -> None:
        send(parent, await anext(reading))

    spawn(read, self_pid())
    assert await receive() == 1
    await until(lambda: notes == ["closed"])
    with pytest.raises(CallError, match="reader's process or node ended"):
        await anext(reading)


@pytest.mark.slow
@pytest.mark.parametrize("concurrent", [True, False])
@pytest.mark.parametrize("error", [Refused, ValueError])
async def test_an_error_in_a_stream_comes_after_its_items(
    place: Place, error: type[Exception], concurrent: bool
) -> None:
    pid = await place.start(Agent)
    then = (error.__name__, "enough")
    reading = Agent.at(pid).tokens(1, then) if concurrent else Agent.at(pid).alone(then)
    assert await anext(reading) == 1
    with pytest.raises(CallError, match="enough"):
        await anext(reading)
    assert place.is_alive(pid) == (error is Refused)


async def test_the_server_can_cancel_a_stream(place: Place) -> None:
    agent = Agent.at(await place.start(Agent))
    with pytest.raises(Refused, match="cancelled"):
        async for _ in agent.tokens(1, "wait"):
            await agent.cancel()


async def test_other_calls_wait_for_a_stream_that_is_not_concurrent(place: Place) -> None:
    pid = await place.start(Agent)
    async with aclosing(Agent.at(pid).alone()) as reading:
        await anext(reading)
        with pytest.raises(CallTimeout):
            await Agent.at(pid, timeout=0.02).status()
    assert await Agent.at(pid).status() == (0, [])


async def test_streams_and_calls_are_not_mixed_up(place: Place) -> None:
    pid = await place.start(Agent)
    with pytest.raises(Refused, match="read it with `async for`"):
        await call(pid, ("tokens", 1))
    with pytest.raises(Refused, match="is no stream"):
        await call(pid, ("$stream", self_pid(), "status"))
    with pytest.raises(Refused, match="count must be int"):
        await anext(Agent.at(pid).tokens("many"))
    with pytest.raises(NoProc):
        await anext(Agent.at(place.address("nobody")).tokens(1))


async def test_streams_that_fill_a_bounded_mailbox_do_not_block_each_other(place: Place) -> None:
    class Narrow(GenServer):
        max_mailbox = 2

        @method
        async def numbers(self) -> AsyncIterator[int]:
            for number in range(3 * WINDOW):
                yield number

    async def count(narrow: Narrow) -> int:
        return len([number async for number in narrow.numbers()])

    narrow = Narrow.at(await place.start(Narrow))
    assert await asyncio.gather(*(count(narrow) for _ in range(6))) == [3 * WINDOW] * 6


async def test_a_generator_that_swallows_its_cancellation_hides_no_end(place: Place) -> None:
    notes: list[str] = []

    class Careless(GenServer):
        @method(concurrent=True)
        async def words(self, count: int) -> AsyncIterator[str]:
            try:
                for _ in range(count):
                    yield "word"
                    with suppress(asyncio.CancelledError):
                        await asyncio.Event().wait()
            finally:
                notes.append("closed")

    pid = await place.start(Careless)
    async for _ in Careless.at(pid).words(1000):
        break
    await until(lambda: notes == ["closed"])
    with pytest.raises(CallError, match="ended before it answered"):
        async for _ in Careless.at(pid).words(1):
            await stop(pid)
