"""The rows of the table. A new public coroutine needs one, and is then tried in all situations."""

import asyncio
import inspect
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from functools import partial

import pytest

import barrel_p2p as bp
from barrel_p2p import (
    Atom,
    BarrelError,
    CallError,
    CallTimeout,
    ChildSpec,
    ConfigError,
    DynamicSupervisor,
    LockLost,
    MapClosed,
    NodeDown,
    NoProc,
    NotConnected,
    Refused,
    StartError,
    StreamError,
    Supervisor,
    global_,
    via,
)
from guarantees.lifetime.bench import MOMENT_S, POOL, Cart, Holder, Tree, Worker

# The columns. ``situations.py`` describes each.
CANCELLATIONS = ("cancelled", "timed_out", "in_cancel_scope")
STOPS = ("during_stop", "after_stop", "stalled", "in_thread")
LOOPS = ("in_a_loop", "in_a_loop_after_stop")
STARTED = ("twice", *LOOPS, *CANCELLATIONS, "killed", "orphaned", *STOPS)
ALL = ("before_start", *STARTED)
UNLINKED = tuple(name for name in ALL if name != "killed")  # As in OTP, such a server outlives its starter.

WORK = Atom("work")


@dataclass(frozen=True)
class Operation:
    """
    Attributes:
        name: The public name. After a comma, what tells this row from others of that name.
        run: Gets the bench. It may return an awaitable.
        raises: What released programs catch after the stop. With ``()``, the operation returns.
        undo: Gets the bench and the result, and does what the owner of the result would do in the end.
        has_effect: If it returns without its effect, it must log a warning.
        in_process: It needs a current process.
        is_real: It needs sockets, files or threads, which the simulator lacks.
        gives_way: False if it only enters a block, cleans up, or awaits nothing of the library.
        needs: See ``Bench.running``.
    """

    name: str
    run: Callable
    raises: type | tuple = ()
    undo: Callable = lambda bench, result: None
    has_effect: bool = False
    in_process: bool = False
    is_real: bool = False
    gives_way: bool = True
    needs: tuple = ()
    situations: tuple = ALL


async def result_of(value):
    return await value if inspect.isawaitable(value) else value


async def pause(_):
    await asyncio.sleep(MOMENT_S)


async def idle(*_):
    await asyncio.Event().wait()


async def within(manager, body=pause):
    async with await result_of(manager) as value:
        await result_of(body(value))


async def collect(items):
    return [item async for item in items]


def stop(bench, server):
    return bp.stop(server, node=bench.node)


# --- the node ---------------------------------------------------------------------------------------------------------


async def furnish(node):
    await Tree.start_link()
    await Worker.start(name=POOL)
    node.maps.open("file", persist=True)["key"] = 1
    node.entities.register("other", Cart)


async def start_again(bench):
    with pytest.raises(ConfigError, match="runs already"):
        await bench.node.start()
    assert bench.node.ready


async def stop_node(bench):
    await bench.node.stop()
    assert not bench.node._running


async def wait_while_held(bench):
    with bench.node.hold_readiness():
        await bench.node.wait_ready()


def disconnect(bench, _):
    bench.node.disconnect(bench.far)


