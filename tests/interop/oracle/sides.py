"""Starts two nodes of OTP and two of this library, each with its process ``stage``."""

import asyncio
import os
import secrets
import subprocess
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager, suppress

from barrel_p2p import Atom, send, spawn, whereis
from barrel_p2p.term.codec import decode, encode
from barrel_p2p.testing import LocalCluster
from harness import needs
from harness.erlang.beside_erlang import compiled
from harness.net.ports import reserve_port
from interop.oracle import steps
from interop.oracle.observing import Side
from interop.oracle.scripts import with_atoms

TIMEOUT_S = 60  # for one answer on a busy machine


def otp_release():
    question = "io:put_chars(erlang:system_info(otp_release)), halt()."
    return int(subprocess.check_output([needs.program("erl"), "-noshell", "-eval", question]))


@asynccontextmanager
async def both_sides():
    """The side of OTP, and that of this library."""
    erlang = _ErlangStages()
    try:
        await erlang.start()
        async with LocalCluster(names=("a", "b"), contact_nodes=["a@127.0.0.1"]) as cluster:
            library = Side(_PythonStages(cluster.nodes))
            yield Side(erlang), library
            await library.reset()
    finally:
        await erlang.stop()


class _PythonStages:
    def __init__(self, nodes):
        self.nodes = {node.name[0]: node.name for node in nodes}
        self._requests = {node.name: asyncio.Queue() for node in nodes}
        for node in nodes:
            steps.nodes[node.name] = node
            for function in (steps.puppet, steps.orphan, steps.attempt):
                node.export(function, module="oracle")
            spawn(self._stage, node, node=node, name="stage")

    async def ask(self, node, *step):
        answer = asyncio.Future()
        self._requests[node].put_nowait((with_atoms(step), answer))
        return await asyncio.wait_for(answer, TIMEOUT_S)

    async def _stage(self, node):
        while True:
            step, answer = await self._requests[node.name].get()
            match step:
                case ("tell", pid, message):
                    answer.set_result(send(pid, message))
                case ("look", peer, names, groups):
                    await node.ping(peer)
                    holders = [whereis(steps.address(name)) for name in names]
                    members = [node.groups.members(group) for group in groups]
                    events = await steps.flush() + [("busy",)] * len(steps.sleeping)
                    answer.set_result((events, holders + members))
                case _:
                    answer.set_result(await steps.attempt(step))


class _ErlangStages:
    """Both nodes have one port on two addresses, so they need no epmd. They end with their stdin."""

    def __init__(self):
        self.nodes = {"a": Atom(f"a{os.getpid()}@127.0.0.1"), "b": Atom(f"b{os.getpid()}@127.0.0.2")}
        self._processes = {}

    async def start(self):
        code = await asyncio.to_thread(compiled, "oracle")
        flags = f"""
            +S 1 +P 1024 +sbwt none -noinput -pa {code.name} -setcookie c{secrets.token_hex()}
            -start_epmd false -erl_epmd_port {reserve_port()} -eval spawn(oracle,main,[])
            -kernel logger_level none prevent_overlapping_partitions false
        """.split()
        for name in self.nodes.values():
            address = "{" + name.partition("@")[2].replace(".", ",") + "}"
            command = [needs.program("erl"), *flags, "inet_dist_use_interface", address, "-name", name]
            self._processes[name] = await asyncio.create_subprocess_exec(*command, stdin=PIPE, stdout=PIPE)
            await self.ask(name, "disconnect", self.nodes["a"])  # This step connects again afterwards.

    async def stop(self):
        for process in self._processes.values():
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    async def ask(self, node, *step):
        process = self._processes[node]
        request = encode(with_atoms(step))
        process.stdin.write(len(request).to_bytes(4) + request)
        async with asyncio.timeout(TIMEOUT_S):
            size = int.from_bytes(await process.stdout.readexactly(4))
            return decode(await process.stdout.readexactly(size))
