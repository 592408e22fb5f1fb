"""The places in which the library runs a program's code. Each makes a host run it, mostly for another node."""

from functools import partial

from barrel_p2p import Atom, call, cast, cast_method, entity, receive, send, spawn, via
from barrel_p2p.global_names.wire import PYTHON_FUNCTION
from guarantees.idioms.program import (
    Batcher,
    Life,
    Order,
    Server,
    Shop,
    Visit,
    offloading,
    own_request,
    runs,
    upload,
    user_code,
    validator,
)
from harness.waiting import until

TIMEOUT_S = 60
METHODS = ["plain", "concurrent", "limited", "cancellable", "streamed"]
HANDLERS = ["handle_call", "handle_cast", "handle_info", *(f"{name} method" for name in METHODS)]


def prepare(place, host):
    host.export(user_code, module="shop")
    host.export(offloading, module="shop")
    host.streams.register_acceptor("upload", upload)
    if "middleware" in place:
        host.around_calls(own_request)
    match place.split():
        case ["reminder", _]:
            host.reminders.handle("order", lambda key, order: user_code(order))
        case ["scheduled", _]:
            host.reminders.every("orders", lambda: user_code(Order(runs[-1].way)), seconds=1)
        case ["map", _]:
            host.maps.open("orders", validator=validator)
        case ["entity", "batched", _]:
            host.entities.register("shop", Batcher, drain_timeout=0.2)
        case ["entity", "concurrent", "handle_reminder"]:
            host.entities.register(Shop, drain_timeout=0.2, concurrent_reminders=True)
        case ["entity", *_]:
            host.entities.register(Shop, drain_timeout=0.2)
            host.entities.register(Visit, drain_timeout=0.2, idle_timeout=0.05)


async def server_for(role, host, caller, way, server=Server):
    """The address and the handle of a new server for each way to end. Only "again" meets a used one."""
    name = way.replace("again", "return")
    if role == "entity":
        return entity("shop", name), Shop.ref(name, timeout=TIMEOUT_S)
    to = via("pool", name) if role == "pool" else (name, host.name)
    if way != "again":
        await server.start(name=to if role == "pool" else name, node=host)
    if role == "pool":
        await until(lambda: caller.registry.lookup(name))
    return to, Server.at(to, timeout=TIMEOUT_S)


async def ask(role, handler, host, caller, way):
    to, handle = await server_for(role, host, caller, way)
    match handler.split():
        case ["handle_call"]:
            await call(to, ("order", Order(way)), TIMEOUT_S)
        case ["handle_cast"]:
            cast(to, ("order", Order(way)))
        case ["handle_info"]:
            send(to, ("order", Order(way)))
        case ["streamed", "method"]:
            async for _ in handle.streamed(Order(way)):
                pass
        case ["exported", "method"]:
            host.pools.export(to)
            arguments = [to.name, (Atom("limited"), Order(way)), TIMEOUT_S * 1000]
            await caller.rpc(host.name, "barrel_p2p_pool", "call", arguments, TIMEOUT_S)
        case [name, "cast"]:
            cast_method(getattr(handle, name), Order(way))
        case [name, "method"]:
            await getattr(handle, name)(Order(way))


async def ask_for_batch(role, host, caller, way):
    to, _ = await server_for(role, host, caller, way, Batcher)
    await Batcher.at(to, timeout=TIMEOUT_S).take(Order(way))


async def end_server(callback, host, caller, way):
    pid = await Life.start((callback, way), node=host)
    await Life.at(pid, timeout=TIMEOUT_S).end()


async def end_entity(callback, host, caller, way):
    await Visit.ref((callback, way), timeout=TIMEOUT_S).end()


async def send_upload(host, caller, way):
    async with await caller.streams.open("upload", host.name) as stream:
        await stream.write(way.encode())
        await stream.close()
        await stream.read()


async def clash(host, caller, way):
    """The caller asks for the verdict as an Erlang node does."""
    ours, theirs = (spawn(receive, node=node) for node in (host, caller))
    await host.global_.register_name(way, ours, lambda *_: user_code(Order(way)))
    caller.rpc_cast(host.name, "global", "resolve_it", [PYTHON_FUNCTION, way, theirs, ours])


def rpc(function, host, caller, way):
    return caller.rpc(host.name, "shop", function, [Order(way)], timeout=TIMEOUT_S)


PLACES = {
    "scheduled function": lambda *_: None,  # It runs each second.
    "reminder function": lambda host, _, way: host.reminders.remind_after(("order", way), 0, Order(way)),
    "process": lambda host, _, way: spawn(user_code, Order(way), node=host),
    "remote spawn": lambda host, _, way: spawn("shop:user_code", Order(way), node=host.name),
    "rpc": partial(rpc, "user_code"),
    "local rpc": lambda host, _, way: rpc("user_code", host, host, way),
    "rpc_cast": lambda host, caller, way: caller.rpc_cast(host.name, "shop", "user_code", [Order(way)]),
    "offload": partial(rpc, "offloading"),
    "resolver": clash,
    "stream handler": send_upload,
    "map validator": lambda _, caller, way: caller.maps.open("orders").update({way: Order(way)}),
    **{f"{role} {each}": partial(ask, role, each) for role in ("server", "pool", "entity") for each in HANDLERS},
    **{f"{role} batched method": partial(ask_for_batch, role) for role in ("server", "pool", "entity")},
    "pool idempotent method": partial(ask, "pool", "idempotent method"),
    "pool exported method": partial(ask, "pool", "exported method"),
    "pool cast of limited method": partial(ask, "pool", "limited cast"),
    "entity cast of plain method": partial(ask, "entity", "plain cast"),
    "pool middleware of serial method": partial(ask, "pool", "plain method"),
    "server middleware of cancellable method": partial(ask, "server", "cancellable method"),
    "entity middleware of concurrent method": partial(ask, "entity", "concurrent method"),
    "entity atomic method": partial(ask, "entity", "atomic method"),
    "entity handle_reminder": partial(ask, "entity", "remind method"),
    "entity concurrent handle_reminder": partial(ask, "entity", "remind method"),
    **{f"server {each}": partial(end_server, each) for each in ("init", "terminate", "after yield")},
    **{f"entity {each}": partial(end_entity, each) for each in ("init", "terminate", "handoff")},
}