real = partial(Operation, is_real=True)
NODE = [
    real("Node, as a block", lambda b: within(b.spare, furnish), situations=CANCELLATIONS),
    real("client", lambda b: within(b.new_client()), situations=CANCELLATIONS),
    Operation("Node.start", start_again, situations=("twice",)),
    Operation("Node.stop", stop_node, situations=STOPS),
    Operation("Node.wait_ready", lambda b: b.node.wait_ready(), ConfigError),
    Operation("Node.wait_ready, held", wait_while_held, ConfigError, situations=("during_stop", "stalled")),
    Operation("Node.process", lambda b: within(b.node.process()), ConfigError, gives_way=False),
    Operation("Node.connect", lambda b: b.node.connect(b.far), NotConnected, disconnect, has_effect=True),
    Operation("Node.connect, kept", lambda b: b.node.connect(b.far, keep=True), NotConnected, disconnect),
    Operation("Node.ping", lambda b: b.node.ping(b.peer)),
    Operation("Node.join", lambda b: b.node.join(b.peer), NotConnected, has_effect=True),
    Operation("Node.leave", lambda b: b.node.leave(), undo=lambda b, _: b.node.join(b.peer), gives_way=False),
    real("Node.migrate_peer", lambda b: b.node.migrate_peer(b.peer), NotConnected),
    real("Node.rotate_identity", lambda b: b.node.rotate_identity()),
    real("Node.rotate_cert", lambda b: b.node.rotate_cert()),
    Operation("Node.rpc", lambda b: b.node.rpc(b.peer, "m", "sleep", [MOMENT_S], None), NodeDown),
    Operation("Node.rpc, pool", lambda b: b.node.rpc(b.peer, "barrel_p2p_pool", "call", [POOL.name, WORK]), NodeDown),
    Operation("Node.rpc_multicall", lambda b: b.node.rpc_multicall([b.peer, b.node.name], "m", "sleep", [0], None)),
    Operation("Node.rpc_cast", lambda b: b.node.rpc_cast(b.peer, "m", "sleep", [0]), has_effect=True),
    Operation("Node.around_calls", lambda b: b.node.around_calls(nullcontext), situations=STARTED),
    Operation("Node.monitor_node", lambda b: b.node.monitor_node(b.peer), in_process=True),
]

# --- processes --------------------------------------------------------------------------------------------------------


async def receive(_):
    bp.send_after(10 * MOMENT_S, bp.self_pid(), 1)
    try:
        await bp.receive()
    except asyncio.CancelledError:  # A task whose process has ended gets it too.
        if bp.is_alive(bp.self_pid()) or asyncio.current_task().cancelling():
            raise


def register(_):
    bp.register("me")
    bp.unregister("me")


def link_and_monitor(bench):
    bp.link(bench.pid)
    bp.unlink(bench.pid)
    bp.demonitor(bp.monitor(bench.pid))


def kill(_, pid):
    bp.exit(pid, "kill")


of_process = partial(Operation, in_process=True)
PROCESSES = [
    Operation("spawn", lambda b: bp.spawn(idle, node=b.node), undo=kill, has_effect=True, gives_way=False),
    of_process("spawn_monitor, remote", lambda b: bp.spawn_monitor("m:sleep", 0, node=b.peer), NodeDown),
    Operation("send", lambda b: bp.send(("nobody", b.peer), 1, b.node), has_effect=True),
    Operation("receive", lambda b: within(b.node.process(), receive), ConfigError, gives_way=False),
    of_process("receive, in a task", receive, BarrelError),
    of_process("register", register, NoProc, has_effect=True),
    of_process("link", link_and_monitor),
    of_process("io.put_chars", lambda b: bp.io.put_chars(""), NoProc, is_real=True),
    real("offload", lambda b: bp.offload(abs, -1, node=b.node)),
]

# --- servers ----------------------------------------------------------------------------------------------------------


def worker(bench, name):
    return Worker.at(name, bench.node, timeout=None)


def remote_worker(bench):
    return worker(bench, ("worker", bench.peer))


def request(bench):
    return bp.send_request(("worker", bench.peer), WORK, node=bench.node)


async def restart_child(_):
    await Supervisor.terminate_child("static", "child")
    with suppress(Refused):  # Another task may have been faster.
        await Supervisor.restart_child("static", "child")


async def add_and_delete_child(bench):
    child = bench.new_key()
    await Supervisor.start_child("static", ChildSpec(child, Worker))
    await Supervisor.terminate_child("static", child)
    await Supervisor.delete_child("static", child)


