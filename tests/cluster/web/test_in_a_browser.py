"""The dashboard tells an operator the truth, in a real browser: when it is cut off, and when the cluster is sick."""

import asyncio
import logging
import re
import signal
import subprocess
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest

from barrel_p2p import (
    Atom,
    CallError,
    Entity,
    GenServer,
    Node,
    attempt,
    call,
    client,
    export_observer,
    method,
    via,
    web,
)
from barrel_p2p.entities.admin.service import StateAdmin
from barrel_p2p.metrics.instruments import REMINDER_FAILURES
from barrel_p2p.observe import health
from barrel_p2p.storage.embedded.roster import plan
from barrel_p2p.web import watch
from harness import needs
from harness.cli.shell import BARREL, Shell
from harness.cluster import COOKIE, ask
from harness.internals import service_of
from harness.member import Tally
from harness.net.ports import reserve_port
from harness.waiting import until
from harness.web.asgi import PAGE, TOKEN
from harness.web.proxy import Proxy

pytestmark = pytest.mark.slow

POOL = via("pool", "work")
FLAGS = ["--disable-background-networking", "--disable-gpu"]
PHONE = {"width": 360, "height": 700}
PERSIAN = "می\u200cخواهم"
FAMILY = "👨\u200d👩\u200d👧"


class Worker(GenServer):
    async def handle_call(self, request, from_):
        await asyncio.sleep(request)


class Account(Entity):
    kind = "account"

    async def init(self, key):
        pass

    @method
    async def bill(self, why: str = "no card") -> None:
        raise ValueError(why)


class Invoice(Entity):
    kind = "invoice"

    async def init(self, key):
        if key == "broken":
            raise LookupError("no such customer " * 30)

    @method
    async def send(self) -> None:
        await self.remind_after("dun", 0)

    async def handle_reminder(self, name):
        fail(self.key)


def fail(key, payload=None):
    if attempt() <= (3 if "bad" in key else 1):
        raise FileNotFoundError(2, "No such file or directory", "letter.html")


async def bill(node, key, *why):
    with pytest.raises(CallError):
        await Account.ref(key, node, timeout=60).bill(*why)


def expect(locator):
    from playwright.async_api import expect

    expect.set_options(timeout=60_000)
    return expect(locator)


@asynccontextmanager
async def dashboard(node, **options):
    """A browser that shows the page of a node, and the proxy between them. The page's clock can be advanced."""
    chromium = needs.program("chromium")
    import uvicorn
    from playwright.async_api import async_playwright

    server = uvicorn.Server(uvicorn.Config(web.app(node, token=TOKEN), port=0, log_config=None, ws="none"))
    serving = asyncio.create_task(server.serve())
    await until(lambda: server.started)
    try:
        async with async_playwright() as driver:
            browser = await driver.chromium.launch(executable_path=chromium, args=FLAGS)
            page = await browser.new_page(reduced_motion="reduce", **options)
            page.set_default_timeout(60_000)
            errors = []
            page.on("pageerror", lambda error: errors.append(error))
            await page.route("**/plotly.min.js", lambda route: route.abort())  # It is large, and nothing needs it.
            await page.clock.install()
            with Proxy(f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}") as proxy:
                await page.goto(proxy.url + PAGE, wait_until="domcontentloaded")
                yield page, proxy
                await browser.close()
            assert not errors
    finally:
        server.should_exit = True
        await serving


@pytest.fixture(autouse=True)
def fresh_polls(monkeypatch):
    monkeypatch.setattr(watch, "MAX_PAUSE_S", 0.1)


async def is_in_view(locator):
    await expect(locator).to_be_in_viewport(ratio=1)


async def test_a_hung_request_and_an_error_page_are_lost_contact_until_the_server_answers(alice):
    async with dashboard(alice) as (page, proxy):
        state, verdict = page.locator("#state"), page.locator("#verdict")
        await expect(verdict).to_have_text("Nothing is wrong.")
        proxy.hang()
        await page.clock.run_for(9_000)
        assert await state.inner_text() != "live"
        await expect(state).to_have_text("contact lost")
        await expect(verdict).to_have_text("The present state is unknown.")
        proxy.fail()
        await page.clock.run_for(9_000)
        await expect(page.locator("#why")).to_contain_text(re.compile(r"stale: it is \d+s old. Status 502"))
        assert "words of the proxy" not in await page.content()
        proxy.heal()
        await expect(state).to_have_text("live")
        await expect(verdict).to_have_text("Nothing is wrong.")
        await expect(page.locator("#why")).to_be_hidden()


