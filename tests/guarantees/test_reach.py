"""Only a contact needs a known port: each node calls each other one, with several nodes on each of several machines."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress

import pytest

from guarantees import reach
from guarantees.hosts import COOKIE, PORT, each, until
from harness.logs import BLOCKED_LOOP
from harness.os_process import Command
from harness.paths import ROOT

pytestmark = pytest.mark.slow

MACHINES, NODES = 4, 5  # on each
CONTACT_MACHINES = (0, 1)
GET = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1]).read().decode())"


class Layout:
    """Two machines have a contact. All other nodes are workers, whose ports nobody is told."""

    def __init__(self, site, ports, stack):
        self.site, self.ports, self.stack = site, ports, stack
        self.contact_names = [site.name(machine) for machine in CONTACT_MACHINES]
        self.contacts, self.clients = [], []
        self.workers = {}  # by machine: hosts, or a web server
        self.starts = 0

    def address(self, machine):
        return self.site.switch.hosts[machine].address

    def names_on(self, machine):
        return [f"web-{n}@{self.address(machine)}" for n in range(NODES - (machine in CONTACT_MACHINES))]

    @property
    def members(self):
        return sorted([host.name for host in self.contacts] + [n for m in self.workers for n in self.names_on(m)])

    async def start(self):
        for machine in CONTACT_MACHINES:
            self.contacts.append(await self.site.start(machine, reach.export, contact_nodes=self.contact_names))
        for machine in range(MACHINES):
            await self.start_workers(machine)
        for machine in (2, 3):
            self.clients.append(await self.site.client(machine, reach.export, contact_nodes=self.contact_names))

    async def start_workers(self, machine):
        self.starts += 1
        names, options = self.names_on(machine), {"contact_nodes": self.contact_names}
        if self.ports == "slots":
            name = f"web-{{slot}}@{self.address(machine)}"
            self.workers[machine] = self.uvicorn(machine, len(names), name=name, slots=NODES, cookie=COOKIE, **options)
            return
        ports = [0 if self.ports == "free" else 9000 + 10 * self.starts + n for n in range(NODES)]
        self.workers[machine] = await asyncio.gather(
            *(
                self.site.start(machine, reach.export, name=name, listen_port=port, **options)
                for name, port in zip(names, ports, strict=False)
            )
        )

    def uvicorn(self, machine, workers, **options):
        directory = self.site.directory / f"machine-{machine}"
        directory.mkdir(exist_ok=True)
        words = [*self.site.switch.hosts[machine].inside, sys.executable, "-m", "uvicorn", "guarantees.reach:app"]
        words += ["--factory", "--workers", str(workers), "--timeout-worker-healthcheck", "120"]
        variables = os.environ | {"NODE": json.dumps(options), "PYTHONPATH": str(ROOT / "tests")}
        log = directory / f"uvicorn-{self.starts}.log"
        server = Command("uvicorn", words, log=log, timeout=120, cwd=directory, env=variables, start_new_session=True)
        self.stack.enter_context(server)
        self.stack.callback(kill_group, server)
        return server

    async def restart(self, machine):
        """The machine loses its power, and its nodes return under their names."""
        workers = self.workers.pop(machine)
        if self.ports == "slots":
            kill_group(workers)
            await asyncio.to_thread(workers.process.communicate)  # The workers hold its pipes until they have ended.
        else:
            await asyncio.gather(*(host.kill() for host in workers))
        await self.start_workers(machine)

    async def ask(self, name, function, *args):
        return await self.clients[0].do(reach.ask, name, function, *args)

    async def ask_all(self, names, function, *args):
        return await asyncio.gather(*(self.ask(name, function, *args) for name in names))

    async def settle(self):
        async def all_are_ready():
            with suppress(AssertionError):  # A node doesn't run yet.
                views = await self.ask_all(self.members, "view")
                return all(is_ready and sorted(members) == self.members for is_ready, members in views)

        await until(all_are_ready, 120)

    async def failures(self):
        """The ordered pairs that can't call each other."""
        await self.settle()
        names = self.members + [client.name for client in self.clients]
        for name in names:
            await self.ask(name, "hang_up", self.clients[0].name)

        async def all_have_noticed():
            peers = dict(zip(names, await self.ask_all(names, "nodes"), strict=True))
            return all(name in peers.get(peer, ()) for name in names for peer in peers[name])

        await until(all_have_noticed)
        return [text for name in names for text in await self.ask(name, "failures", names)]

    def wrong_names(self):
        """The log lines about a node that has answered in place of another."""
        lines = [text for host in self.site.started for _, _, text in host.heard["log"]]
        lines += [line for log in self.site.directory.glob("*/uvicorn-*.log") for line in log.read_text().splitlines()]
        return [line for line in lines if "We dialled" in line or "another name" in line or "our own name" in line]