async def terminate_child(_):
    await DynamicSupervisor.terminate_child("dynamic", await DynamicSupervisor.start_child("dynamic", Worker))


starting = partial(Operation, undo=stop, has_effect=True, situations=UNLINKED)
starting_linked = partial(of_process, undo=stop, has_effect=True)
SERVERS = [
    Operation("call, local", lambda b: worker(b, "worker").work(), NoProc),
    Operation("call, batched", lambda b: worker(b, "worker").share(), NoProc),
    Operation("call, remote", lambda b: remote_worker(b).work(), NodeDown),
    Operation("call, global", lambda b: worker(b, global_("worker")).work(), CallError),
    Operation("call, registry", lambda b: worker(b, via("registry", "workers")).work(), CallError),
    Operation("call, pool", lambda b: worker(b, POOL).work(), CallError),
    Operation("call, idempotent", lambda b: worker(b, POOL).look_up(), CallError),
    Operation("call, remote items", lambda b: collect(remote_worker(b).count()), NodeDown),
    Operation("call, items of a pool", lambda b: collect(worker(b, POOL).count()), CallError),
    Operation("receive_response", lambda b: bp.receive_response(request(b), None), NodeDown),
    Operation("wait_response", lambda b: bp.wait_response(request(b), None), NodeDown),
    Operation("multi_call", lambda b: bp.multi_call([b.peer], "worker", WORK, node=b.node)),
    starting("GenServer.start", lambda b: Worker.start(node=b.node)),
    starting("GenServer.start, with yield", lambda b: Holder.start(node=b.node)),
    starting("GenServer.start, named", lambda b: Worker.start(name="new", node=b.node)),
    starting("GenServer.start, global", lambda b: Worker.start(name=global_("new"), node=b.node), StartError),
    starting("GenServer.start, pool", lambda b: Worker.start(name=via("pool", "new"), node=b.node)),
    starting_linked("GenServer.start_link", lambda b: Worker.start_link()),
    starting_linked("Supervisor.start_link", lambda b: Tree.start_link()),
    of_process("Supervisor.restart_child", restart_child, NoProc),
    of_process("Supervisor.delete_child", add_and_delete_child, NoProc),
    of_process("Supervisor.which_children", lambda b: Supervisor.which_children("static"), NoProc),
    of_process("DynamicSupervisor.terminate_child", terminate_child, NoProc),
]

# --- names, groups and messages for many ------------------------------------------------------------------------------


async def set_and_delete_lock(bench):
    lock = ("printer", bench.new_key())
    await bench.node.global_.set_lock(lock)
    await bench.node.global_.del_lock(lock)


writing = partial(Operation, has_effect=True)
NAMES = [
    writing("Global.re_register_name", lambda b: b.node.global_.re_register_name("name", b.pid), CallError),
    Operation("Global.unregister_name", lambda b: b.node.global_.unregister_name("worker")),
    Operation("Global.sync", lambda b: b.node.global_.sync(), CallError),
    of_process(
        "Global.trans", lambda b: within(b.node.global_.trans(("printer", b.new_key()))), NoProc, gives_way=False
    ),
    of_process("Global.del_lock", set_and_delete_lock, NoProc),
    writing("Registry.register", lambda b: b.node.registry.register(b.new_key(), b.pid), NoProc),
    Operation("Registry.whereis", lambda b: b.node.registry.whereis("nobody", 1)),
    Operation("Registry.proxy", lambda b: b.node.registry.proxy("workers")),
    writing("Groups.join", lambda b: b.node.groups.join("group", b.pid), NoProc),
    of_process("Groups.monitor", lambda b: b.node.groups.monitor("group")),
    of_process("PubSub.subscribe", lambda b: b.node.pubsub.subscribe("topic")),
    writing("PubSub.publish", lambda b: b.node.pubsub.publish("topic", 1), NotConnected),
    writing("PubSub.broadcast", lambda b: b.node.pubsub.broadcast("topic", 1), NotConnected),
    writing("Gossip.broadcast", lambda b: b.node.gossip.broadcast("tag", 1), NotConnected),
]

