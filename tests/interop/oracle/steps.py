"""Takes the steps of a script with this library. ``erlang/oracle.erl`` has a twin of each function."""

import asyncio
import time
from collections import defaultdict
from contextlib import suppress

import barrel_p2p as b
from barrel_p2p import Atom, Pid, self_pid
from barrel_p2p.process import system
from interop.oracle.scripts import GLOBALS, walk

CLEANUP_MS = 2  # of a tidy process
NOISE_S = 2  # so long that a receive of some milliseconds must end first

nodes = {}  # by name
sleeping = set()  # the pids whose silence doesn't mean that they are done
labels = defaultdict(dict)  # by pid, in place of Erlang's process dictionary


def log(kind, what):
    b.send("stage", (kind, self_pid(), what))


def bind(label, value):
    labels[self_pid()][label] = value
    log("bound", (label, value))
    return value


async def sleep(milliseconds):
    me = self_pid()
    sleeping.add(me)
    try:
        await asyncio.sleep(milliseconds / 1000)
    finally:
        sleeping.remove(me)


async def flush(match=None):
    messages = []
    with suppress(TimeoutError):
        while True:
            messages.append(await b.receive(match, 0))
    return messages


def address(to):
    if to in GLOBALS:
        return b.global_(to[1])
    return None if to == "none" else to


# --- processes --------------------------------------------------------------------------------------------------------


async def puppet(label, is_tidy):
    bind(label, self_pid())
    try:
        while True:
            match await b.receive():
                case ("$gen_call", from_, request):
                    log("got", request)
                    b.reply(from_, "ok")
                case ("$gen_cast", request):
                    log("got", request)
                case message:
                    await obey(message)
    except asyncio.CancelledError:  # A `finally` would delay a crash too, as an `after` of Erlang would.
        if is_tidy:
            await sleep(CLEANUP_MS)
        raise


async def orphan(label, traps_exits):
    b.process_flag("trap_exit", traps_exits)
    await puppet(label, False)


async def obey(message):
    match message:
        case ("burst", steps, known):
            labels[self_pid()] |= known
            for number, step in enumerate(steps):
                log("result", (number, step[0], await attempt(step)))
            log("done", "ok")
        case ("aside", steps, known):
            labels[self_pid()] |= known
            for step in steps:
                await attempt(step)
        case _:
            log("got", message)


class Server(b.GenServer):
    async def init(self, how, label, is_tidy, steps, last_steps):
        self.how = how
        self.is_tidy = is_tidy
        self.last_steps = last_steps
        bind(label, self_pid())
        log("life", "init")
        results = [await attempt(step) for step in steps]
        return b.IGNORE if "ignore" in results else None

    async def handle_call(self, request, from_):
        log("got", request)
        _, _, step, _ = request
        return b.Stop(step[1], "ok") if step[0] == "finish" else await attempt(step)

    async def handle_cast(self, request):
        result = await self.handle_call(request, None)
        return b.Stop(result.reason) if isinstance(result, b.Stop) else None

    async def handle_info(self, message):
        if self.how != "link" and message[:2] == ("EXIT", self_pid()):  # ALLOWED: in OTP it is its own parent
            return b.Stop(message[2])
        return await obey(message)

    async def terminate(self, reason):
        if not b.is_alive(self_pid()):  # ALLOWED: OTP doesn't call it after an exit signal that isn't trapped
            return
        if self.is_tidy:
            await sleep(CLEANUP_MS)
        log("life", ("terminate", reason))
        for step in self.last_steps:
            await attempt(step)

    def get_state(self):
        raise RuntimeError("a bug")