async def test_the_data_of_a_stopped_node_is_stale_wherever_the_reader_is(cluster):
    node = Node("alice@127.0.0.1", **cluster.options("alice"))
    async with dashboard(node, viewport=PHONE) as (page, _):
        why = page.locator("#why")
        await expect(why).to_contain_text("There is no data yet. alice@127.0.0.1 does not answer")
        async with node:
            await expect(page.locator("#verdict")).to_have_text("Nothing is wrong.")
        for _ in range(2):
            await expect(why).to_contain_text(re.compile(r"stale: it is \d+s old. alice@127.0.0.1 does not answer"))
            await expect(page.locator("#verdict")).to_have_text("The present state is unknown.")
            await expect(page.locator("#nodes tbody tr")).to_have_text([re.compile("it does not answer")])
            assert await page.evaluate("scrollTo(0, 10000), scrollY") > 200
            await is_in_view(why)
            await page.reload(wait_until="domcontentloaded")
        async with node:
            await expect(page.locator("#state")).to_have_text("live")


async def test_a_pool_that_drops_calls_is_a_problem_and_each_failing_instance_has_its_row(cluster):
    nodes = first, *_ = await cluster.neighbours("one", "two", "three")
    for node in nodes:
        export_observer(node)
        await Worker.start(name=POOL, node=node)
    contact = {"contact_nodes": [first.name], "peers": {node.name: node.listen_address for node in nodes}}

    async def keep_calling(seconds, timeout):
        while True:
            with suppress(CallError):
                await call(POOL, seconds, timeout, node=caller)

    async with dashboard(first) as (page, _), client(cookie=COOKIE, **contact) as caller:
        await until(lambda: len(caller.registry.lookup("work")) == 3)
        callers = [asyncio.create_task(keep_calling(0.1, 0.3)) for _ in range(30)]
        row = page.locator("#problems tr:has(.overloaded)").first
        await expect(row).to_contain_text(re.compile(r"work.*calls per second are dropped"))
        for task in callers:
            task.cancel()
        await asyncio.wait(callers)
        for count, node in enumerate(nodes, 1):
            (instance,) = (one for one in first.registry.lookup("work") if one.node == node.name)
            for _ in range(count):
                with pytest.raises(CallError):
                    await call(instance.pid, "no number", 60, node=first)
        rows = page.locator("#problems tr:has(.crashing)")
        await expect(rows).to_have_count(3)
        for count, name in enumerate(("one", "two", "three"), 1):
            await expect(rows.filter(has=page.get_by_role("link", name=name)).locator(".times")).to_have_text(
                str(count)
            )


@pytest.mark.usefixtures("closed_ports")
async def test_a_killed_node_that_hosts_nothing_is_silent_and_then_dead(cluster):
    alice = await cluster.node("alice")
    async with dashboard(alice) as (page, _):
        idle = await cluster.member("idle", contact_nodes=[alice.name])
        await until(lambda: idle.name in alice.members())
        await idle.kill()
        for what in ("silent", "dead"):
            link = page.locator(f"#problems tr:has(.{what})").get_by_role("link")
            await expect(link).to_have_attribute("title", idle.name)
            await expect(page.locator("#nodes .lost")).to_contain_text(f"{idle.name}{what}")


async def test_a_key_that_keeps_failing_comes_before_hundreds_that_have_failed_once(alice):
    alice.entities.register(Account)
    await asyncio.gather(*(bill(alice, key) for key in range(300)))
    for _ in range(2):
        await bill(alice, "again")
    async with dashboard(alice) as (page, _):
        await expect(page.locator("#verdict h2")).to_have_text(re.compile(r"^\d+ problems and more$"))
        await expect(page.locator("#problems tr:has(.crashing) .where").first).to_have_text("account 'again'")


