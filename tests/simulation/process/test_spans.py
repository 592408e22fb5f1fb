"""Each call has a CLIENT span with the caller's outcome. Its SERVER span has an error only if the server has failed."""

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from barrel_p2p import Atom, BarrelError, Entity, GenServer, Refused, call, method, receive_response, send_request, via
from barrel_p2p.tracing import propagate
from harness.stories import story

trace = pytest.importorskip("opentelemetry.trace")
sdk = pytest.importorskip("opentelemetry.sdk.trace")

SHOPS = via("pool", "shops")


class Spans(sdk.SpanProcessor, list):
    def on_end(self, span):
        self.append(span)

    def of_kind(self, kind):
        return [span for span in self if span.kind.name == kind]


@pytest.fixture
def spans(monkeypatch):
    recorded = Spans()
    provider = sdk.TracerProvider()
    provider.add_span_processor(recorded)
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    return recorded


async def work(way):
    if way == "refuse":
        raise Refused("sold out")
    if way == "crash":
        raise KeyError("tea")
    await asyncio.sleep(1.5 if way == "slow" else 0.1)


class Shop(GenServer):
    @method
    async def buy(self, way):
        await work(way)

    @method(concurrent=True)
    async def items(self, way):
        yield 1
        yield await work(way)


class Cart(Shop, Entity):
    kind = "cart"

    @method(atomic=True)
    async def pay(self, way):
        await work(way)


async def serve(node):
    node.entities.register(Cart)
    node.export(work, module="app")
    await Shop.start(name=SHOPS)
    await Cart.ref(1, timeout=60).buy("return")


async def read(handle, way):
    async for _ in handle.items(way):
        if way == "break":
            break


@story
async def test_each_kind_of_call_has_the_outcomes_of_both_sides(world, spans):
    caller, host = await world.cluster(2, propagate)
    await host.run(serve, host.node)
    await asyncio.sleep(3)
    assert len(spans) == 2, "the library's own calls have none"
    shop = Shop.at(SHOPS, timeout=1)
    cart = Cart.ref(1, timeout=1)
    calls = [
        ("shops/buy", shop.buy),
        ("shops/items", partial(read, shop)),
        ("shops/handle_call", lambda way: call(SHOPS, (Atom("buy"), way), 1)),
        ("shops/handle_call", lambda way: receive_response(send_request(SHOPS, (Atom("buy"), way)), 1)),
        ("cart/buy", cart.buy),
        ("cart/pay", cart.pay),
        ("cart/items", partial(read, cart)),
        ("app/work", lambda way: caller.node.rpc(host.name, "app", "work", [way], 1)),
    ]
    for name, make_call in calls:
        errors = {
            "return": [None, None],
            "break": [None, None],
            "refuse": ["Refused", None],
            "slow": ["CallTimeout", None],
            "crash": ["RemoteError" if name == "app/work" else "CallError", "KeyError"],
        }
        for way, expected in errors.items():
            spans.clear()
            with suppress(BarrelError):
                await caller.run(make_call, way)
            await asyncio.sleep(1)
            (client,) = spans.of_kind("CLIENT")
            (server,) = spans.of_kind("SERVER")
            assert client.name == name and server.parent.span_id == client.context.span_id
            assert [span.attributes.get("error.type") for span in (client, server)] == expected, (name, way)
            assert client.status.is_ok == (expected[0] is None)
