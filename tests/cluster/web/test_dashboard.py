"""The dashboard: the web application with real nodes, and the command with a real browser."""

from __future__ import annotations

import asyncio
import itertools
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import (
    Atom,
    ConfigError,
    GenServer,
    Node,
    call,
    client,
    entity,
    export_observer,
    receive,
    send,
    spawn,
    via,
)
from barrel_p2p.cli.top_view import View
from barrel_p2p.node.recent import RecentEvents
from barrel_p2p.observe.crawl import Source, crawl
from barrel_p2p.observe.observer import PROCESSES_PER_PIECE
from barrel_p2p.overlay.service import Overlay
from barrel_p2p.process.current import current_process
from barrel_p2p.process.process import Process
from barrel_p2p.support import pace
from barrel_p2p.testing.local import COOKIE, LocalCluster
from barrel_p2p.web import app
from barrel_p2p.web.extra import make_app
from harness import needs
from harness.cli.shell import BARREL, Shell
from harness.cluster import Cluster, new_cluster
from harness.internals import service_of
from harness.process.processes import Echo
from harness.waiting import block_until, until
from harness.web.asgi import PAGE, TOKEN, get

BOB = "bob@127.0.0.1"
LONG = "worker-0123456789abcdef0123456789abcdef"  # as long as the name of a client
EVIL = "<script>alert(1)</script>"


# --- the application --------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_the_page_shows_the_cluster_and_probes_are_answered(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    site = app(alice, token=TOKEN)
    export_observer(bob)
    pid = await Echo.start(name="counter", node=bob)
    bob.registry.register("prices", pid, {"zone": "<i>"})
    bob.maps.open("sessions")["user"] = 1
    bob.entities.register("room", Echo)
    await until(lambda: alice.registry.lookup("prices"))
    page = await get(site, PAGE)
    assert page.status == 200 and page.headers["cache-control"] == "no-cache"
    assert "{&#39;zone&#39;: &#39;&lt;i&gt;&#39;}" in page.text
    for text in (">bob@127.0.0.1</a>", "offers <b>prices</b>", "sessions", "room", "broadcast tree"):
        assert text in page.text, text
    detail = await get(site, f"{PAGE}?node={bob.name}")
    assert f"<h2>{bob.name}</h2>" in detail.text and "Peers" in detail.text and "counter" in detail.text
    assert "counter" not in page.text, "an empty mailbox says nothing"
    nobody = await get(site, f"{PAGE}?node={EVIL}")
    assert nobody.status == 200 and "No details: it is not in the cluster" in nobody.text
    assert EVIL not in nobody.text

    assert (await get(site, "/healthz")).text == "ok\n"
    assert (await get(site, "/readyz")).status == 200
    metrics = await get(site, "/metrics")
    assert metrics.headers["content-type"].startswith("text/plain")
    assert 'barrel_p2p_channel_count{node="alice@127.0.0.1"} 1' in metrics.text
    assert "Plotly" in (await get(site, f"{PAGE}plotly/plotly.min.js")).text
    assert "refresh" in (await get(site, f"{PAGE}page/page.js")).text