async def test_the_focus_and_a_selection_outlive_refreshes(alice):
    alice.entities.register(Account)
    await bill(alice, "ann", "first error")
    await bill(alice, "ben")
    async with dashboard(alice) as (page, _):
        rows = page.locator("#problems tr:has(.crashing)")
        ann, ben = rows.filter(has_text="'ann'"), rows.filter(has_text="'ben'")

        async def overtake(key, row, times):
            for _ in range(times):
                await bill(alice, key, "later error")
            await expect(rows.first).to_contain_text(key)
            await expect(row.locator(".times")).to_have_text(str(times + 1))

        await ben.get_by_role("link").focus()
        await overtake("ben", ben, 1)
        await expect(ben.get_by_role("link")).to_be_focused()

        await page.keyboard.press("Enter")
        await expect(page.locator("#detail h2")).to_have_text(alice.name)
        await expect(page.locator("#detail")).to_be_focused()
        await page.keyboard.press("Escape")
        await expect(page.locator("#detail h2")).to_have_text("Recent events")
        await expect(ben.get_by_role("link")).to_be_focused()

        await ann.locator(".detail").click(click_count=3)
        selected = await page.evaluate("String(getSelection())")
        assert "first error" in selected
        await overtake("ann", ann, 3)
        assert await page.evaluate("String(getSelection())") == selected
        await page.locator("#verdict").click()
        await expect(ann).to_contain_text("later error")


async def test_a_number_that_a_selection_holds_is_marked_as_old(alice):
    alice.entities.register(Account)
    await bill(alice, "ann")
    async with dashboard(alice) as (page, _):
        times = page.locator("#problems tr:has(.crashing) .times")
        mark = "(cell) => getComputedStyle(cell, '::after').content"
        await times.evaluate("(cell) => getSelection().setBaseAndExtent(cell.firstChild, 0, cell.firstChild, 1)")
        await bill(alice, "ann", "later error")
        await expect(page.locator("#problems")).to_contain_text("later error")
        assert (await times.inner_text(), await times.evaluate(mark)) == ("1", '" (old)"')
        assert await page.evaluate("String(getSelection())") == "1"
        await page.locator("#verdict").click()
        await expect(times).to_have_text("2")
        assert await times.evaluate(mark) == "none"


async def test_a_reminder_that_has_given_up_stays_listed_with_its_error_and_those_that_failed_once_do_not(alice):
    alice.entities.register(Invoice)
    alice.reminders.handle("mail", fail)

    async def send(*keys):
        await asyncio.gather(*(Invoice.ref(key, alice, timeout=60).send() for key in keys))
        await asyncio.gather(*(alice.reminders.remind_after(("mail", key), 0) for key in keys))

    await send("bad")
    async with dashboard(alice) as (page, _):
        rows = page.locator("#problems tr:has(.reminder-fails)")
        given_up = re.compile(r"reminder ended.*'bad'.*ended after 3 failures.*'letter.html' \(.*py:\d+ in fail\)")
        await expect(rows).to_have_text([given_up] * 2)
        await send(*(f"good-{number}" for number in range(150)))
        await until(lambda: alice.telemetry.metrics()[REMINDER_FAILURES.name].value >= 153, 60)
        await page.reload(wait_until="domcontentloaded")
        await expect(rows).to_have_text([given_up] * 2)
        colours = (
            "(badge) => [badge, badge.closest('tr').querySelector('.detail')].map((e) => getComputedStyle(e).color)"
        )
        label, faint = await rows.locator(".badge").first.evaluate(colours)
        assert label == faint


@pytest.mark.parametrize("viewport", [PHONE, {"width": 1300, "height": 900}])
async def test_each_item_of_metadata_can_be_read(alice, viewport):
    meta = {"notes": "n" * 5000} | {f"label-{number}": "v" * 30 for number in range(8)} | {"version": "2026.10.3"}
    await Worker.start(name=via("pool", "work", meta=meta), node=alice)
    async with dashboard(alice, viewport=viewport) as (page, _):
        cell = page.locator("#services .meta")
        await expect(cell).to_be_visible()
        text = await cell.inner_text()
        assert all(f"{key!r}: {value!r}" in text for key, value in meta.items() if key != "notes")
        assert await page.locator("#services").evaluate("(part) => part.scrollWidth <= part.clientWidth")


async def test_hosts_that_answer_are_not_missing_just_after_the_asked_node_has_restarted(cluster, monkeypatch):
    nodes = first, *_ = await cluster.neighbours("one", "two", "three")
    for node in nodes:
        export_observer(node)
        node.entities.register(Tally)
    await Tally.ref("ann", first, timeout=60).add()
    admin = service_of(first, StateAdmin)
    await until(lambda: sum(host.votes for host in admin.hosts("tally")) == 3, 60)
    # A restarted node has this view only for a moment: it has read its roster, and has heard from no host yet.
    view = [host if host.name == first.name else replace(host, status="missing") for host in admin.hosts("tally")]
    monkeypatch.setattr(admin, "hosts", lambda kind: view)
    async with dashboard(first) as (page, _):
        await expect(page.locator("#hosts a")).to_have_count(3)
        await expect(page.locator("#verdict")).to_have_text("Nothing is wrong.")
        assert "missing" not in await page.locator("main").inner_text()
        await nodes[2].stop()
        await expect(page.locator("#problems tr:has(.missing) a")).to_have_text(["three"])


