"""What the log handlers and the tracer of a program get from entities."""

import asyncio
import contextlib
import json
import logging

import pytest

from barrel_p2p import CallError, Entity, GenServer, call, cast, entity, method
from barrel_p2p.cli.logs import JsonFormatter
from barrel_p2p.testing import LocalCluster
from barrel_p2p.tracing import propagate
from harness.waiting import until

trace = pytest.importorskip("opentelemetry.trace")
sdk = pytest.importorskip("opentelemetry.sdk.trace")


class Relay(Entity):
    kind = "relay"
    told: asyncio.Queue

    async def init(self, key, state=None):
        pass

    @method
    async def pass_on(self, keys: list) -> None:
        await self.save("seen")
        if keys:
            await Relay.ref(keys[0], timeout=60).beside(keys[1:])

    @method(concurrent=True)
    async def beside(self, keys: list) -> None:
        await Relay.ref(keys[0], timeout=60).pass_on(keys[1:])

    @method
    async def fail(self) -> None:
        raise ValueError(f"no such key: {self.key}")

    async def handle_cast(self, request):
        Relay.told.put_nowait(trace.get_current_span().get_span_context().trace_id)


class Plain(GenServer):
    async def handle_call(self, request, from_):
        return trace.get_current_span().get_span_context().trace_id


class Spans(sdk.SpanProcessor, list):
    def on_end(self, span):
        self.append(span)


@pytest.mark.slow
async def test_one_request_through_seven_entities_on_three_nodes_is_one_trace(monkeypatch):
    provider, spans, Relay.told = sdk.TracerProvider(), Spans(), asyncio.Queue()
    provider.add_span_processor(spans)
    monkeypatch.setattr(trace, "get_tracer_provider", lambda: provider)  # The global one can be set only once.
    async with LocalCluster(3) as cluster:
        for node in cluster.nodes:
            propagate(node)
            node.entities.register(Relay)
        first = cluster.nodes[0]
        await until(lambda: len({first.entities.owner(Relay, key) for key in range(99)}) == 3)
        a, b, c = ([key for key in range(99) if first.entities.owner(Relay, key) == n.name] for n in cluster.nodes)
        keys = [a[0], a[1], b[0], b[1], c[0], c[1], a[2]]
        with provider.get_tracer("test").start_as_current_span("request") as request:
            await Relay.ref(keys[0], first, timeout=60).pass_on(keys[1:])
            calls = [span for span in reversed(spans) if span.name.startswith("relay/")]
            chain = [span for span in calls if span.kind is trace.SpanKind.SERVER]
            ours = request.get_span_context().trace_id
            for key in (a[0], a[3], b[0], b[3]):  # Some of these run, and some must start first.
                cast(entity("relay", key), "hello", node=first)
                assert await Relay.told.get() == ours
            assert await call(await Plain.start(node=first), "where", 60, node=first) == ours
            with contextlib.suppress(CallError):
                await Relay.ref(a[0], first, timeout=60).fail()
    assert {span.context.trace_id for span in spans} == {ours}
    assert [span.attributes["barrel_p2p.entity.key"] for span in chain] == list(map(str, keys))
    assert [span.attributes["rpc.method"] for span in chain] == [*["relay/pass_on", "relay/beside"] * 3, chain[0].name]
    assert [span.parent.span_id for span in calls] == [span.context.span_id for span in [request, *calls[:-1]]]
    saves = [span.parent.span_id for span in spans if span.name == "save relay"]
    assert saves == [span.context.span_id for span in chain[::2]]
    failed, caller = [span for span in spans if not span.status.is_ok]
    assert (caller.name, caller.attributes["error.type"]) == ("relay/fail", "CallError")
    assert (failed.name, failed.attributes["error.type"]) == ("relay/fail", "ValueError")


async def test_a_line_has_fields_and_a_key_cannot_forge_another(cluster, caplog):
    node = await cluster.node("alice")
    node.entities.register(Relay)
    with pytest.raises(CallError):
        await Relay.ref("ann\nERROR forged", timeout=60).fail()
    (record,) = [record for record in caplog.records if record.levelno == logging.ERROR]
    entry = json.loads(JsonFormatter().format(record))
    assert (entry["kind"], entry["key"], entry["method"]) == ("relay", "ann\\nERROR forged", "fail")
    text = logging.Formatter().format(record)
    assert "Traceback" in text
    assert "\nERROR" not in text
