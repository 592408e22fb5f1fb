"""An operator finds three sick entities among ten thousand: on the page, in ``barrel top``, in the log and metrics."""

import asyncio
import contextlib
import re

import pytest

from barrel_p2p import CallError, Entity, export_observer, method, web
from barrel_p2p.entities.hosting import health
from barrel_p2p.metrics import prometheus_text
from barrel_p2p.testing.local import COOKIE, LocalCluster
from harness import needs
from harness.cli.shell import Shell
from harness.waiting import until
from harness.web.asgi import PAGE, TOKEN

pytestmark = pytest.mark.slow

SICK = [
    ("stuck", "order", "o-17", "ship"),
    ("crashing", "account", "ann", "bill"),
    ("reminder fails", "invoice", "i-4", "handle_reminder"),
]


class Account(Entity):
    kind = "account"

    async def init(self, key):
        pass

    @method
    async def balance(self) -> int:
        return 0

    @method
    async def bill(self) -> None:
        raise KeyError("monthly")


class Order(Account):
    kind = "order"

    @method
    async def ship(self) -> None:
        await asyncio.Event().wait()


class Invoice(Account):
    kind = "invoice"

    @method
    async def send(self) -> None:
        await self.remind_after("dun", 0)

    async def handle_reminder(self, name):
        raise ConnectionError("the mail server is down")


async def first_screen(node, chromium):
    """The texts of the rows that a laptop shows without scrolling."""
    import uvicorn
    from playwright.async_api import async_playwright

    server = uvicorn.Server(uvicorn.Config(web.app(node, token=TOKEN), port=0, log_config=None, ws="none"))
    serving = asyncio.create_task(server.serve())
    await until(lambda: server.started)
    try:
        async with async_playwright() as driver:
            browser = await driver.chromium.launch(
                executable_path=chromium, args=["--disable-background-networking", "--disable-gpu"]
            )
            page = await browser.new_page(viewport={"width": 1280, "height": 640})
            page.set_default_timeout(60_000)
            await page.goto(f"http://127.0.0.1:{server.servers[0].sockets[0].getsockname()[1]}{PAGE}")
            await page.locator("#entities polyline").first.wait_for(state="attached")
            rows = await page.evaluate(
                """[...document.querySelectorAll("tr")]
                    .filter((row) => row.getBoundingClientRect().bottom <= innerHeight).map((row) => row.innerText)"""
            )
            await browser.close()
            return "\n".join(rows)
    finally:
        server.should_exit = True
        await serving


@pytest.mark.costly
async def test_three_sick_entities_are_found_among_ten_thousand(tmp_path, caplog, monkeypatch):
    chromium = needs.program("chromium")

    async def use(first):
        for key in range(first, 10_000, 50):
            await Account.ref(key, timeout=120).balance()

    async def keep_crashing():
        while True:
            with contextlib.suppress(CallError):
                await Account.ref("ann", timeout=60).bill()
            await asyncio.sleep(1)

    def barrel(*words):
        where = ("--discovery-dir", str(tmp_path / "nodes" / "discovery"))
        return asyncio.to_thread(Shell(tmp_path).run, *words, *where, BARREL_COOKIE=COOKIE)

    monkeypatch.setattr(health, "STUCK_S", 3.0)
    async with LocalCluster(1, directory=tmp_path / "nodes", admin_nodes=["*@*"]) as cluster:
        (node,) = cluster.nodes
        export_observer(node)
        for kind in (Account, Order, Invoice):
            node.entities.register(kind)
        hung = asyncio.ensure_future(Order.ref("o-17", timeout=600).ship())
        crashing = asyncio.ensure_future(keep_crashing())
        await Invoice.ref("i-4", timeout=60).send()
        await asyncio.gather(*map(use, range(50)))
        await until(lambda: "'o-17' is stuck" in caplog.text and "mail server" in caplog.text, 60)

        page = await first_screen(node, chromium)
        top = "\n".join((await barrel("top", node.name, "--once", "--interval", "0.1")).splitlines()[:23])
        logged = {tuple(getattr(each, name, None) for name in ("kind", "key", "method")) for each in caplog.records}
        for what, kind, key, name in SICK:
            for text in (page, top):
                assert re.search(rf"{what}\s+{kind} '{key}'\s+{name}\s", text), text
            assert (kind, key, name) in logged
        assert re.search(r"account\s+10,00[01]\s", page), page
        assert "in Order.ship" in page and "in Order.ship" in top
        for name, kind in (("stuck", "order"), ("crashes_total", "account"), ("reminder_failures_total", "invoice")):
            assert re.search(rf'barrel_p2p_entity_{name}{{[^}}]*kind="{kind}"[^}}]*}} [1-9]', prometheus_text(node))
        assert "o-17" not in prometheus_text(node)

        assert "restarted" in await barrel("entities", "restart", node.name, "order", '"o-17"')
        with pytest.raises(CallError):
            await hung
        assert await Order.ref("o-17", timeout=60).balance() == 0
        crashing.cancel()
