"""``examples/gateway``. Network namespaces stand for its machines."""

from __future__ import annotations

import asyncio
import os
import re
import runpy
import secrets
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
from fastapi import HTTPException

from barrel_p2p import CallError, GenServer, Node, Refused, method, self_pid, spawn, via
from barrel_p2p.testing import LocalCluster
from barrel_p2p.testing.world import World
from harness.cli.shell import BARREL
from harness.net.switch import Switch
from harness.os_process import Command
from harness.paths import ROOT
from harness.stories import story
from harness.waiting import until

EXAMPLE = ROOT / "examples" / "gateway"
CAP = 3
WORKERS = ["a1", "b1", "a2", "b2"]  # the letter is the machine, and its zone
FRONTS = ["a-front1", "b-front1", "a-front2", "b-front2"]
LIMIT = 60  # seconds

#: The example's worker, whose model counts the requests that run at once on all machines. Each request locks a file,
#: and the kernel releases the locks of a killed worker. So the count depends on no clock, and not on the library.
AUDITED = """
import asyncio, fcntl, itertools, os
from contextlib import ExitStack, suppress
import worker
from worker import main

def take_seat(tenant, files):
    with open(f"{tenant}.counts", "a") as counts:
        fcntl.flock(counts, fcntl.LOCK_EX)
        for count in itertools.count(1):
            with suppress(BlockingIOError):
                fcntl.flock(files.enter_context(open(f"{tenant}.{count}", "w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
                return print(count, file=counts)

async def run_model(tenant, prompt, model=worker.run_model):
    with ExitStack() as files:
        take_seat(tenant, files)
        yield f"{os.environ['NAME']} {os.environ['VERSION']} "
        while prompt == "endless":
            yield await asyncio.sleep(0.2, ".")
        async for token in model(tenant, prompt):
            yield token

class Tenant(worker.Tenant):
    async def keep(self, used, holders):
        with open(f"{self.key}.hosts", "a") as hosts:
            print(os.environ["NAME"], file=hosts)
        await super().keep(used, holders)

worker.run_model = run_model
worker.Tenant = Tenant
"""


class Site:
    """Two machines with two workers and two front ends each. The test reaches these through Unix sockets."""

    def __init__(self, switch: Switch, directory: Path, stack: ExitStack) -> None:
        self.directory = directory
        self.programs: dict[str, Command] = {}
        self.serving: dict[str, httpx.AsyncClient] = {}
        self._machines = dict(zip("ab", switch.hosts, strict=True))
        self._stack = stack
        self._environ = {
            "PATH": os.environ["PATH"],
            "PYTHONPATH": f"{EXAMPLE}:{directory}",
            "XDG_DATA_HOME": str(directory),
            "TMPDIR": str(directory),
            "BARREL_CLUSTER_SECRET": secrets.token_hex(),
            "BARREL_CONTACT_NODES": f"{self._node('a1')},{self._node('b1')}",
            "MODEL": "echo",
        }
        (directory / "audited.py").write_text(AUDITED)

    def _node(self, name: str) -> str:
        return f"{name}@{self._machines[name[0]].address}"

    def _start(self, name: str, *words: str, **environ: str) -> Command:
        machine = name[0]
        environ |= {"NAME": name, "BARREL_ZONE": machine, "BARREL_DISCOVERY_DIR": f"discovery-{machine}"}
        log = self.directory / f"{name}-{len(list(self.directory.glob('*.log')))}.log"
        words = (*self._machines[machine].inside, *words)
        program = Command(name, words, log=log, timeout=LIMIT, cwd=self.directory, env=self._environ | environ)
        self.programs[name] = self._stack.enter_context(program)
        return program

    async def barrel(self, *words: str) -> None:
        """Run a command of the operator through the first contact."""
        command = self._start("a-ops", *BARREL, *words[:2], self._node("a1"), *words[2:])
        await asyncio.to_thread(command.stop)

    def start_worker(self, name: str, version: int) -> None:
        (self.directory / f"{name}.ready").unlink(missing_ok=True)
        options = ["--ready-file", f"{name}.ready", "--admin-nodes", "ops@*", "--drain-timeout-ms", "60000"]
        options += ["--listen-port", "4433"] if name.endswith("1") else []
        self._start(name, *BARREL, "start", self._node(name), "--app", "audited:main", *options, VERSION=str(version))

    async def until_ready(self, *workers: str) -> None:
        await until(lambda: all((self.directory / f"{name}.ready").exists() for name in workers), LIMIT)

    async def start_front(self, name: str) -> None:
        front = self._start(name, sys.executable, "-m", "uvicorn", "front:app", "--uds", name, "--no-access-log")
        await until(lambda: "Uvicorn running" in front.log.read_text(), LIMIT, step=0.1)
        transport = httpx.AsyncHTTPTransport(uds=str(self.directory / name), verify=False)
        headers = {"Connection": "close"}
        self.serving[name] = httpx.AsyncClient(transport=transport, base_url="http://x", headers=headers, timeout=LIMIT)

    async def log_in(self, tenant: str, user: str) -> str:
        answer = await self.serving[FRONTS[0]].post("/sessions", params={"tenant": tenant, "user": user})
        return answer.raise_for_status().json()

    async def ask(self, front: str, session: str, prompt: str = "tea") -> httpx.Response:
        return await self.serving[front].post("/generate/echo", params={"session": session, "prompt": prompt})

    async def hold(self, front: str, session: str, stack: AsyncExitStack) -> str:
        """Wait for a slot, and keep it until the stack is closed. Returns the name of the worker."""
        chunks: list[AsyncIterator[str]] = []

        async def is_admitted() -> bool:
            params = {"session": session, "prompt": "endless"}
            answer = await stack.enter_async_context(
                self.serving[front].stream("POST", "/generate/echo", params=params)
            )
            chunks.append(answer.aiter_text())
            return answer.is_success

        await until(is_admitted, LIMIT, step=0.1)
        stack.push_async_callback(chunks[-1].aclose)
        return (await anext(chunks[-1])).split()[0]

    async def until_online(self, session: str, names: list[str]) -> None:
        async def are_online() -> bool:
            return (await self.serving[FRONTS[0]].get("/online", params={"session": session})).json() == names

        await until(are_online, LIMIT, step=0.1)

    async def batch(self, method: str, path: str, session: str, prompts: list[str] | None = None) -> Any:
        params = {"session": session, "model": "echo"}
        answer = await self.serving[FRONTS[0]].request(method, f"/batches/{path}", params=params, json=prompts)
        return answer.raise_for_status().json()

    def counts(self, tenant: str) -> list[int]:
        """For each request that has reached a model: how many of the tenant's requests ran then."""
        return [int(count) for count in (self.directory / f"{tenant}.counts").read_text().split()]


