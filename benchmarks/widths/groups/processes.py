"""Processes, servers and calls."""

from __future__ import annotations

import asyncio
import multiprocessing
from collections.abc import AsyncIterator, Awaitable
from concurrent.futures import ProcessPoolExecutor
from contextlib import nullcontext
from functools import partial
from typing import Any

import barrel_p2p as bp
from barrel_p2p.testing import LocalCluster
from benchmarks.widths.parts import CALL, Echo, drain, has_package, nothing, time_plain_calls, wait
from benchmarks.widths.timing import each, group, repeat, timed


@group(1000, 100_000)
async def processes(n: int, cluster: LocalCluster) -> None:
    task = "`create_task`"
    with timed(task, n):
        await asyncio.wait([asyncio.create_task(nothing()) for _ in range(n)])
    bp.process_flag("trap_exit", True)
    for start in (bp.spawn_monitor, bp.spawn_link):
        with timed(f"`{start.__name__}`, the exit and its message", n, task):
            for _ in range(n):
                start(nothing)
            for _ in range(n):
                await bp.receive()
    pids = [bp.spawn(wait) for _ in range(n)]
    await asyncio.sleep(0)
    repeat("`monitor` and `demonitor`", n, lambda number: bp.demonitor(bp.monitor(pids[number])))
    with timed("the stop of a node, per process", n):
        await cluster.nodes[0].stop()


@group(100, 10_000)
async def mailbox(n: int, cluster: LocalCluster) -> None:
    me = bp.self_pid()
    later = asyncio.get_running_loop().call_later
    repeat(timer := "`call_later` and `cancel`", n, lambda _: later(60, print).cancel())
    repeat("`send_after` and `cancel_timer`", n, lambda _: bp.cancel_timer(bp.send_after(60, me, 0)), timer)
    queue: asyncio.Queue[int] = asyncio.Queue()
    await each(put := "`put` and `get` of a queue", n, lambda number: queue.put_nowait(number) or queue.get())
    await each("`send` and `receive`", n, lambda number: bp.send(me, number) or bp.receive(), put)
    await each("`receive` with a timeout", n, lambda number: bp.send(me, number) or bp.receive(timeout=5), put)
    for number in range(n):
        bp.send(me, number)

    def is_last(message: Any) -> bool:
        return message == "last"

    repeat(scan := "a scan of a list", 50, lambda _: next(filter(is_last, range(n)), None))
    await each("a selective receive behind n", 50, lambda _: bp.send(me, "last") or bp.receive(is_last), scan)
    pid = await Echo.start()
    await each(task := "awaiting a new task", 500, lambda _: asyncio.create_task(nothing()))
    await each("a local call with n in the mailbox", 500, partial(bp.call, pid), task)
    repeat("`demonitor` with `flush` behind n", 50, lambda _: bp.demonitor(bp.monitor(pid), True))


@group(100, 10_000, has_target=True)
async def supervisors(n: int, cluster: LocalCluster) -> None:
    await each(start := "`GenServer.start`", min(n, 1000), lambda _: Echo.start())
    dynamic = await bp.DynamicSupervisor.start_link()
    static = await bp.Supervisor.start_link([])
    await each("`DynamicSupervisor.start_child`", n, lambda _: bp.DynamicSupervisor.start_child(dynamic, Echo), start)
    await each(
        "`Supervisor.start_child`", n, lambda id: bp.Supervisor.start_child(static, bp.ChildSpec(id, Echo)), start
    )
    ended = await bp.DynamicSupervisor.start_child(dynamic, Echo)
    await bp.DynamicSupervisor.terminate_child(dynamic, ended)
    await each("`terminate_child` of an ended child", 200, lambda _: bp.call(dynamic, ("terminate_child", ended)))
    for name, pid in (("DynamicSupervisor", dynamic), ("Supervisor", static)):
        await each(f"`{name}.count_children`", 200, lambda _, pid=pid: bp.Supervisor.count_children(pid))
        with timed(f"`{name}.stop`, per child", n):
            await bp.Supervisor.stop(pid)


async def _time_grpc_stream(row: str, count: int) -> None:
    import grpc

    async def items(request: bytes, context: object) -> AsyncIterator[bytes]:
        for _ in range(count):
            yield b"1"

    server = grpc.aio.server()
    handlers = {"items": grpc.unary_stream_rpc_method_handler(items)}
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("bench", handlers)])
    port = server.add_insecure_port("127.0.0.1:0")
    await server.start()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}") as channel:
        await channel.channel_ready()
        with timed(row, count):
            await drain(channel.unary_stream("/bench/items")(b""))
    await server.stop(0)


@group(10, 10_000, nodes=2)
async def streamed_and_batched(n: int, cluster: LocalCluster) -> None:
    rival = "a stream of gRPC"
    if has_package("grpc"):
        await _time_grpc_stream(rival, min(n, 2000))
    server = Echo.at(await time_plain_calls(*cluster.nodes), timeout=60)
    with timed("a streamed reply, per item", n, rival):
        await drain(server.count(n))
    with timed("a batched call, n at once", n, CALL):
        await asyncio.gather(*map(server.double, range(n)))


@group(1, 1000, nodes=3)
async def calls(n: int, cluster: LocalCluster) -> None:
    from opentelemetry import trace
    from opentelemetry.sdk.trace import TracerProvider

    from barrel_p2p.tracing import propagate

    alice, bob, carol = cluster.nodes
    both = [bob.name, carol.name]
    data = list(range(n))
    for node in (bob, carol):
        await Echo.start(name="echo", node=node)
        node.export(nothing, module="m")

    def ask(name: str) -> Awaitable[Any]:
        return bp.call(("echo", name), data)

    await asyncio.gather(*map(ask, both))
    await each(one := "a call with n numbers", 500, lambda _: ask(bob.name))
    await each(two := "two such calls at once", 300, lambda _: asyncio.gather(*map(ask, both)))
    await each("`rpc` with n numbers", 500, lambda _: alice.rpc(bob.name, "m", "nothing", [data]), one)
    await each("`rpc_multicall` to two nodes", 300, lambda _: alice.rpc_multicall(both, "m", "nothing", [data]), two)
    await each("`multi_call` to two nodes", 300, lambda _: bp.multi_call(both, "echo", data), two)
    await each("a remote `spawn`", 300, lambda _: bp.spawn("m:nothing", data, node=bob.name), one)
    carol.around_calls(lambda _: nullcontext())
    await each("a call with middleware", 500, lambda _: ask(carol.name), one)
    trace.set_tracer_provider(TracerProvider())
    span = trace.get_tracer("bench").start_as_current_span

    async def trace_by_hand(_: int) -> None:
        with span("client"), span("server"):
            await ask(bob.name)

    await each(spans := "a call and two spans", 500, trace_by_hand)
    propagate(alice)
    propagate(bob)
    await each("a call with tracing", 500, lambda _: ask(bob.name), spans)


@group(10, 1_000_000)
async def offload(n: int, cluster: LocalCluster) -> None:
    data = bytes(n)
    run = asyncio.get_running_loop().run_in_executor
    with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as pool:
        await run(pool, len, data)
        await bp.offload(len, data)
        await each(rival := "`ProcessPoolExecutor`", 100, lambda _: run(pool, len, data))
    await each("`offload` with n bytes", 100, lambda _: bp.offload(len, data), rival)