class Tree(b.Supervisor):
    async def init(self, label, children):
        bind(label, self_pid())
        return [child_spec(*child) for child in children]

    @classmethod
    async def start(cls, how, spec):
        """Start any kind of process. It is a class method, so that it can start a child."""
        suffix = "" if how == "plain" else f"_{how}"
        match spec:
            case ("puppet", label, node, is_tidy):
                started = await getattr(b, "spawn" + suffix)("oracle:puppet", label, is_tidy, node=node)
                return bind(label, started[0] if how == "monitor" else started)
            case ("server", label, name, *arguments):
                started = await getattr(Server, "start" + suffix)(how, label, *arguments, name=address(name))
                return started[0] if how == "monitor" else started
            case ("supervisor", label, strategy, intensity, auto_shutdown, children):
                options = {"strategy": strategy, "intensity": intensity, "auto_shutdown": auto_shutdown}
                return await cls.start_link(label, children, period=3600, **options)
            case ("dynamic", _, intensity, _):
                return await b.DynamicSupervisor.start_link(intensity=intensity, period=3600)


def child_spec(spec, restart, shutdown=5000, significant=False):
    options = {"restart": restart, "significant": significant}
    options["shutdown"] = shutdown if isinstance(shutdown, str) else shutdown / 1000
    match spec:
        case ("server", label, name, *arguments):
            return b.ChildSpec(label, (Server, ("link", label, *arguments)), address(name), **options)
    return b.ChildSpec(spec[1], (Tree.start, ("link", spec)), **options)


# --- steps ------------------------------------------------------------------------------------------------------------


async def attempt(step):
    """Take a step, and return its result or its error."""
    known = labels[self_pid()]
    try:
        operation, *arguments = walk(step, lambda part: known[part[1]] if _is_label(part) else part)
    except KeyError:
        return "error", "unbound"
    try:
        result = await _take(operation, arguments)
    except (b.CallError, b.StartError, b.RemoteError, b.NameTaken, ValueError) as error:
        is_badarg = operation in ("send", "register", "unregister", "is_alive")  # ALLOWED: classes in place of badarg
        return "error", "badarg" if is_badarg else error.reason
    if not b.is_alive(self_pid()):  # ALLOWED: an exit signal ends a process at its next await
        await asyncio.sleep(0)
    return "ok" if result is None else result


def _is_label(part):
    return type(part) is tuple and part[:1] == ("$",)


async def _take(operation, arguments):
    """A step without a method in ``Steps`` is a function of the library, such as ``link``."""
    function = getattr(Steps(nodes[self_pid().node]), operation, None) or getattr(b, operation)
    result = function(*arguments)
    return await result if asyncio.iscoroutine(result) else result


def _message(what, size):
    return Atom("msg"), self_pid(), what, bytes(size)


async def _make_noise(listener):
    end = time.monotonic() + NOISE_S
    while time.monotonic() < end and b.is_alive(listener):
        b.send(listener, "noise")
        await asyncio.sleep(0)
    b.send(listener, "music")


