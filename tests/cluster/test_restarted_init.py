"""The ``init`` of a supervised server may install anything. After a restart, only the new server's functions run."""

import asyncio
from contextlib import nullcontext
from functools import partial

import pytest

from barrel_p2p import (
    Applied,
    ChildSpec,
    ConfigError,
    DynamicSupervisor,
    Entity,
    GenServer,
    NameTaken,
    Supervisor,
    call,
    entity,
    exit,
    export_observer,
    monitor,
    receive,
    self_pid,
    spawn_link,
    whereis,
)
from harness.waiting import until


class Server(GenServer):
    async def init(self, install, started):
        installing = install()
        if asyncio.iscoroutine(installing):
            await installing
        started.put_nowait(self_pid())

    async def handle_call(self, request, from_):
        return request


class Echo(Entity):
    kind = "echo"

    async def handle_call(self, request, from_):
        return request


class Maximum:
    value = 0

    def write(self, value, wall_ms):
        self.value = max(self.value, value)
        return Applied(changes=[value])

    merge = merge_custom = write

    def snapshot(self, wall_ms, *, python):
        yield self.value

    def tidy(self, wall_ms):
        return Applied()

    def comparable(self):
        return None


async def crash_twice(install):
    """Return the third process of a supervised server that calls ``install`` in its ``init``."""
    started = asyncio.Queue()
    await Supervisor.start_link([ChildSpec("server", (Server, (install, started)))], intensity=2)
    for _ in range(2):
        exit(await started.get(), "kill")
    return await started.get()


async def open_stream(node, cluster):
    peer = await cluster.node("peer")
    async with await peer.streams.open("x", node.name) as stream:
        await stream.read()


#: How to install a function that calls ``ran``, and how to make it run.
FUNCTIONS = {
    "export": (
        lambda node, ran: node.export(ran, module="x", name="x"),
        lambda node, _: node.rpc(node.name, "x", "x", timeout=None),
    ),
    "streams.register_acceptor": (
        lambda node, ran: node.streams.register_acceptor("x", lambda stream: asyncio.sleep(0, ran())),
        open_stream,
    ),
    "maps.open": (
        lambda node, ran: node.maps.open("x", validator=lambda value: ran() or True),
        lambda node, _: node.maps.open("x").aupdate(key=1),
    ),
    "reminders.handle": (
        lambda node, ran: node.reminders.handle("x", lambda key, payload: ran()),
        lambda node, _: node.reminders.remind_after(("x", 1), 0),
    ),
    "entities.register": (
        lambda node, ran: node.entities.register("x", lambda: ran() or Echo()),
        lambda node, _: call(entity("x", 1), "hello", None),
    ),
}