def kill_group(server):
    with suppress(ProcessLookupError):
        os.killpg(server.process.pid, signal.SIGKILL)


@pytest.mark.machines(MACHINES, limit_s=280)
@pytest.mark.parametrize("ports", ["free", "fixed", "slots"])
async def test_each_node_calls_each_other_one(site, ports):
    with ExitStack() as stack:
        layout = Layout(site, ports, stack)
        await layout.start()
        assert len(layout.members) == MACHINES * NODES
        assert await layout.failures() == []

        before = await layout.ask_all(layout.names_on(3), "port")
        await layout.restart(3)
        assert await layout.failures() == []
        assert await layout.ask_all(layout.names_on(3), "port") != before

        while layout.contacts:
            await layout.contacts.pop().stop()
        assert await layout.failures() == []
        assert layout.wrong_names() == []


class Containers(Layout):
    """Each machine has containers with the same inner port, and the first ones are the contacts."""

    async def start(self):
        for machine in CONTACT_MACHINES:
            self.workers[machine] = []
            for name, port in zip(self.names_on(machine), (PORT, PORT + 1, PORT + 2), strict=True):
                inside = self.site.switch.add_container(machine, inner_port=PORT, outer_port=port)
                options = {"name": name, "advertise_port": port, "contact_nodes": self.contact_names}
                self.workers[machine].append(await self.site.start(inside, reach.export, **options))
        for machine in (0, 2):
            self.clients.append(await self.site.client(machine, reach.export, contact_nodes=self.contact_names))

    def names_on(self, machine):
        return [self.site.name(machine), *(f"web-{n}@{self.address(machine)}" for n in range(2))]


class PrivateNetwork(Layout):
    """Each default route leads to a public network, and the contact's name needs the resolver."""

    async def start(self):
        for machine in range(3):
            self.site.switch.add_public_network(machine)
        self.contact_names = ["seed@10.99.1"]  # The resolver reads this as 10.99.0.1, and needs no name server for it.
        options = {"contact_nodes": self.contact_names}
        self.contacts.append(await self.site.start(0, reach.export, name=self.contact_names[0], **options))
        await self.start_workers(1)
        for machine in (1, 2):
            self.clients.append(await self.site.client(machine, reach.export, **options))

    def names_on(self, machine):
        return super().names_on(machine)[:2]


@pytest.mark.machines(3)
@pytest.mark.parametrize("kind", [Containers, PrivateNetwork])
async def test_each_node_calls_each_other_one_in_containers_and_on_a_private_network(site, kind):
    layout = kind(site, "free", None)
    await layout.start()
    assert await layout.failures() == []
    assert [text for host in site.started for _, _, text in host.heard["log"] if BLOCKED_LOOP not in text] == []