class Steps:
    def __init__(self, node):
        self.node = node

    def echo(self, value):
        return value

    def quit(self, reason):
        b.exit(reason)

    def crash(self):
        raise RuntimeError("crash")

    sleep = staticmethod(sleep)

    # --- signals ------------------------------------------------------------------------------------------------------

    def trap_exit(self, is_on):
        return b.process_flag("trap_exit", is_on)

    def monitor(self, label, to):
        return bind(label, b.monitor(to))

    def demonitor(self, ref, flush):
        b.demonitor(ref, flush)

    def alias(self, label, reply):
        return bind(label, b.alias(reply=reply))

    async def kill_and_wait(self, pid):
        ref = b.monitor(pid)
        b.exit(pid, "kill")
        *_, reason = await b.receive(lambda message: message[:2] == ("DOWN", ref))
        return reason

    def send(self, to, what, size):
        b.send(address(to), _message(what, size))

    def spawn_and_quit(self, label, node, traps_exits, reason):
        b.spawn_link("oracle:orphan", label, traps_exits, node=node)
        b.exit(reason)

    def monitor_node(self, peer):
        self.node.monitor_node(peer)

    async def disconnect(self, peer):
        self.node.disconnect(peer)
        await asyncio.sleep(0.02)
        await self.node.ping(peer)

    # --- names, groups and time ---------------------------------------------------------------------------------------

    async def register(self, name, pid):
        if name in GLOBALS:
            return await self.node.global_.register_name(name[1], pid)
        return b.register(name, pid)

    async def unregister(self, name):
        if name in GLOBALS:
            await self.node.global_.unregister_name(name[1])
        else:
            b.unregister(name)

    def whereis(self, name):
        return b.whereis(address(name)) or "undefined"

    async def set_lock(self, lock, nodes):
        """ALLOWED: OTP's failed attempt also frees what the process had locked before. So each attempt begins anew."""
        await self.del_lock(lock, nodes)
        return await self.node.global_.set_lock(lock, None if nodes == "all" else nodes, retries=0)

    async def del_lock(self, lock, nodes):
        await self.node.global_.del_lock(lock, None if nodes == "all" else nodes)

    async def trans(self, lock):
        if not await self.set_lock(lock, "all"):
            return "aborted"
        async with self.node.global_.trans(lock):
            return "ran"

    def join(self, group):
        self.node.groups.join(group)

    def leave(self, group):
        return self.node.groups.leave(group)

    def pg_monitor(self, label, group):
        ref, _ = self.node.groups.monitor(group)
        return bind(label, ref)

    async def pg_demonitor(self, ref):
        self.node.groups.demonitor(ref)
        await flush(lambda message: message[0] == ref)  # ALLOWED: it leaves the messages that have arrived

    def send_after(self, label, milliseconds, to):
        bind(label, b.send_after(milliseconds / 1000, to, ("timer", label)))

    def cancel_timer(self, timer):
        return b.cancel_timer(timer) is not None

    async def receive_beside_noise(self, milliseconds):
        noise = b.spawn(_make_noise, self_pid())
        try:
            return await b.receive(lambda message: message == "music", milliseconds / 1000)
        except TimeoutError:
            return "timeout"
        finally:
            b.exit(noise, "kill")
            while b.is_alive(self_pid()) and await flush(lambda message: message in ("noise", "music")):
                pass

    # --- requests -----------------------------------------------------------------------------------------------------

    def cast(self, to, step, size):
        b.cast(address(to), _message(step, size))

    async def call(self, to, step, size):
        return await b.call(address(to), _message(step, size))

    async def impatient(self, to, step):
        with suppress(b.CallError):
            await b.call(to, _message(step, 0), 0.001)

    async def stop(self, to, reason):
        await b.stop(to, reason, 5)
        return "stopped"

    async def stop_self(self):
        await b.stop(self_pid())

    async def bad_request(self, kind, to):
        """The errors differ. What counts is that there is one, and that the receiver lives on."""
        try:
            if kind == "state":
                await system.get_state(to)
            elif kind == "stop":
                await b.stop(to, "normal", "soon")
            else:
                await Tree.start_child(to, b.ChildSpec([], b.receive))
        except (b.BarrelError, TypeError):
            return "failed"

    async def rpc(self, peer, step):
        return await self.node.rpc(peer, "oracle", "attempt", [step])

    # --- supervisors --------------------------------------------------------------------------------------------------

    async def start(self, how, spec):
        return bind(spec[1], await Tree.start(how, spec))

    async def which_children(self, supervisor):
        children = await Tree.which_children(supervisor)
        return [(id, type(pid) is Pid or pid) for id, pid, _, _ in children]

    async def start_child(self, supervisor, child):
        return await Tree.start_child(supervisor, child_spec(*child))

    async def start_dynamic(self, supervisor, spec, restart):
        return await b.DynamicSupervisor.start_child(supervisor, child_spec(spec, restart))

    async def child(self, function, supervisor, id):
        result = await getattr(Tree, function)(supervisor, id)
        if result is None and function == "restart_child":  # ALLOWED: undefined arrives as None
            return "undefined"
        return result