@pytest.mark.slow
async def test_the_page_and_top_show_problems_hosts_and_schedules(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    export_observer(bob)
    bob.entities.register("room", Echo)
    bob.reminders.every("report", lambda: None, seconds=86_400)
    bob.reminders.every("export", lambda: int(EVIL), seconds=1)
    wanted = (
        r"report .* \d{4}-\d\d-\d\d 00:00:00 .* bob@",
        rf"room +{BOB} +voter  up",
        rf"schedule fails +export +{BOB} .*\n  ValueError",
        rf"unready +the node +{BOB}\n.* holds its readiness",
        rf"room {re.escape(repr(EVIL))} +{BOB} +\d",
    )
    with bob.hold_readiness():
        async with asyncio.timeout(40):
            while True:
                await call(entity("room", EVIL), "hello", node=bob, timeout=30)
                now = await crawl(Source.within(alice), 10)
                text = View(alice.name, width=200).frame(now, now, "")
                if all(re.search(pattern, text) for pattern in wanted):
                    break
                await asyncio.sleep(0.1)
        page = (await get(app(alice, token=TOKEN), PAGE)).text
    assert all(part in page for part in (">schedule fails<", ">unready<", ">voters<", ">report<")) and EVIL not in page


@pytest.mark.slow
async def test_a_client_is_no_node_that_fails_to_answer(tmp_path: Path) -> None:
    async with LocalCluster(1, directory=tmp_path) as cluster:
        (node,) = cluster.nodes
        node.maps.open("prices")["tea"] = 3
        async with client(cookie=COOKIE, discovery_dir=tmp_path / "discovery", contact_nodes=[node.name]) as worker:
            await until(lambda: worker.name in service_of(node, Overlay).linked)
            now = await crawl(Source.within(node), 10)
            page = (await get(app(node, token=TOKEN), PAGE)).text
    text = View(node.name).frame(now, now, "")
    assert "1 node and 1 client" in text and "map prices 1" in text and "not observable" not in text
    assert "1 client" in page and "a client" in page
    titles, _, row = next(part for part in text.split("\n\n") if part.startswith("NODE")).splitlines()
    assert row == f"{worker.name[:15]}...@127.0.0.1  a client" and titles.index("UP") == row.index("a client")


@pytest.mark.slow
async def test_recent_events_tell_who_came_and_went_and_why(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    kinds = [event[1] for event in service_of(alice, RecentEvents)]
    assert kinds == ["node_up"]

    async def crash() -> None:
        await receive()
        raise ValueError("no apples")

    pid = spawn(crash, node=bob)
    bob.registry.register("prices", pid)
    await until(lambda: alice.registry.lookup("prices"))
    send(pid, "go")
    await until(lambda: not alice.registry.lookup("prices"))
    await bob.stop()
    await until(lambda: next(iter(service_of(alice, RecentEvents)))[1] == "node_down")
    page = (await get(app(alice, token=TOKEN), PAGE)).text
    for text in ("</a> is gone", "</a> lost the service <b>prices</b>: ValueError: no apples", "</a> joined"):
        assert text in page, text


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/metrics", PAGE])
async def test_other_tasks_run_while_a_node_reports(alice: Node, monkeypatch: pytest.MonkeyPatch, path: str) -> None:
    """The clock says that each piece of work takes a second."""
    count, seen = 3 * PROCESSES_PER_PIECE, []
    for _ in range(count):
        spawn(receive, node=alice)
    site = app(alice, token=TOKEN)
    queued = Process.queued.fget
    monkeypatch.setattr(Process, "queued", property(lambda process: seen.append("m") or queued(process)))
    monkeypatch.setattr(pace, "precise_clock", lambda loop: itertools.count().__next__)
    report = asyncio.ensure_future(get(site, path))
    while not report.done():
        seen.append(" ")
        await asyncio.sleep(0)
    assert report.result().status == 200 and seen.count("m") >= 2 * count
    assert max(map(len, "".join(seen).split())) < 1.2 * count, "a step looks at each process at most once"


async def test_a_node_that_does_not_run_is_not_ready(tmp_path: Path) -> None:
    async with new_cluster(tmp_path):
        node = Node("carol@127.0.0.1", data_dir=tmp_path / "carol", cookie="c")
        site = app(node, token=TOKEN)
        assert (await get(site, "/readyz")).status == (await get(site, PAGE)).status == 503
        async with node:
            assert (await get(site, "/readyz")).status == (await get(site, PAGE)).status == 200
        assert (await get(site, "/readyz")).status == 503


async def test_readyz_gives_its_reasons_but_not_to_other_websites(alice: Node) -> None:
    loaded = asyncio.Event()

    class Model(GenServer):
        async def init(self):
            await loaded.wait()

    site = app(alice, token=TOKEN)
    start = asyncio.create_task(Model.start(name=via("pool", "embeddings"), node=alice))
    await until(lambda: not alice.ready)
    unready = f"{alice.name} is not ready"
    reason = "the init of its server for the pool 'embeddings' has not returned"
    assert (await get(site, "/readyz")).text == f"{unready}: {reason}\n"
    assert (await get(site, "/readyz", host="evil.example")).text == f"{unready}\n"
    loaded.set()
    await start
    with alice.hold_readiness():
        assert (await get(site, "/readyz")).text == f"{unready}: its program holds its readiness\n"


@pytest.mark.slow
async def test_other_websites_can_t_read_it_through_a_name_of_their_own(alice: Node) -> None:
    site = app(alice, token=TOKEN, hosts=["ops.example.com"])
    for host in ("localhost", "127.0.0.1:80", "[::1]:8000", "10.0.0.7", "OPS.example.com"):
        assert (await get(site, PAGE, host)).status == 200, host
    for host in ("evil.example", "127.0.0.1.evil.example:8000", "localhost.evil.example", "", "[::1"):
        for path in (PAGE, "/metrics"):
            refused = await get(site, path, host)
            assert refused.status == 421 and alice.name not in refused.text, host
    assert (await get(site, "/healthz", "pod-7")).status == 200, "probes use any name"
    single = app(alice, token=TOKEN, hosts="ops.example.com")
    assert [(await get(single, PAGE, host)).status for host in ("ops.example.com", "o")] == [200, 421]
    policy = (await get(site, PAGE)).headers["content-security-policy"]
    assert "script-src 'self';" in policy and "frame-ancestors 'none'" in policy


async def test_a_name_that_is_no_utf_8_hides_no_node(cluster: Cluster) -> None:
    alice, bob = await cluster.neighbours("alice", "bob")
    export_observer(bob)
    file = b"r\xe9sum\xe9.pdf".decode(errors="surrogateescape")

    async def convert(label: str) -> None:
        current_process().label = label
        await receive()

    for label in (file, file + "\udce9" * 300):
        spawn(convert, label, node=bob)
    bob._runtime.incidents.add("crashing", file, file, file)
    now = await crawl(Source.within(alice), 10)
    assert bob.name in now.seen, now.unseen
    assert sum(each["name"].startswith("r\ufffdsum\ufffd.pdf") for each in now.seen[bob.name]["top"]) == 2
    assert "crashing  r\ufffdsum\ufffd.pdf" in View(alice.name).frame(now, now, "")


@pytest.mark.slow
async def test_names_from_other_nodes_are_text(cluster: Cluster) -> None:
    """A service, a process and a map with bad names, and a node that answers with HTML wherever it can."""

    alice, bob, liar = await cluster.neighbours("alice", "bob", "liar")
    export_observer(bob)

    async def sleep() -> None:
        current_process().label = EVIL
        await receive()

    bob.registry.register(EVIL, spawn(sleep, node=bob))
    bob.maps.open(EVIL)["a"] = 1
    bob.maps.open("</script><script>")
    honest = await bob.rpc(bob.name, "barrel_p2p_observer", "snapshot", [])

    def lie(path: Any = None) -> Any:
        process = {**honest["top"][0], Atom("state"): Atom(EVIL), Atom("name"): EVIL}
        return {**honest, "node": liar.name, "version": EVIL, "carrier": Atom(EVIL), "top": [process],
                "entities": {Atom(EVIL): 1}}  # fmt: skip

    liar.export(lie, module="barrel_p2p_observer", name="snapshot")
    await until(lambda: alice.registry.lookup(EVIL))
    site = app(alice, token=TOKEN)
    for target in (PAGE, f"{PAGE}?node={liar.name}", f"{PAGE}?node={bob.name}"):
        page = (await get(site, target)).text
        assert EVIL not in page and "&lt;script&gt;alert(1)&lt;/script&gt;" in page
        assert page.count("<script") == page.count("</script>") == 3


@pytest.mark.slow
async def test_browsers_share_the_looks_and_without_browsers_nothing_is_asked(alice: Node) -> None:
    inner, asked = Source.within(alice), []

    async def ask(function: Atom, path: list[Atom]) -> Any:
        asked.append(function)
        return await inner.ask(function, path)

    site = make_app(Source(inner.target, ask), (), TOKEN)
    assert not asked
    pages = await asyncio.gather(*(get(site, PAGE) for _ in range(20)))
    assert {page.status for page in pages} == {200} and sorted(asked) == ["directory", "snapshot"]
    assert (await get(site, "/metrics")).status != 200, "the node of the command is nobody's business"


@pytest.mark.parametrize("package", ["plotly", "jinja2"])
async def test_only_the_page_needs_more_than_starlette(cluster, monkeypatch, package):
    monkeypatch.delitem(sys.modules, "barrel_p2p.web.site", raising=False)
    monkeypatch.setitem(sys.modules, package, None)
    alice = await cluster.node("alice")
    site = app(alice)
    assert (await get(site, "/readyz")).status == 200
    assert (await get(site, "/metrics")).status == 200
    with pytest.raises(ConfigError, match="needs its extra"):
        app(alice, token=TOKEN)


@pytest.mark.slow
async def test_the_page_needs_its_token_and_probes_need_none(alice: Node) -> None:
    wrong = ("/", f"/{TOKEN[:-1]}/", f"/{TOKEN}x/", "/%C3%A9\xe9/", "/page/page.js", f"/?token={TOKEN}", f"/x{PAGE}")
    for site in (app(alice), app(alice, token=TOKEN)):
        for path in wrong:
            refused = await get(site, path)
            assert refused.status in (403, 404) and alice.name not in refused.text and TOKEN not in refused.text, path
        assert "web.app(node, token=...)" in (await get(site, "/")).text
        assert [(await get(site, path)).status for path in ("/healthz", "/readyz", "/metrics")] == [200] * 3
    assert (await get(app(alice), PAGE)).status == 404
    assert alice.name in (await get(site, PAGE)).text
    assert (await get(site, PAGE.rstrip("/"))).headers["location"].endswith(PAGE)


@pytest.mark.parametrize("token", ["", "secret", f"{TOKEN}/", f"{TOKEN}\n", TOKEN.encode(), "x" * 256])
def test_a_token_is_long_and_fits_into_a_link(token) -> None:
    with pytest.raises(ConfigError, match="20 to 255 letters"):
        app(Node("a@127.0.0.1"), token=token)


def test_without_the_extra_the_error_says_what_to_install(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "barrel_p2p.web.site", raising=False)
    monkeypatch.setitem(sys.modules, "starlette.applications", None)
    with pytest.raises(ConfigError, match="pip install jinja2 plotly starlette uvicorn"):
        app(Node("a@127.0.0.1"))


# --- the command ------------------------------------------------------------------------------------------------------

APP = """
from barrel_p2p import GenServer, receive

class Counter(GenServer): pass

async def main(node):
    node.registry.register("prices", await Counter.start(name="counter"))
    await receive()
"""
NAMES_ARE_INSIDE = """() => {
    const frame = document.querySelector("#graph").getBoundingClientRect();
    const boxes = [...document.querySelectorAll("#graph .textpoint")].map((name) => name.getBoundingClientRect());
    return boxes.every((box) => frame.left <= box.left && box.right <= frame.right);
}"""


@pytest.mark.slow
def test_the_command_takes_its_token_from_a_private_file(shell: Shell) -> None:
    shell.start(BOB, "--observable")
    shell.run("cookie", "token")
    words = ["dashboard", BOB, "--port", "0", "--no-browser", "--token-file", "token"]
    command = subprocess.Popen([*BARREL, *words], cwd=shell.directory, env=shell.environ, stdout=subprocess.PIPE)
    with command:
        line = command.stdout.readline().decode()
        command.kill()
    assert f"/{(shell.directory / 'token').read_text().strip()}/ " in line
    (shell.directory / "token").chmod(0o644)
    assert "chmod 600" in shell.run(*words, status=2)
    (shell.directory / "token").chmod(0o600)
    for text, cause in (("hush", "has 4 characters"), (f"{TOKEN}=", "other characters"), (f"{TOKEN}\nhush", "lines")):
        (shell.directory / "token").write_text(text)
        error = shell.run(*words, status=2)
        assert "the token in token " in error and cause in error and text not in error
    assert "from lost: No such file" in shell.run(*words[:-1], "lost", status=2)
    assert TOKEN not in shell.run(*words[:-1], TOKEN, status=2)


@pytest.mark.costly
@pytest.mark.slow
def test_clicks_show_the_details_of_nodes(shell: Shell) -> None:
    chromium = needs.program("chromium")
    from playwright.sync_api import expect, sync_playwright

    shell.start(BOB, "--observable", "--app", "shop:main")
    shell.start("alice@127.0.0.1", "--observable", "--contact-nodes", BOB)
    shell.start(f"{LONG}@127.0.0.1", "--contact-nodes", BOB)
    browser = shell.directory / "browser"  # what the command opens
    browser.write_text('#!/bin/sh\necho "$1" > draft\nmv draft opened\n')
    browser.chmod(0o755)
    command = subprocess.Popen(
        [*BARREL, "dashboard", BOB, "--port", "0"], cwd=shell.directory,
        env=shell.environ | {"BROWSER": str(browser), "HOME": str(shell.directory)}, stdout=subprocess.PIPE, text=True,
    )  # fmt: skip
    shell.nodes.append(command)
    assert command.stdout is not None
    url = re.search(r"http://127\.0\.0\.1:\d+/\w{64}/", command.stdout.readline())
    assert url is not None
    block_until(lambda: (shell.directory / "opened").exists())
    opened = (shell.directory / "opened").read_text().strip()
    assert opened.startswith("file:"), "other users can read the arguments of the browser"
    (private,) = shell.directory.glob("barrel-dashboard-*")  # A snap reads neither /tmp nor hidden folders.
    assert opened.startswith(private.as_uri()) and not private.stat().st_mode & 0o077

    with sync_playwright() as driver:
        window = driver.chromium.launch(
            executable_path=chromium, args=["--disable-background-networking", "--disable-gpu"]
        )
        page = window.new_page(reduced_motion="reduce")
        page.set_default_timeout(60_000)  # for busy machines
        expect.set_options(timeout=30_000)
        complaints: list[Any] = []
        page.on("console", lambda message: complaints.append(message.text))
        page.on("pageerror", complaints.append)
        own = (opened, url[0], "data:")
        page.on("request", lambda request: request.url.startswith(own) or complaints.append(request.url))
        page.goto(opened)
        expect(page.locator("#services")).to_contain_text("prices")
        expect(page.locator("#nodes")).to_contain_text("alice@127.0.0.1")
        page.locator("#nodes").get_by_text("alice@127.0.0.1").click()
        expect(page.locator("#detail h2")).to_have_text("alice@127.0.0.1")
        page.locator("#detail").get_by_text("bob").click()
        expect(page.locator("#detail h2")).to_have_text(BOB)
        expect(page.locator("#detail")).to_contain_text("counter")
        page.go_back()
        expect(page.locator("#detail h2")).to_have_text("alice@127.0.0.1")
        page.get_by_label("Close").click()
        expect(page.locator("#detail h2")).to_have_text("Recent events")

        place = page.locator("#graph .scatterlayer .point").first.bounding_box()
        assert place is not None
        page.mouse.click(place["x"] + place["width"] / 2, place["y"] + place["height"] / 2)
        expect(page.locator("#detail")).to_contain_text("Peers")
        page.set_viewport_size({"width": 360, "height": 700})
        expect(page.locator("#graph .textpoint")).to_contain_text(["worker-0123…abcdef"])
        page.wait_for_function(NAMES_ARE_INSIDE)
        assert not complaints

        for program, why in ((command, "server does not answer"), (shell.nodes[0], f"{BOB} does not answer")):
            program.send_signal(signal.SIGSTOP)
            expect(page.locator("#why")).to_contain_text(why)
            program.send_signal(signal.SIGCONT)
            expect(page.locator("#state")).to_have_text("live")

        shell.nodes.remove(command)
        command.send_signal(signal.SIGINT)
        assert command.wait(10) == 130
        assert not private.exists()
        expect(page.locator("#state")).to_have_text("contact lost")
        window.close()