@pytest.mark.machines(3)
async def test_a_member_behind_a_firewall_is_told_until_another_machine_has_dialled_it(site):
    contact = await site.start(0)
    allow = "ct state established accept; iif lo accept"
    site.switch.filter(1, f"table ip wall {{ chain rules {{ type filter hook input priority 0; {allow}; drop; }}; }}")
    closed, reachable = [await site.start(machine, listen_port=0) for machine in (1, 2)]
    port = await closed.do(reach.port)

    def warnings(host):
        return [text for _, _, text in host.heard["log"] if "open that port in the firewall" in text]

    await until(lambda: warnings(closed))
    assert f"can't dial its UDP port {port}" in warnings(closed)[0]
    assert await each([contact, closed, reachable], reach.has_closed_port) == [False, True, False]

    site.switch.filter(1, "flush ruleset")
    client = await site.client(2, contact_nodes=[contact.name])
    await client.do("connect", closed.name)
    assert not await closed.do(reach.has_closed_port)
    assert [len(warnings(host)) for host in (contact, closed, reachable)] == [0, 1, 0]


@pytest.mark.machines(3)
async def test_the_commands_reach_the_cluster_through_its_one_contact(site):
    options = {"observable": True, "admin_nodes": ["*@*"]}
    contact = await site.start(0, **options)
    names = [f"web-{n}@{site.switch.hosts[1].address}" for n in range(3)]
    workers = [await site.start(1, name=name, listen_port=0, **options) for name in names]
    await each(workers, reach.serve)
    await each([contact, *workers], "wait_ready")
    assert [await workers[0].do(reach.count, key) for key in range(20)] == [1] * 20

    inside = site.switch.hosts[2].inside
    variables = os.environ | {"BARREL_COOKIE": COOKIE, "XDG_DATA_HOME": str(site.directory / "operator")}
    barrel, how = [*inside, sys.executable, "-m", "barrel_p2p.cli"], {"cwd": site.directory, "env": variables}

    async def run(*words, status=0):
        done = await asyncio.to_thread(subprocess.run, words, capture_output=True, text=True, timeout=100, **how)
        assert done.returncode == status, done.stdout + done.stderr
        return " ".join((done.stdout + done.stderr).split())

    assert "4 nodes" in await run(*barrel, "top", contact.name, "--once")
    assert "web-" in await run(*barrel, "call", contact.name, "--service", "places", '"where"')
    assert "20 states" in await run(*barrel, "backup", contact.name, "backup.zip")

    assert "add --contact-nodes" in await run(*barrel, "ping", names[1], status=3)
    assert names[1] in await run(*barrel, "ping", names[1], "--contact-nodes", contact.name)
    assert "20 states" in await run(*barrel, "backup", names[1], "backup.zip", "--contact-nodes", contact.name)
    assert "needs a known port" in await run(*barrel, "doctor", names[1], "--via", names[0], status=3)
    assert "--via" in await run(*barrel, "doctor", names[1], status=3)
    port = await workers[1].do(reach.port)
    report = await run(*barrel, "doctor", names[1], "--via", contact.name)
    assert f"the member {contact.name} says that it has stated the port {port}" in report
    report = await run(*barrel, "doctor", f"absent@{site.switch.hosts[0].address}", "--via", contact.name, status=3)
    assert "knows no living node of that name" in report
    assert f"because {contact.name} listens there" in report

    with Command("dashboard", [*barrel, "dashboard", contact.name, "--no-browser"], timeout=100, **how) as dashboard:
        [link] = re.findall(r"http://\S+", await asyncio.to_thread(dashboard.line))
        page = await run(*inside, sys.executable, "-c", GET, link)
        assert all(name in page for name in names)

    assert [text for _, _, text in contact.heard["log"] if BLOCKED_LOOP not in text] == []


@pytest.mark.machines(3)
async def test_a_pod_whose_name_has_no_record_is_reached_also_after_its_address_has_changed(site):
    contact = await site.start(0, reach.export)
    pod = await site.start(1, reach.export, name="pod@pod.invalid", listen_port=0, listen_host="0.0.0.0")
    await pod.do("wait_ready")
    for _ in range(2):
        await until(lambda: contact.do(reach.has_stated, pod.name, site.switch.hosts[1].address))
        client = await site.client(2, contact_nodes=[contact.name])
        assert await client.do(reach.ask, pod.name, "name") == pod.name
        await client.stop()
        site.switch.move(1)