REGISTRATIONS = {
    "election.lead": lambda node: node.election.lead("x", quorum=None),
    "election.lead with a quorum": lambda node: node.election.lead("x", quorum=1),
    "entities.export": lambda node: node.entities.export(Echo),
    "entities.register": lambda node: node.entities.register(Echo),
    "export_observer": export_observer,
    "global_.register_name": lambda node: node.global_.register_name("x", self_pid()),
    "global_.set_lock": lambda node: node.global_.set_lock(("x", self_pid())),
    "gossip.subscribe": lambda node: node.gossip.subscribe("x"),
    "groups.join": lambda node: node.groups.join("x"),
    "groups.monitor": lambda node: node.groups.monitor("x"),
    "map.subscribe": lambda node: node.maps.open("x").subscribe(),
    "maps.aopen": lambda node: node.maps.aopen("x", persist=True, validator=lambda value: True),
    "monitor_nodes": lambda node: node.monitor_nodes(),
    "placement.subscribe": lambda node: node.placement.subscribe(),
    "pools.export": lambda node: node.pools.export("x"),
    "pubsub.export": lambda node: node.pubsub.export("x", publish=True),
    "pubsub.phoenix": lambda node: node.pubsub.phoenix("X").subscribe("x"),
    "pubsub.subscribe": lambda node: node.pubsub.subscribe("x"),
    "registry.register": lambda node: node.registry.register("x"),
    "registry.subscribe": lambda node: node.registry.subscribe(),
    "reminders.subscribe": lambda node: node.reminders.subscribe(),
    "streams.register_acceptor": lambda node: node.streams.register_acceptor("x", self_pid()),
    "subscribe": lambda node: node.subscribe(),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", REGISTRATIONS)
async def test_a_server_registers_again(cluster, name):
    node = await cluster.node("alice")
    async with node.process():
        await crash_twice(partial(REGISTRATIONS[name], node))


@pytest.mark.slow  # A lone node runs its first reminder after five seconds.
@pytest.mark.parametrize("name", FUNCTIONS)
async def test_a_function_is_replaced_only_after_its_process_has_ended(cluster, name):
    install, trigger = FUNCTIONS[name]
    node = await cluster.node("alice")
    runs = []
    async with node.process():
        server = await crash_twice(lambda: install(node, partial(runs.append, self_pid())))
        with pytest.raises((ConfigError, NameTaken)):
            install(node, print)
        await trigger(node, cluster)
        await until(lambda: runs)
    assert runs == [server]


@pytest.mark.slow
async def test_a_schedule_runs_once_for_each_time(cluster):
    node = await cluster.node("alice")
    runs = []

    def install():
        me = self_pid()
        node.reminders.every("x", lambda time: runs.append((me, time)), seconds=0.1)

    async with node.process():
        server = await crash_twice(install)
        await until(lambda: sum(pid == server for pid, _ in runs) >= 2)
    assert len({time for _, time in runs}) == len(runs)


async def test_a_replica_keeps_its_writes(cluster):
    node = await cluster.node("alice")
    changes = []

    def install():
        me = self_pid()
        state = Maximum()
        replica = node.replicate("x", state, notify=lambda values: changes.append((me, values[-1])))
        replica.write(state.value + 1)

    async with node.process():
        server = await crash_twice(install)
        await until(lambda: (server, 3) in changes)
        with pytest.raises(ConfigError):
            install()


async def test_a_server_replaces_its_own_middleware_and_no_other(cluster):
    node = await cluster.node("alice")
    runs = []

    async def add(*labels):
        for label in labels:
            node.around_calls(lambda call, label=label: nullcontext(runs.append(label)))

    async with node.process():
        for label in "first", "second":
            monitor(spawn_link(add, label))
            await receive()
        server = await crash_twice(lambda: add(("outer", self_pid()), ("inner", self_pid())))
        await call(server, "hello", None)
    assert runs == ["first", "second", ("outer", server), ("inner", server)]


def add_middleware(node, runs, label):
    node.around_calls(lambda call: nullcontext(runs.append(label)))


class Plugin(GenServer):
    async def init(self, node, runs, label):
        add_middleware(node, runs, label)


async def install_plugin(node, runs, label):
    add_middleware(node, runs, label)


async def middleware_of_a_call(runs):
    runs.clear()
    await call(await Server.start(list, asyncio.Queue()), "hello", None)
    return runs


async def kill(pid):
    monitor(pid)
    exit(pid, "kill")
    await receive()


@pytest.mark.parametrize("plugin", [Plugin, install_plugin])
@pytest.mark.parametrize("kind", [Supervisor, DynamicSupervisor])
async def test_siblings_keep_each_others_middleware(cluster, kind, plugin):
    node = await cluster.node("alice")
    runs = []
    async with node.process():
        supervisor = await kind.start_link()
        for count, label in enumerate(["permissions", "audit", "logging"], 1):
            child = await kind.start_child(
                supervisor, ChildSpec("x", (plugin, (node, runs, label)), restart="temporary")
            )
            assert len(await middleware_of_a_call(runs)) == count
            await kill(child)
        assert runs == ["permissions", "audit", "logging"]


@pytest.mark.parametrize(("name", "labels"), [(None, ["a", "a"]), ("plugin", ["a", "b"])])
@pytest.mark.parametrize("kind", [Supervisor, DynamicSupervisor])
async def test_a_child_that_is_added_again_replaces_its_middleware(cluster, kind, name, labels):
    node = await cluster.node("alice")
    runs = []
    async with node.process():
        supervisor = await kind.start_link()
        for label in labels:
            spec = ChildSpec("x", (Plugin, (node, runs, label)), name=name, restart="temporary")
            await kill(await kind.start_child(supervisor, spec))
            assert await middleware_of_a_call(runs) == [label]


async def test_only_init_replaces_middleware_and_only_that_of_init(cluster):
    class Rules(Plugin):
        async def handle_call(self, label, from_):
            add_middleware(node, runs, label)

    node = await cluster.node("alice")
    runs = []
    async with node.process():
        supervisor = await Supervisor.start_link()
        for run in 1, 2:
            rules = await Supervisor.start_child(supervisor, ChildSpec("x", (Rules, (node, runs, f"init {run}"))))
            await call(rules, f"rule {run}", None)
            await Supervisor.terminate_child(supervisor, "x")
            await Supervisor.delete_child(supervisor, "x")
        assert await middleware_of_a_call(runs) == ["init 2", "rule 1", "rule 2"]


async def test_a_deleted_child_may_return_with_other_arguments(cluster):
    node = await cluster.node("alice")
    runs = []
    async with node.process():
        supervisor = await Supervisor.start_link()
        for label in "old", "new":
            await Supervisor.start_child(supervisor, ChildSpec("x", (Plugin, (node, runs, label))))
            assert await middleware_of_a_call(runs) == [label]
            await Supervisor.terminate_child(supervisor, "x")
            await Supervisor.delete_child(supervisor, "x")


async def test_a_restarted_supervisor_gives_each_child_its_own_middleware_back(cluster):
    class Plugins(Supervisor):
        async def init(self):
            run = next(numbers)
            return [ChildSpec(id, (Plugin, (node, runs, (id, run)))) for id in (["a", "b"] if run == 1 else ["b"])]

    node = await cluster.node("alice")
    runs = []
    numbers = iter([1, 2])
    async with node.process():
        top = await Supervisor.start_link([ChildSpec("plugins", Plugins)])
        await Supervisor.terminate_child(top, "plugins")
        await Supervisor.restart_child(top, "plugins")
        assert await middleware_of_a_call(runs) == [("a", 1), ("b", 2)]


async def test_a_restarted_dynamic_supervisor_tells_its_children_by_their_arguments(cluster):
    node = await cluster.node("alice")
    runs = []
    async with node.process():
        top = await Supervisor.start_link([ChildSpec("jobs", DynamicSupervisor, name="jobs")])
        for labels in ["a", "b"], ["c", "b"]:
            for label in labels:
                await DynamicSupervisor.start_child(whereis("jobs"), Plugin, node, runs, label)
            await Supervisor.terminate_child(top, "jobs")
            await Supervisor.restart_child(top, "jobs")
        assert await middleware_of_a_call(runs) == ["a", "b", "c"]


async def test_children_of_two_supervisors_keep_their_middleware(cluster):
    node = await cluster.node("alice")
    runs = []
    async with node.process():
        top = await Supervisor.start_link()
        for label in "a", "b":
            children = [ChildSpec("plugin", (Plugin, (node, runs, label)))]
            await Supervisor.start_child(top, ChildSpec(label, (Supervisor, (children,))))
            await Supervisor.terminate_child(top, label)
        assert await middleware_of_a_call(runs) == ["a", "b"]


async def test_other_options_stay_an_error(cluster):
    node = await cluster.node("alice")
    async with node.process():
        node.maps.open("x", validator=bool)
        node.entities.register(Echo)
        node.replicate("x", Maximum())
    with pytest.raises(ConfigError, match="other options"):
        node.maps.open("x", validator=callable, persist=True)
    with pytest.raises(ConfigError, match="other options"):
        node.entities.register(Echo, quorum=3)
    with pytest.raises(ConfigError, match="another way"):
        node.replicate("x", Maximum(), anti_entropy_ms=0)


@pytest.mark.slow
async def test_opentelemetry_gets_each_value_once(cluster):
    from barrel_p2p.metrics import instrument

    node = await cluster.node("alice")
    async with node.process():
        await crash_twice(partial(instrument, node))
    assert len(node.telemetry.listeners) == 1