# --- maps, locks and reminders ----------------------------------------------------------------------------------------


async def put(bench):
    key = bench.new_key()
    bench.map[key] = 1
    bench.promised.add(key)


def put_and_flush(bench):
    bench.map[bench.new_key()] = 1
    return bench.map.flush()


async def clear(bench):
    await bench.map.aupdate(dict.fromkeys(range(60)))
    await bench.map.aclear()


async def remind(bench):
    key = bench.new_key()
    await bench.node.reminders.remind_after(("due", key), 1)
    bench.promised.add(key)


def closing(name):
    return lambda bench, _: bench.node.maps.close(name)


def lock(node, body=pause):
    return within(node.election.lock("lock", quorum=2), body)


def resign(bench, _):
    bench.node.election.resign("lock")


voting = partial(Operation, needs=("voters",))
SHARED = [
    writing("Replica.write", lambda b: b.replica.write(1), situations=STARTED),
    writing("Maps.open", lambda b: b.node.maps.open("map").update(key=1), NotConnected),
    writing("Maps.aopen", lambda b: b.node.maps.aopen("file", persist=True), NotConnected, undo=closing("file")),
    writing("ReplicatedMap.put", put, MapClosed, gives_way=False, situations=STARTED),
    writing("ReplicatedMap.aclear", clear, MapClosed, situations=STARTED),
    Operation(
        "ReplicatedMap.synced",
        lambda b: b.node.maps.open("late").synced(),
        (MapClosed, NotConnected),
        undo=closing("late"),
    ),
    Operation("ReplicatedMap.flush", put_and_flush, MapClosed, situations=STARTED),
    voting("Election.lock", lambda b: lock(b.node), LockLost),
    voting("Election.lock, held", lambda b: lock(b.node, idle), situations=("during_stop",)),
    of_process("Election.lead", lambda b: b.node.election.lead("lock", quorum=None), undo=resign),
    writing("Reminders.remind_after", remind, ConfigError),
    writing("Reminders.cancel", lambda b: b.node.reminders.cancel("key"), ConfigError),
    writing("Reminders.every", lambda b: b.node.reminders.every(b.new_key(), idle, seconds=9999), ConfigError),
    of_process("Reminders.subscribe", lambda b: b.node.reminders.subscribe()),
]

# --- watches and listeners --------------------------------------------------------------------------------------------


async def follow(items):
    """Read until the items pause or end."""
    with suppress(TimeoutError):
        async with asyncio.timeout(10 * MOMENT_S):
            await collect(items)


def close(items):
    return items.aclose()


def watching(name, make, **options):
    """One row reads for a moment, and one until the node stops."""
    return [
        Operation(name, lambda b: make(b, follow), **options),
        Operation(f"{name}, to the end", lambda b: make(b, collect), situations=("during_stop", "stalled")),
    ]


WATCHES = [
    *watching("ReplicatedMap.watch", lambda b, read: read(b.map.watch("key")), raises=MapClosed, situations=STARTED),
    *watching("ReplicatedMap.watch_all", lambda b, read: read(b.map.watch_all()), raises=MapClosed, situations=STARTED),
    *watching("Registry.watch", lambda b, read: read(b.node.registry.watch("workers"))),
    *watching("Groups.watch", lambda b, read: read(b.node.groups.watch("group"))),
    *watching("Election.watch", lambda b, read: read(b.node.election.watch("lock"))),
    *watching("Node.watch_members", lambda b, read: read(b.node.watch_members())),
    Operation("Watch.aclose", lambda b: b.node.watch_members().aclose(), gives_way=False),
    Operation("PubSub.listen, closed", lambda b: within(b.node.pubsub.listen("topic"), close), gives_way=False),
    *watching("PubSub.listen", lambda b, read: within(b.node.pubsub.listen("topic"), read)),
    *watching("Gossip.listen", lambda b, read: within(b.node.gossip.listen("tag"), read)),
]