class Load:
    """More users than the tenant has slots."""

    def __init__(self, site: Site, session: str) -> None:
        self.outcomes: Counter[int | str] = Counter()
        self._site = site
        self._session = session
        self._open: Counter[str] = Counter()
        self._has_ended = False

    async def __aenter__(self) -> Load:
        self._users = asyncio.gather(*map(self._use, range(CAP + 2)))
        return self

    async def __aexit__(self, *_: object) -> None:
        self._has_ended = True
        await self._users

    async def _use(self, number: int) -> None:
        while not self._has_ended:
            front = list(self._site.serving)[number % len(self._site.serving)]
            self._open[front] += 1
            try:
                answer = await self._site.ask(front, self._session, "a b c d e f")
                assert not answer.is_success or answer.text.endswith(" a b c d e f "), "a partial reply looks whole"
                self.outcomes[answer.status_code] += 1
            except httpx.TransportError:
                self.outcomes["broken"] += 1
            self._open[front] -= 1
            await asyncio.sleep(0.2)

    async def until(self, status: int) -> None:
        """Wait for the next answer with that status."""
        before = self.outcomes[status]
        await until(lambda: self.outcomes[status] > before, LIMIT)

    async def stop_front(self, front: str) -> None:
        """Stop it as behind a load balancer, which takes it out first."""
        del self._site.serving[front]
        await until(lambda: not self._open[front], LIMIT)
        process = self._site.programs[front].process
        process.terminate()
        await asyncio.to_thread(process.wait, LIMIT)


async def start(site: Site) -> None:
    for name in WORKERS:
        site.start_worker(name, version=1)
    for name in WORKERS:
        await asyncio.to_thread(site.programs[name].line)
    await asyncio.gather(configure(site), *map(site.start_front, FRONTS))


async def configure(site: Site) -> None:
    await site.barrel("entities", "init", "--as", "ops@10.99.0.1")
    await asyncio.gather(
        site.barrel("maps", "put", "routes", '"echo"', '{"stable": 1}'),
        site.barrel("maps", "put", "limits", '"acme"', f'{{"per_minute": 100000, "at_once": {CAP}}}'),
        site.barrel("maps", "put", "limits", '"tiny"', '{"per_minute": 4, "at_once": 100}'),
        site.until_ready(*WORKERS),
    )


