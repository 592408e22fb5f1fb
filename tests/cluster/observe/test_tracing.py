"""Trace contexts between nodes: a handler sees the span of its caller. Nodes that don't trace notice nothing."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from typing import Any

import pytest

from barrel_p2p import Atom, GenServer, Node, RemoteError, call, cast, receive, self_pid, send, via
from barrel_p2p.distribution.control import Op, with_token, without_token
from barrel_p2p.distribution.remote.trace_token import MAX_HEADERS, TRACE, Propagation
from barrel_p2p.process import system
from barrel_p2p.process.call import GEN_CALL, GEN_CAST
from barrel_p2p.process.traced import Traced
from barrel_p2p.term.types import Pid
from barrel_p2p.tracing import propagate
from harness.cluster import Cluster

trace: Any = pytest.importorskip("opentelemetry.trace")
sdk: Any = pytest.importorskip("opentelemetry.sdk.trace")

TRACER = sdk.TracerProvider().get_tracer("test")


def here() -> int:
    """The id of the current trace. 0 if there is none."""
    return int(trace.get_current_span().get_span_context().trace_id)


class Shop(GenServer):
    async def init(self) -> None:
        self.told: list[tuple[Any, int]] = []

    async def handle_call(self, request: Any, from_: Any) -> Any:
        await asyncio.sleep(0)
        return here()

    async def handle_cast(self, request: Any) -> None:
        self.told.append((request, here()))

    async def handle_info(self, message: Any) -> None:
        self.told.append((message, here()))

    def get_state(self) -> Any:
        return self.told


async def pair(cluster: Cluster) -> tuple[Node, Node]:
    bob = await cluster.node("bob", admin_nodes=("alice@*",))
    await Shop.start(name="shop")
    bob.export(here, module="shop", name="here")
    alice = await cluster.node("alice")
    return alice, bob


@pytest.mark.usefixtures("carrier")
async def test_calls_casts_and_remote_calls_carry_the_span_of_who_asks(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    for node in (alice, bob):
        propagate(node)
    with TRACER.start_as_current_span("order"):
        mine = here()
        assert await call(("shop", bob.name), "even while there is no channel yet") == mine
        assert await alice.rpc(bob.name, "shop", "here") == mine
        cast(("shop", bob.name), "cast")
        send(("shop", bob.name), "message")
    assert mine != 0
    assert await call(("shop", bob.name), "outside") == 0, "the server has left the context"
    assert await alice.rpc(bob.name, "shop", "here") == 0
    assert await system.get_state(("shop", bob.name)) == [("cast", mine), ("message", 0)]
    propagate(alice, on=False)
    with TRACER.start_as_current_span("order"):
        assert await call(("shop", bob.name), "off") == 0


async def test_a_node_that_does_not_trace_takes_the_messages_as_ever(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    propagate(alice)
    with TRACER.start_as_current_span("order"):
        assert await call(("shop", bob.name), "hello") == 0
        assert await alice.rpc(bob.name, "shop", "here") == 0


async def test_system_messages_and_plain_processes_get_what_was_sent(cluster: Cluster) -> None:
    alice, bob = await pair(cluster)
    propagate(alice)
    propagate(bob)
    with TRACER.start_as_current_span("order"):
        await system.suspend(("shop", bob.name))
        await system.resume(("shop", bob.name))
        assert await system.get_state(("shop", bob.name)) == []
        cast(self_pid(), "to myself")
    assert await receive(timeout=5) == (GEN_CAST, "to myself")


async def test_a_propagator_that_raises_costs_the_trace_alone(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    propagators: Any = pytest.importorskip("opentelemetry.propagate")

    def bad(*_: Any, **__: Any) -> Any:
        raise RuntimeError("misconfigured")

    alice, bob = await pair(cluster)
    propagate(alice)
    propagate(bob)
    with TRACER.start_as_current_span("order"):
        monkeypatch.setattr(propagators, "extract", bad)
        assert await call(("shop", bob.name), "hello") == 0
        monkeypatch.setattr(propagators, "inject", bad)
        assert await call(("shop", bob.name), "hello") == 0


# --- tokens -----------------------------------------------------------------------------------------------------------

REQUEST = (GEN_CALL, ("from", "tag"), "request")


@pytest.fixture
def propagation() -> Iterator[Propagation]:
    made = Propagation()
    made.within = lambda headers: pytest.fail("nobody enters this context")
    yield made


@pytest.mark.parametrize(
    "token",
    [
        (1, 2, 3, Pid(Atom("erl@h"), 1, 0, 1), 0),  # one of Erlang's
        b"",
        (TRACE,),
        (TRACE, []),
        (TRACE, {"name": b"bytes"}),
        (TRACE, {"name": "x" * 10_000}),
        (TRACE, {str(i): "" for i in range(MAX_HEADERS + 1)}),
        (TRACE, {1: "number"}),
        (Atom("other"), {"traceparent": "00-1-1-00"}),
    ],
    ids=lambda token: repr(token)[:30],
)
def test_tokens_that_are_not_ours_are_skipped(propagation: Propagation, token: Any) -> None:
    assert propagation.incoming(token, REQUEST) is REQUEST
    with propagation.trace_in(token)():
        pass


@pytest.mark.parametrize("message", [(), "text", (1, 2), (Atom("other"), 1), [GEN_CALL]])
def test_only_calls_and_casts_are_wrapped(propagation: Propagation, message: Any) -> None:
    assert propagation.incoming((TRACE, {"a": "b"}), message) is message
    wrapped = propagation.incoming((TRACE, {"a": "b"}), REQUEST)
    assert type(wrapped) is Traced and wrapped == REQUEST and wrapped[2] == "request"


def test_a_token_can_be_taken_out_again() -> None:
    for op, rest in ((Op.SEND_SENDER, (1, 2)), (Op.REG_SEND, (1, 2, 3)), (Op.SPAWN_REQUEST, (1, 2, 3, 4, []))):
        control = (int(op), *rest)
        traced = with_token(control, "token")
        assert traced != control and traced[-1] == "token" and without_token(traced) == control
    link = (int(Op.LINK), 1, 2)
    assert with_token(link, "token") is link and without_token(link) is link


async def test_a_server_leaves_the_trace_of_the_request_that_started_it(cluster: Cluster) -> None:
    class Started(Shop):
        async def init(self) -> None:
            self.told = [("init", here())]

    await cluster.node("alice")
    with TRACER.start_as_current_span("order"):
        mine = here()
        server = await Started.start()
        assert here() == mine
    assert await call(server, "later") == 0
    assert await system.get_state(server) == [("init", mine)]


@pytest.mark.usefixtures("carrier")
async def test_a_remote_call_does_not_join_the_trace_that_opened_the_connection(cluster: Cluster) -> None:
    with TRACER.start_as_current_span("order"):
        alice, bob = await pair(cluster)
        await bob.connect(alice.name)
    assert await alice.rpc(bob.name, "shop", "here") == 0


async def test_servers_pools_and_functions_have_a_span_each(cluster, monkeypatch):
    spans = []
    clients = {}

    class Recorder(sdk.SpanProcessor):
        def on_end(self, span):
            if span.kind is trace.SpanKind.CLIENT:
                clients[span.context.span_id] = span.parent.span_id
            else:
                spans.append((span.name, span.parent.span_id, span.attributes.get("error.type")))

    provider = sdk.TracerProvider()
    provider.add_span_processor(Recorder())
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)
    alice, bob = await pair(cluster)
    instance = await Shop.start(name=via("pool", "shops"), node=bob)
    bob.export(divmod, module="shop")
    for node in alice, bob, bob:
        propagate(node)
    with TRACER.start_as_current_span("order") as order:
        await call(("shop", bob.name), "tea")
        await call(instance, "tea")
        with pytest.raises(RemoteError):
            await alice.rpc(bob.name, "shop", "divmod", [1, 0])
        propagate(bob, on=False)
        await call(instance, "tea")
    parent = order.get_span_context().span_id
    assert [(name, clients[client], error) for name, client, error in spans] == [
        ("Shop/handle_call", parent, None),
        ("shops/handle_call", parent, None),
        ("shop/divmod", parent, "ZeroDivisionError"),
    ]