async def test_polls_cause_no_log_line_for_a_client_that_is_not_observable(cluster, caplog):
    first, second = await cluster.neighbours("one", "two")
    export_observer(second)
    contact = {"contact_nodes": [second.name], "peers": {second.name: second.listen_address}}
    caplog.set_level(logging.INFO, "barrel_p2p")
    async with client(cookie=COOKIE, **contact), dashboard(first) as (page, _):
        await expect(page.locator("#tiles")).to_contain_text("1 client")
    assert "barrel_p2p_observer" not in caplog.text


async def test_the_link_to_a_node_that_is_gone_differs_from_that_to_its_namesake(cluster):
    alice = await cluster.node("alice")
    contact = {"contact_nodes": [alice.name], "peers": {alice.name: alice.listen_address}}
    async with Node("web@localhost", **cluster.options("gone") | contact) as gone:
        await until(lambda: gone.name in alice.members())
    living = await cluster.node("web", **contact)
    await until(lambda: living.name in alice.members() and gone.name not in alice.members())
    async with dashboard(alice) as (page, _):
        await expect(page.locator(f"#nodes a[title='{living.name}']")).to_be_visible()
        links = await page.locator("main a[title^=web]").evaluate_all("(all) => all.map((a) => [a.title, a.text])")
        assert {tuple(link) for link in links} == {(gone.name, gone.name), (living.name, living.name)}


async def test_a_backlog_has_its_numbers_and_their_trend_and_becomes_a_problem(alice, monkeypatch):
    released = asyncio.Event()

    class Job(Invoice):
        kind = "job"
        concurrent_reminders = True
        max_running_reminders = 2
        drain_timeout = 5

        async def handle_reminder(self, name):
            await released.wait()

    alice.entities.register(Job)
    await asyncio.gather(*(Job.ref(key, alice, timeout=60).send() for key in range(12)))
    async with dashboard(alice, viewport=PHONE) as (page, _):
        numbers, problem = page.locator("#reminders .plotted span"), page.locator("#problems tr:has(.backlog)")
        await expect(numbers).to_have_text(["2", "10", re.compile(r"\d+s")])
        await expect(page.locator("#reminders th").last).to_have_text("longest wait")
        await expect(page.locator("#reminders polyline")).to_have_count(3)
        assert await page.locator("#reminders").evaluate("(part) => part.scrollWidth <= part.clientWidth")
        assert await problem.count() == 0
        monkeypatch.setattr(health, "BACKLOG_S", 0.5)
        await expect(problem).to_contain_text(re.compile("job.*due: 10; running: 2"))
        released.set()
        await expect(numbers).to_have_text(["0", "0", "-"])
        await expect(problem).to_have_count(0)


async def test_calls_that_fail_in_init_are_errors_and_a_crash_shows_its_line(alice):
    alice.entities.register(Invoice)
    pid = await Worker.start(node=alice)
    with pytest.raises(CallError):
        await call(pid, "no number", 60, node=alice)

    async def keep_calling():
        while True:
            with suppress(CallError):
                await Invoice.ref("broken", alice, timeout=60).send()
            await asyncio.sleep(0.05)

    calling = asyncio.create_task(keep_calling())
    async with dashboard(alice) as (page, _):
        for error, function in (("LookupError", "init"), ("TypeError", "handle_call")):
            detail = page.locator("#problems tr:has(.crashing) .detail").filter(has_text=error)
            await expect(detail).to_contain_text(re.compile(rf"\(test_in_a_browser.py:\d+ in {function}\)"))
        rates = page.locator("#entities .plotted span")
        await expect(rates).to_have_text([re.compile("[1-9]"), re.compile("[1-9]"), "-"])
    calling.cancel()