# --- entities ---------------------------------------------------------------------------------------------------------


def cart(bench):
    return Cart.ref(bench.new_key(), bench.node, timeout=None)


def cast(bench):
    bp.cast(bp.entity("cart", bench.new_key()), Atom("add"), node=bench.node)


def forget_host(bench):
    return bench.node.entities.forget_host(Cart, dry_run=True)


hosted = partial(Operation, needs=("entities",))
copying = partial(real, raises=BarrelError, has_effect=True, needs=("entities", "backup"))
ENTITIES = [
    hosted("call, entity", lambda b: cart(b).add(), CallTimeout, has_effect=True),
    hosted("call, atomic", lambda b: cart(b).pay(), CallTimeout, has_effect=True),
    hosted("call, items of an entity", lambda b: collect(cart(b).count()), CallTimeout),
    hosted("cast_method", lambda b: bp.cast_method(cart(b).add), has_effect=True),
    hosted("cast, entity", cast, has_effect=True),
    hosted("stop, entity", lambda b: stop(b, bp.entity("cart", b.new_key())), CallTimeout),
    hosted("Entities.register", lambda b: b.node.entities.register(b.new_key(), Worker), has_effect=True),
    hosted("Entities.init", lambda b: b.node.entities.init(), BarrelError),
    hosted("Entities.state", lambda b: b.node.entities.state(Cart, "first"), BarrelError),
    hosted("Entities.keys", lambda b: collect(b.node.entities.keys(Cart)), BarrelError),
    hosted("Entities.states", lambda b: collect(b.node.entities.states(Cart)), BarrelError),
    hosted("Entities.restart", lambda b: b.node.entities.restart(Cart, "first"), Refused),
    hosted("Entities.delete", lambda b: b.node.entities.delete(Cart, "first"), BarrelError, has_effect=True),
    hosted("Entities.hosts", lambda b: b.node.entities.hosts(Cart)),
    hosted("Entities.forget_host", forget_host, Refused, situations=STOPS),
    copying("Entities.backup", lambda b: b.node.entities.backup(Cart, "copy", overwrite=True)),
    copying("Entities.restore", lambda b: b.node.entities.restore(Cart, "backup", overwrite=True)),
]

# --- byte streams -----------------------------------------------------------------------------------------------------


async def talk(stream):
    await stream.write(b"hello\n")
    await stream.readexactly(1)
    await stream.readline()
    await stream.close()
    await collect(stream)


async def upload(stream):
    await stream.send_file(__file__)
    await talk(stream)


async def visit(port):
    with suppress(ConnectionError):  # A stop closes the port, and resets its connections.
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        try:
            writer.write(b"hello\n")
            await reader.readline()
        finally:
            writer.close()


STREAMS = [
    real("Streams.open, own node", lambda b: within(b.node.streams.open("echo", b.node.name), talk), StreamError),
    real("Streams.forward", lambda b: within(b.node.streams.forward("echo", b.peer), visit), NotConnected),
    real("Streams.open", lambda b: within(b.node.streams.open("echo", b.peer), talk), NotConnected),
    real("Stream.send_file", lambda b: within(b.node.streams.open("echo", b.peer), upload), NotConnected),
]

OPERATIONS = [*NODE, *PROCESSES, *SERVERS, *NAMES, *SHARED, *WATCHES, *ENTITIES, *STREAMS]

# --- operations that never have to wait -------------------------------------------------------------------------------


def dead_pid(bench):
    return bp.Pid(bench.pid.node, bench.pid.id, bench.pid.serial + 1, bench.pid.creation)


def take_own_message(_):
    bp.send(bp.self_pid(), 1)
    return bp.receive()


