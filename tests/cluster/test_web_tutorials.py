"""The programs in ``examples/agents``, ``chat``, ``channels`` and ``fleet`` run while nodes stop and die."""

from __future__ import annotations

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
import threading
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from barrel_p2p import client
from harness import needs
from harness.os_process import wait_until_frozen
from harness.paths import ROOT
from harness.waiting import block_until
from harness.web.asgi import TOKEN
from harness.web.proxy import Proxy

NODES = ("one", "two", "three")


class Programs:
    """Programs of one cluster. Each writes to a log in the directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.running: dict[str, subprocess.Popen[bytes]] = {}

    def start(self, name: str, example: str, *words: str, **environ: str) -> None:
        environ = {"BARREL_CONTACT_NODES": "one@127.0.0.1,two@127.0.0.1"} | environ
        environ |= {"PYTHONPATH": str(ROOT / "examples" / example), "TMPDIR": str(self.directory)}
        with (self.directory / f"{name}.log").open("w") as log:
            self.running[name] = subprocess.Popen(
                [sys.executable, "-m", *words], cwd=self.directory, env=os.environ | environ, stdout=log, stderr=log,
                start_new_session=True,
            )  # fmt: skip

    def log(self, name: str) -> str:
        return (self.directory / f"{name}.log").read_text()

    def url(self, name: str, workers: int = 1) -> str:
        block_until(lambda: self.log(name).count("startup complete") >= workers and "http://" in self.log(name), 90)
        return re.findall(r"http://\S+", self.log(name))[0]

    def kill(self, name: str) -> None:
        program = self.running.pop(name)
        with suppress(ProcessLookupError):
            os.killpg(program.pid, signal.SIGKILL)
        program.wait()

    def owner(self, kind: str, key: str) -> str:
        """The node that runs an entity, once all three host its kind."""

        async def ask() -> str:
            found = self.directory / "data" / "discovery"
            async with client(contact_nodes=["one@127.0.0.1"], discovery_dir=found) as node:
                while len({node.entities.owner(kind, number) for number in range(100)}) < 3:  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
                return str(node.entities.owner(kind, key)).partition("@")[0]

        return asyncio.run(asyncio.wait_for(ask(), 60))


@pytest.fixture
def programs(tmp_path: Path) -> Iterator[Programs]:
    programs = Programs(tmp_path)
    yield programs
    for name in list(programs.running):
        programs.kill(name)


@pytest.mark.parametrize(("name", "most"), [("agents", 60), ("chat", 62), ("channels", 50)])
def test_an_example_is_short(name: str, most: int) -> None:
    lines = [line for file in (ROOT / "examples" / name).glob("*.py") for line in file.read_text().splitlines()]
    assert 0 < len(lines) <= most


@pytest.mark.costly
@pytest.mark.slow
def test_an_agent_streams_through_an_update_and_wakes_after_a_restart(programs: Programs) -> None:
    def start(*names: str) -> dict[str, str]:
        for name in names:
            programs.start(name, "agents", "uvicorn", "agents:app", "--port", "0", BARREL_NAME=f"{name}@127.0.0.1")
        return {name: programs.url(name) for name in names}

    def post(url: str, **query: Any) -> Any:
        return urllib.request.urlopen(f"{url}?{urllib.parse.urlencode(query)}", b"", timeout=90)

    def status(url: str) -> Any:
        with urllib.request.urlopen(f"{url}/ann/status", timeout=90) as answer:
            found = json.load(answer)
        pids.append(found.pop("pid"))
        return found

    pids: list[int] = []
    urls = start(*NODES)
    home = programs.owner("agent", "ann")
    front, other = (urls[name] for name in NODES if name != home)

    with post(f"{front}/ann/ask", question="on " * 2000) as answer:
        assert answer.read(4) == b"You "
        assert status(other) == {"thinking": True, "history": []} and pids == [programs.running[home].pid]
        with post(f"{other}/ann/cancel") as cancelled:
            assert json.load(cancelled) == {"cancelled": 1}
        assert len(answer.read()) < 6000
    with post(f"{front}/ann/ask", question="on " * 2000) as answer:
        assert answer.read(4) == b"You "
    block_until(lambda: not status(other)["thinking"], 60)  # the browser has left

    # One node relays an answer, and another one makes it. Both are told to stop in the middle of it.
    question = " ".join(map(str, range(15)))
    leaving = [name for name in NODES if urls[name] != other]
    with post(f"{front}/ann/ask", question=question, follow_up=3600) as answer:
        assert answer.read(4) == b"You "
        for name in leaving:
            programs.running[name].terminate()
        assert answer.read().decode() == f"said: {question} "
    for name in leaving:
        programs.running.pop(name).wait(90)
        assert "Traceback" not in programs.log(name)
    assert status(other) == {"thinking": False, "history": [question, f"You said: {question} "]}

    with post(f"{other}/ann/ask", question="bye", follow_up=2) as answer:
        assert answer.read() == b"You said: bye "
    (last,) = programs.running
    programs.kill(last)
    urls = start(*NODES)
    block_until(lambda: status(urls["one"])["history"][-2:] == ["You said: bye ", "Is there anything else?"], 90)


@pytest.mark.costly
@pytest.mark.slow
def test_the_chat_goes_on_in_a_browser_while_the_node_of_its_room_is_killed(programs: Programs) -> None:
    chromium = needs.program("chromium")
    from playwright.sync_api import expect, sync_playwright

    for name in NODES:
        programs.start(name, "chat", "barrel_p2p.cli", "start", f"{name}@127.0.0.1", "--app", "chat:Room")
    block_until(lambda: all("is up" in programs.log(name) for name in NODES), 90)
    programs.start("web", "chat", "uvicorn", "chat:app", "--port", "0", "--workers", "2")
    home = programs.owner("room", "tea")
    url = programs.url("web", workers=2)

    with sync_playwright() as driver:
        options = ["--disable-background-networking", "--disable-gpu"]
        browser = driver.chromium.launch(executable_path=chromium, args=options).new_context()
        browser.set_default_timeout(60_000)
        expect.set_options(timeout=60_000)
        ann, ben = browser.new_page(), browser.new_page()

        def say(page: Any, text: str) -> None:
            page.get_by_label("Message").fill(text)
            page.get_by_label("Message").press("Enter")

        ann.goto(f"{url}/?room=tea&user=ann")
        say(ann, "<b>hello</b>")
        expect(ann.locator("li")).to_have_text(["ann: <b>hello</b>"])
        ben.goto(f"{url}/?room=tea&user=ben")
        expect(ben.locator("li")).to_have_text(["ann: <b>hello</b>"])
        expect(ann.locator("#online")).to_have_text("ann, ben")

        programs.running[home].send_signal(signal.SIGSTOP)  # so that a call is under way when the node dies
        wait_until_frozen(programs.running[home].pid)
        say(ben, "still there?")
        expect(ben.locator("li.pending")).to_have_text(["ben: still there? (pending)"])
        programs.kill(home)
        for page in (ann, ben):
            expect(page.locator("li")).to_have_text(["ann: <b>hello</b>", "ben: still there?"])

        ben.goto(f"{url}/?room=coffee&user=ben")
        expect(ben.locator("#online")).to_have_text("ben")
        expect(ben.locator("li")).to_have_count(0)
        expect(ann.locator("#online")).to_have_text("ann")

        with Proxy(url) as proxy:
            ann.goto(f"{proxy.url}/?room=tea&user=ann")
            for number, fault in enumerate((proxy.hang, proxy.fail)):
                expect(ann.locator("#online")).to_have_text("ann")
                fault()
                say(ann, f"line {number}")
                expect(ann.get_by_role("alert")).to_contain_text("server is lost")
                expect(ann.locator("li").last).to_have_text(f"ann: line {number} (pending)")
                proxy.heal()
                expect(ann.locator("li").last).to_have_text(f"ann: line {number}")
                expect(ann.locator("#lost")).to_be_empty()
            expect(ann.locator("li")).to_have_count(4)


@pytest.mark.costly
@pytest.mark.slow
def test_the_chat_leaves_a_reader_in_place_and_says_that_its_room_is_unavailable(programs: Programs) -> None:
    chromium = needs.program("chromium")
    from playwright.sync_api import expect, sync_playwright

    contact = {"BARREL_CONTACT_NODES": "one@127.0.0.1"}
    programs.start("one", "chat", "barrel_p2p.cli", "start", "one@127.0.0.1", "--app", "chat:Room", **contact)
    block_until(lambda: "is up" in programs.log("one"), 90)
    programs.start("web", "chat", "uvicorn", "chat:app", "--port", "0", **contact)
    url = programs.url("web")

    with sync_playwright() as driver:
        options = ["--disable-background-networking", "--disable-gpu"]
        browser = driver.chromium.launch(executable_path=chromium, args=options).new_context()
        browser.set_default_timeout(60_000)
        expect.set_options(timeout=60_000)
        ann, ben = browser.new_page(), browser.new_page()
        ann.goto(f"{url}/?room=tea&user=ann")
        ben.goto(f"{url}/?room=tea&user=ben")

        def say(*texts: str) -> None:
            script = "(form, texts) => texts.forEach((text) => { form.text.value = text; form.requestSubmit(); })"
            ben.locator("#say").evaluate(script, texts)

        say(*(f"line {number}" for number in range(100)))
        expect(ann.get_by_text("line 99")).to_be_in_viewport()
        older = ann.get_by_text("line 30")
        older.scroll_into_view_if_needed()
        place = older.bounding_box()
        say("news", "more news")  # The room drops its oldest lines for them.
        expect(ann.locator("li").last).to_have_text("ben: more news")
        assert older.bounding_box() == place
        ann.locator("#lines").evaluate("(list) => list.scrollTo(0, list.scrollHeight)")
        say("the latest")
        expect(ann.get_by_text("the latest")).to_be_in_viewport()
        ann.get_by_text("more news").select_text()
        say("one more")
        expect(ann.get_by_text("one more")).to_be_in_viewport()
        assert ann.evaluate("String(getSelection())") == "ben: more news"

        programs.kill("one")
        say("anybody?")
        ann.reload()
        for page in (ann, ben):
            expect(page.get_by_role("alert")).to_contain_text("The room is unavailable")
        programs.start("one", "chat", "barrel_p2p.cli", "start", "one@127.0.0.1", "--app", "chat:Room", **contact)
        for page in (ann, ben):
            expect(page.locator("li").last).to_have_text("ben: anybody?")
            expect(page.locator("#lost")).to_be_empty()


@pytest.mark.slow
def test_two_browsers_talk_through_channels_while_a_third_worker_is_killed(programs: Programs) -> None:
    chromium = needs.program("chromium")
    from playwright.sync_api import expect, sync_playwright

    for name in NODES:  # each with a port of its own, so that the test chooses the worker of a browser
        programs.start(name, "channels", "uvicorn", "chat:application", "--port", "0")

    with sync_playwright() as driver:
        options = ["--disable-background-networking", "--disable-gpu"]
        browser = driver.chromium.launch(executable_path=chromium, args=options).new_context()
        browser.set_default_timeout(60_000)
        expect.set_options(timeout=60_000)
        pages = [browser.new_page() for _ in NODES]
        for name, page in zip(NODES, pages, strict=True):  # the others join through the first one
            page.goto(f"{programs.url(name)}/tea")
            expect(page.get_by_role("status")).to_have_text("connected")
        lines = [f"line {number}" for number in range(4)]
        for number, line in enumerate(lines):
            if number == 1:
                programs.kill(NODES[0])
                del pages[0]
            pages[number % 2].get_by_label("Message").fill(line)
            pages[number % 2].get_by_label("Message").press("Enter")
            for page in pages:
                expect(page.locator("li")).to_have_text(lines[: number + 1])

        page = pages[0]
        page.set_viewport_size({"width": 360, "height": 700})
        page.get_by_label("Message").fill("w" * 1000)
        page.get_by_label("Message").press("Enter")
        expect(page.locator("li").last).to_have_text("w" * 1000)
        assert page.evaluate("document.documentElement.scrollWidth") <= 360
        url = programs.url(NODES[1])
        assert [page.request.get(f"{url}/{'r' * size}").status for size in (99, 100)] == [200, 404]
        opens = """(url) => new Promise((tell) => Object.assign(new WebSocket(url), {
            onopen: () => tell(true), onclose: () => tell(false) }))"""
        assert [page.evaluate(opens, f"ws{url[4:]}/{'r' * size}") for size in (99, 100)] == [True, False]
        assert "Traceback" not in programs.log(NODES[1])

        for name in NODES[1:]:  # Ctrl-C, with a browser that is still there
            before = len(programs.log(name))
            programs.running[name].send_signal(signal.SIGINT)
            programs.running[name].wait(60)
            assert all(line.startswith("INFO:") for line in programs.log(name)[before:].splitlines())


@pytest.mark.costly
@pytest.mark.slow
def test_a_fleet_scales_and_restarts_without_a_failed_request_and_shows_its_sickness(programs: Programs) -> None:
    from playwright.sync_api import expect, sync_playwright

    chromium = needs.program("chromium")
    contact = {"BARREL_CONTACT_NODES": "gateway@127.0.0.1"}
    answers, done = [], threading.Event()

    def fetch(url, method="GET"):
        try:
            answer = urllib.request.urlopen(urllib.request.Request(url, method=method), timeout=60)
        except urllib.error.HTTPError as error:
            answer = error
        with answer:
            return answer.status, answer.read().decode()

    def start(name):
        programs.start(name, "fleet", "barrel_p2p.cli", "start", f"{name}@127.0.0.1", "--app", "worker:main", **contact)
        block_until(lambda: fetch(f"{programs.url(name)}/readyz")[0] == 200, 60)

    def stop(name):
        programs.running[name].terminate()
        assert programs.running[name].wait(60) == 0, programs.log(name)

    def is_served_by(*names):
        since = len(answers)
        block_until(lambda: all(any(f"{name}@" in text for _, text in answers[since:]) for name in names), 60)

    def customer():
        while not done.is_set():
            answers.append(fetch(f"{gateway}/price/tea"))

    programs.start("gateway", "fleet", "uvicorn", "gateway:app", "--port", "0", DASHBOARD_TOKEN=TOKEN, **contact)
    gateway = programs.url("gateway")
    assert fetch(f"{gateway}/sale?on=true", "PUT")[0] == 200
    start("one")
    block_until(lambda: fetch(f"{gateway}/price/tea")[0] == 200)
    assert fetch(f"{gateway}/wish/milk", "POST")[0] == 202
    with ThreadPoolExecutor() as threads:
        customers = [threads.submit(customer) for _ in range(4)]
        try:
            start("two")
            start("three")
            is_served_by("one", "two", "three")
            stop("three")
            for name in "one", "two":
                stop(name)
                assert ("{'milk': 1}" in programs.log(name)) == (name == "one")
                start(name)
            assert [fetch(f"{gateway}/price/tea?people=0")[0] for _ in range(12)] == [500] * 12
            assert fetch(f"{gateway}/price/milk")[0] == 404
            is_served_by("one", "two")
        finally:
            done.set()
    assert not any(each.exception() for each in customers)
    assert {(status, json.loads(text).get("cents_each")) for status, text in answers} == {(200, 200)}
    assert re.search(r'service_instances{.*"prices"} 2', fetch(f"{gateway}/cluster/metrics")[1])
    assert re.search(r'service_calls_total{.*"ok"} [1-9]', fetch(f"{programs.url('one')}/metrics")[1])

    with sync_playwright() as driver:
        browser = driver.chromium.launch(
            executable_path=chromium, args=["--disable-background-networking", "--disable-gpu"]
        )
        page = browser.new_page()
        page.goto(f"{gateway}/cluster/{TOKEN}/", timeout=60_000)
        expect(page.locator("#services tbody tr")).to_contain_text(["2 instances", "one", "two"], timeout=60_000)
        expect(page.locator("#problems")).to_contain_text("ZeroDivisionError", timeout=60_000)
        programs.kill("one")
        programs.kill("two")
        expect(page.locator("#problems .vanished")).to_have_count(1, timeout=60_000)
        assert fetch(f"{gateway}/price/tea")[0] == 503
        expect(page.locator("#problems .rejected")).to_have_count(1, timeout=60_000)
        expect(page.locator("#problems .dead")).to_have_count(2)  # not the one that has stopped
        browser.close()