async def kill_a_front_end(site: Site, ann: str) -> None:
    """It has a user online, and all slots of the tenant."""
    from websockets.asyncio.client import unix_connect  # `make test` doesn't install it

    victim = FRONTS[3]
    bob = await site.log_in("acme", "bob")
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(unix_connect(str(site.directory / victim), f"ws://x/online?session={bob}"))
        async with unix_connect(str(site.directory / FRONTS[1]), f"ws://x/online?session={ann}") as socket:
            await socket.send("a heartbeat")
            await (await socket.ping())
            await site.until_online(ann, ["ann", "bob"])
        await site.until_online(ann, ["bob"])
        for _ in range(CAP):
            await site.hold(victim, ann, stack)
        assert (await site.ask(FRONTS[0], ann)).json() == "too many at once"
        del site.serving[victim]
        async with Load(site, ann) as load:
            site.programs[victim].kill()
            await load.until(200)


async def kill_a_worker(site: Site, ann: str, *, hosts_the_tenant: bool) -> None:
    """All slots are taken. Those of the other workers must stay taken."""
    async with AsyncExitStack() as stack:
        holders = [await site.hold(front, ann, stack) for front in site.serving]
        host = (site.directory / "acme.hosts").read_text().split()[-1]
        victim = host if hosts_the_tenant else next(name for name in holders if name != host)
        async with Load(site, ann) as load:
            site.programs[victim].kill()
            site.start_worker(victim, version=1)
            await site.until_ready(victim)
            await load.until(200 if victim in holders else 429)


async def deploy(site: Site, ann: str) -> None:
    """No request fails, while all workers and one front end are replaced."""

    async def replace_workers() -> None:
        for name in WORKERS:
            await load.until(200)
            await asyncio.to_thread(site.programs[name].terminate)
            site.start_worker(name, version=2)
            await site.until_ready(name)

    async def replace_front_end() -> None:
        await site.start_front(FRONTS[3])
        await load.stop_front(FRONTS[2])

    await site.barrel("maps", "put", "routes", '"echo"', '{"stable": 1, "canary": 2, "share": 1}')
    async with Load(site, ann) as load:
        await asyncio.gather(replace_workers(), replace_front_end())
    assert set(load.outcomes) == {200, 429}


@pytest.mark.slow
async def test_no_cap_is_exceeded_under_kills_and_a_rolling_deploy(tmp_path: Path) -> None:
    with Switch(2) as switch, ExitStack() as stack:
        site = Site(switch, tmp_path, stack)
        await start(site)
        ann = await site.log_in("acme", "ann")
        tim = await site.log_in("tiny", "tim")
        began = time.monotonic()
        for front in FRONTS:
            assert (await site.ask(front, tim)).text[0] == front[0], "a worker of another zone has answered"
        assert (await site.ask(FRONTS[0], "unknown")).status_code == 401

        prompts = [f"prompt{number}" for number in range(20)]
        await site.batch("PUT", "high/whole", ann, prompts)
        await site.batch("PUT", "low/cancelled", ann, prompts * 100)
        await site.batch("PUT", "high/whole", ann, prompts)
        with pytest.raises(httpx.HTTPStatusError, match="409"):
            await site.batch("PUT", "high/whole", ann, ["another prompt"])
        with pytest.raises(httpx.HTTPStatusError, match="413"):
            await site.batch("PUT", "high/large", ann, ["tea " * 300_000])
        for verb in "GET", "DELETE":
            with pytest.raises(httpx.HTTPStatusError, match="404"):
                await site.batch(verb, "high/large", ann)
        await kill_a_front_end(site, ann)
        await site.batch("DELETE", "low/cancelled", ann)
        await kill_a_worker(site, ann, hosts_the_tenant=True)
        await kill_a_worker(site, ann, hosts_the_tenant=False)
        await deploy(site, ann)

        async def has_ended() -> bool:
            return (await site.batch("GET", "high/whole", ann))["status"] != "running"

        await until(has_ended, LIMIT, step=0.1)
        assert [answer.split()[2] for answer in (await site.batch("GET", "high/whole", ann))["answers"]] == prompts
        assert (await site.batch("GET", "low/cancelled", ann))["status"] == "cancelled"
        await site.until_online(ann, [])
        async with AsyncExitStack() as held:  # No slot has leaked.
            for front in site.serving:
                await site.hold(front, ann, held)
        assert max(site.counts("acme")) == CAP

        for front in [*site.serving] * 3:
            await site.ask(front, tim)
        windows = 1 + (time.monotonic() - began) // 60  # A slow machine may reach the next one.
        assert 4 <= len(site.counts("tiny")) <= 4 * windows


@pytest.mark.slow
async def test_the_window_of_the_rate_limit_ends_after_a_minute() -> None:
    tenant = runpy.run_path(str(EXAMPLE / "worker.py"))["Tenant"]
    async with LocalCluster(1) as cluster, cluster.nodes[0].process():
        cluster.nodes[0].entities.register(tenant)
        for _ in range(2):
            await tenant.ref("acme").admit(self_pid(), per_minute=1, at_once=9)
            with pytest.raises(Refused, match="rate limit"):
                await tenant.ref("acme").admit(self_pid(), per_minute=1, at_once=9)
            await cluster.advance(60)