async def test_no_text_advises_what_only_a_programmer_can_do(alice, caplog):
    class Relay(GenServer):
        async def handle_call(self, request, from_):
            await call(POOL, 60, 0.01)

    await Worker.start(name=POOL, node=alice)
    with pytest.raises(CallError):
        await call(await Relay.start(node=alice), "go", 60, node=alice)
    assert "pass timeout=" in caplog.text
    async with dashboard(alice) as (page, _):
        for what in ("calls-fail", "crashing"):
            await expect(page.locator(f"#problems tr:has(.{what})").first).to_contain_text("within 0.01 s")
        assert "timeout=" not in await page.locator("main").inner_text()


async def test_only_a_host_that_stays_away_gets_the_advice_to_forget_it(cluster, monkeypatch):
    alice = await cluster.node("alice")
    alice.entities.register(Tally)
    others = [await cluster.member(name, contact_nodes=[alice.name]) for name in ("bob", "eve")]
    for member in others:
        await ask(alice, member.name, "host_tallies")
    await Tally.ref("ann", alice, timeout=60).add()
    await until(lambda: sum(host.votes for host in service_of(alice, StateAdmin).hosts("tally")) == 3, 60)
    async with dashboard(alice) as (page, _):
        await asyncio.gather(*(member.kill() for member in others))
        rows = page.locator("#problems tr:has(.missing)")
        await expect(rows).to_contain_text(["start it again"] * 2)
        assert "forget-host" not in await page.locator("main").inner_text()
        monkeypatch.setattr(plan, "GONE_S", 0.0)
        await expect(rows.first).to_contain_text("forget-host")


@pytest.mark.costly
async def test_an_open_page_says_that_a_restart_of_the_command_has_changed_its_link(tmp_path):
    chromium = needs.program("chromium")
    from playwright.async_api import async_playwright

    words = [*BARREL, "dashboard", "bob@127.0.0.1", "--port", str(reserve_port()), "--no-browser"]

    def start():
        shell.nodes.append(subprocess.Popen(words, cwd=tmp_path, env=shell.environ, stdout=subprocess.PIPE, text=True))
        return re.search(r"http://\S+", shell.nodes[-1].stdout.readline())[0]

    with Shell(tmp_path) as shell:
        shell.start("bob@127.0.0.1", "--observable")
        async with async_playwright() as driver:
            browser = await driver.chromium.launch(executable_path=chromium, args=FLAGS)
            page = await browser.new_page()
            await page.route("**/plotly.min.js", lambda route: route.abort())
            await page.goto(start(), timeout=60_000)
            await expect(page.locator("#state")).to_have_text("live")
            shell.stop(signal.SIGINT)
            start()
            await expect(page.locator("#why")).to_contain_text(re.compile("link has changed.*--token-file"))
            await page.reload()
            await expect(page.locator("body")).to_contain_text("--token-file")
            await browser.close()


async def test_a_phone_shows_names_as_they_are_and_keeps_the_numbers_in_view(cluster):
    alice = await cluster.node("alice")
    alice.entities.register(Account)
    names = [PERSIAN, FAMILY, *(f"{'n' * size}-{end}" for size in (45, 200) for end in "ab")]
    for name in names:
        await bill(alice, name, name)
        await Worker.start(name=Atom(name), node=alice)
        alice.registry.register(name, await Worker.start(node=alice))
    contact = {"contact_nodes": [alice.name], "peers": {alice.name: alice.listen_address}}
    async with client(cookie=COOKIE, **contact) as client_node, dashboard(alice, viewport=PHONE) as (page, _):
        link = page.locator(f"#nodes a[title='{client_node.name}']")
        await expect(link).to_contain_text("…")
        await page.locator("#nodes").get_by_text(alice.name).click()
        await expect(page.locator("#detail h2")).to_have_text(alice.name)
        for cells in ("#problems tr:has(.crashing) .where", "#services td:first-child", "#detail td.text[title]"):
            texts = [text for text in await page.locator(cells).all_inner_texts() if re.search("nnn|[^ -~]", text)]
            assert len(set(texts)) == len(names), texts
            assert all(any(name in text for text in texts) for name in names[:4]), texts
            assert sum("…" in text for text in texts) == 2, texts
        await expect(page.locator("#problems")).to_contain_text(f"ValueError('{PERSIAN}')")
        too_wide = """[...document.querySelectorAll("html, .scroll, #detail")]
            .filter((part) => part.scrollWidth > part.clientWidth).map((part) => part.id)"""
        assert await page.evaluate(too_wide) == []
        await link.click()
        await expect(page.locator("#detail h2")).to_have_text(client_node.name)
