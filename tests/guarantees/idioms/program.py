"""A program whose code ends in any way that it is told to, and notes what it has seen."""

import asyncio
import sys
import weakref
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import NamedTuple

from barrel_p2p import BarrelError, Entity, GenServer, Refused, Stop, batched, method, offload, sendable

SECRET = "open-sesame"
CLEANUP_S = 0.3  # longer than the stop of a node that waits for nothing

request = ContextVar("request", default=None)


@sendable("idioms.Order")
@dataclass(frozen=True)
class Order:
    way: str
    password: str = SECRET


class Line(NamedTuple):
    level: int
    text: str
    request: str | None


@dataclass
class Run:
    """What has happened when the code has ended in one way."""

    way: str
    request: str | None = None  # the variable, as the code has found it
    objects: list = field(default_factory=list)  # weak references to an argument and to a local variable
    log: list = field(default_factory=list)
    error: str = ""  # that of the caller
    last_words: str | None = None  # the log when SystemExit left the event loop
    is_freed: bool = False
    is_clean: bool = False
    caller_left: asyncio.Event = field(default_factory=asyncio.Event)

    def lines(self, level=0):
        return [line for line in self.log if line.level >= level]


#: The last one is under way.
runs = []


def begins(order, local):
    """Note the first attempt. Retries and repetitions do nothing."""
    run = runs[-1]
    if order.way != run.way or run.objects:
        return False
    run.objects = [weakref.ref(order), weakref.ref(local)]
    run.request = request.get()
    request.set(order.way)
    return True


def user_code_at_once(order):
    match order.way:
        case "refuse":
            raise Refused("sold out")
        case "crash":
            raise OSError("the database is down")
        case "exit":
            sys.exit(3)


async def user_code(order):
    local = set()
    if not begins(order, local):
        return
    await asyncio.sleep(0)
    user_code_at_once(order)
    match order.way:
        case "group":
            async with asyncio.TaskGroup():
                raise Refused("sold out")
        case "slow":
            await runs[-1].caller_left.wait()
        case "hang":
            await hang(catches=())
        case "catch":
            await hang(catches=asyncio.CancelledError)


async def hang(catches):
    try:
        with suppress(catches):
            await asyncio.Event().wait()
    finally:
        await asyncio.sleep(CLEANUP_S)
        runs[-1].is_clean = True


def validator(order):
    if begins(order, set()):
        user_code_at_once(order)
    return True


async def offloading(order):
    if begins(order, set()):
        with suppress(BarrelError, OSError):
            await offload(user_code_at_once, order)


@contextmanager
def own_request(call):
    token = request.set(None)
    try:
        yield
    finally:
        request.reset(token)


async def upload(stream):
    way = await stream.read()
    await user_code(Order(way.decode()))


class Server(GenServer):
    async def handle_call(self, message, from_=None):
        await user_code(message[1])

    handle_cast = handle_info = handle_call

    @method
    async def plain(self, order):
        await user_code(order)

    @method(concurrent=True)
    async def concurrent(self, order):
        await user_code(order)

    @method(max_concurrency=2)
    async def limited(self, order):
        await user_code(order)

    @method(cancellable=True)
    async def cancellable(self, order):
        await user_code(order)

    @method(concurrent=True)
    async def streamed(self, order):
        yield await user_code(order)

    @method(max_concurrency=2, idempotent=True)
    async def idempotent(self, order):
        await user_code(order)


class Batcher(GenServer):
    @method(max_concurrency=4, cancellable=True)
    async def take(self, order):
        await self._take(order)

    @batched(2)
    async def _take(self, orders):
        return [await user_code(order) for order in orders]


class Shop(Server, Entity):
    kind = "shop"

    @method(atomic=True)
    async def atomic(self, order):
        await user_code(order)

    @method
    async def remind(self, order):
        await self.remind_after("order", 0, payload=order)

    async def handle_reminder(self, name, order):
        await user_code(order)


class Life(GenServer):
    """Runs the code in the callback that its key names."""

    async def init(self, key):
        self.callback, self.way = key
        await self.run_in("init")
        yield
        await self.run_in("after yield")

    async def handoff(self):
        await self.run_in("handoff")

    async def terminate(self, reason):
        await self.run_in("terminate")

    async def run_in(self, callback):
        if callback == self.callback:
            await user_code(Order(self.way))

    @method
    async def end(self):
        if self.callback != "handoff":  # That runs when the entity is idle.
            return Stop(reply=None)


class Visit(Life, Entity):
    kind = "visit"