@pytest.mark.slow
@story
async def test_the_window_of_the_rate_limit_ends_during_an_outage(world: World) -> None:
    tenant = runpy.run_path(str(EXAMPLE / "worker.py"))["Tenant"]
    host = await world.start("worker", lambda node: node.entities.register(tenant))
    for _ in range(2):
        await host.run(lambda: tenant.ref("acme").admit(self_pid(), per_minute=1, at_once=9))
        await host.restart()
        with pytest.raises(Refused, match="rate limit"):
            await host.run(lambda: tenant.ref("acme").admit(self_pid(), per_minute=1, at_once=9))
        await host.stop()
        await asyncio.sleep(600)
        await host.start()


async def run_worker(node: Node, monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Run the example's worker on a node until it serves. Returns the names of its module."""
    worker = runpy.run_path(str(EXAMPLE / "worker.py"))
    monkeypatch.setenv("MODEL", "echo")
    monkeypatch.setenv("VERSION", "1")
    spawn(worker["main"], node, node=node)
    await until(lambda: node.registry.lookup("models"), LIMIT)
    return worker


@pytest.mark.slow
async def test_a_session_ends_after_an_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        worker = await run_worker(node, monkeypatch)
        monkeypatch.setitem(sys.modules, "worker", SimpleNamespace(**worker))
        front = runpy.run_path(str(EXAMPLE / "front.py"))
        node.maps.open("limits")["acme"] = {"per_minute": 1, "at_once": 1}
        front["log_in"].__globals__["node"] = node  # A client would not follow `advance`.
        session = await front["log_in"]("acme", "ann")
        await cluster.advance(3500)
        assert await front["logged_in"](session) == ("acme", "ann")
        await cluster.advance(101)
        with pytest.raises(HTTPException, match="401"):
            await front["logged_in"](session)


@pytest.mark.slow
async def test_a_misspelled_limit_is_no_refusal_of_the_tenant(monkeypatch: pytest.MonkeyPatch) -> None:
    async with LocalCluster(1) as cluster:
        (node,) = cluster.nodes
        worker = await run_worker(node, monkeypatch)
        node.maps.open("routes")["echo"] = {"stable": 1}
        node.maps.open("limits")["acme"] = {"per_minute": 1, "at_onse": 1}
        with pytest.raises(CallError, match="at_once") as caught:
            await anext(await worker["generate"](node, "acme", "echo", "tea"))
        assert not isinstance(caught.value, Refused)


class Versioned(GenServer):
    async def init(self, version: int) -> None:
        self.version = version

    @method(concurrent=True)
    async def generate(self, tenant: str, prompt: str):
        yield self.version


@story
async def test_the_stable_version_stands_in_for_a_frozen_canary(world) -> None:
    generate = runpy.run_path(str(EXAMPLE / "worker.py"))["generate"]
    front, retired, stable, canary = await world.cluster(4)
    for host, version in (retired, 0), (stable, 1), (canary, 2):
        await host.run(Versioned.start, version, name=via("pool", "models", meta={"model": "echo", "version": version}))
    await asyncio.sleep(1)

    async def version_for(route: dict) -> int:
        (await front.node.maps.aopen("routes"))["echo"] = route
        return await anext(await generate(front.node, "acme", "echo", "tea"))

    to_canary = {"stable": 1, "canary": 2, "share": 1}
    assert await front.run(version_for, to_canary | {"share": 0}) == 1
    assert await front.run(version_for, {"stable": 1, "canary": 2}) == 1
    assert await front.run(version_for, to_canary) == 2
    canary.freeze(60)
    lost = front.run(version_for, to_canary)
    await asyncio.sleep(1)
    assert {await front.run(version_for, to_canary) for _ in range(20)} == {1}
    lost.cancel()


def test_the_example_is_short() -> None:
    assert 0 < sum(len(file.read_text().splitlines()) for file in EXAMPLE.glob("*.py")) <= 200


def test_its_page_quotes_it_and_has_the_words_that_people_search_for() -> None:
    page = (ROOT / "docs/how-to/from-redis.md").read_text()
    (block,) = re.findall(r"```python\n(.*?)```", page, re.DOTALL)
    assert block in (EXAMPLE / "worker.py").read_text()
    headings = " ".join(re.findall(r"^#+ (.*)", page, re.MULTILINE)).lower()
    assert all(word in headings for word in ("presence", "rate limit", "semaphore"))