#: They differ from the rows above only in a loop.
WITHOUT_WAIT = [
    of_process("receive, full", take_own_message),
    of_process("receive, empty", lambda b: bp.receive(timeout=0)),
    of_process("io.put_chars, unknown name", lambda b: bp.io.put_chars("", "nobody")),
    Operation("call, dead pid", lambda b: worker(b, dead_pid(b)).work()),
    Operation("call, unknown name", lambda b: worker(b, "nobody").work()),
    Operation("call, empty pool", lambda b: worker(b, via("pool", "nobody")).work()),
    Operation("call, unknown global name", lambda b: worker(b, global_("nobody")).work()),
    Operation("call, items of nobody", lambda b: collect(worker(b, "nobody").count())),
    Operation("call, no time", lambda b: bp.call(b.pid, WORK, 0, node=b.node)),
    Operation("receive_response, unknown name", lambda b: bp.send_request("nobody", WORK, node=b.node)),
    Operation("multi_call, no nodes", lambda b: bp.multi_call([], "worker", WORK, node=b.node)),
    Operation("stop, dead pid", lambda b: stop(b, dead_pid(b))),
    Operation("stop, unknown name", lambda b: stop(b, "nobody")),
    Operation("GenServer.start, taken name", lambda b: Worker.start(name="worker", node=b.node)),
    Operation("Node.connect, own node", lambda b: b.node.connect(b.node.name)),
    Operation("Node.connect, connected", lambda b: b.node.connect(b.peer)),
    Operation("Node.ping, own node", lambda b: b.node.ping(b.node.name)),
    Operation("Node.rpc, own node", lambda b: b.node.rpc(b.node.name, "m", "sleep", [0], 0)),
    Operation("Node.rpc_multicall, no nodes", lambda b: b.node.rpc_multicall([], "m", "sleep", [0])),
    Operation("Global.register_name, taken", lambda b: b.node.global_.register_name("worker", b.pid)),
    Operation("Registry.whereis, found", lambda b: b.node.registry.whereis("workers")),
    Operation("ReplicatedMap.synced, caught up", lambda b: b.map.synced()),
    Operation("ReplicatedMap.flush, no writes", lambda b: b.map.flush()),
    Operation("ReplicatedMap.aupdate, no keys", lambda b: b.map.aupdate()),
    Operation("Node.watch_members, first item", lambda b: anext(b.node.watch_members())),
    Operation("PubSub.publish, no subscriber", lambda b: b.node.pubsub.publish("nobody", 1), NotConnected),
]

#: These have no row of their own. The row on the left calls them, or they differ from it only in a request.
COVERED_BY = {
    "call": ["GenServer.call", "Supervisor.count_children", "DynamicSupervisor.count_children"],
    "stop": ["GenServer.stop", "Supervisor.stop", "DynamicSupervisor.stop"],
    "multi_call": ["GenServer.multi_call"],
    "receive_response": ["GenServer.receive_response"],
    "wait_response": ["GenServer.wait_response"],
    "io.put_chars": ["io.format", "io.get_line", "io.request"],
    "GenServer.start_link": ["GenServer.start_monitor"],
    "Supervisor.start_link": ["DynamicSupervisor.start_link", "ChildSpec.launch"],
    "Supervisor.delete_child": ["Supervisor.start_child", "Supervisor.terminate_child"],
    "Supervisor.which_children": ["DynamicSupervisor.which_children"],
    "DynamicSupervisor.terminate_child": ["DynamicSupervisor.start_child"],
    "Global.re_register_name": ["Global.register_name", "Registry.global_register"],
    "Global.del_lock": ["Global.set_lock"],
    "ReplicatedMap.aclear": ["ReplicatedMap.aupdate"],
    "Reminders.remind_after": ["Reminders.remind"],
    "Streams.open": ["Stream.read", "Stream.readexactly", "Stream.readline", "Stream.write", "Stream.close"],
}
