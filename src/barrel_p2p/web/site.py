"""The web application: its routes, its headers, and who may read it.

The page can change nothing, so it needs no protection against forged requests. Names from other nodes are escaped by
the template. If an escape were missing, the content security policy would still keep scripts from running.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from importlib.resources import files
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

from starlette.applications import Starlette
from starlette.datastructures import Headers, MutableHeaders
from starlette.middleware import Middleware
from starlette.requests import Request
from starlette.responses import HTMLResponse, PlainTextResponse, Response
from starlette.routing import Mount, Route, Router
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp, Receive, Scope, Send

from barrel_p2p.metrics.prometheus import CONTENT_TYPE, prometheus_text_in_steps
from barrel_p2p.net.discovery.lookup import is_ip
from barrel_p2p.node.node import Node
from barrel_p2p.observe.crawl import Source
from barrel_p2p.web.view import view
from barrel_p2p.web.watch import Watch

PAGE: Final = Path(__file__).parent / "page"
NEEDS_TOKEN: Final = (
    "the page needs its token: open the link that `barrel dashboard` prints. That link changes at each start, unless "
    "you pass --token-file. A program sets the token with web.app(node, token=...), and the page is then at TOKEN/\n"
)
WRONG_TOKEN: Final = {"Barrel-Token": "wrong"}  # By this header, an open page tells our refusal from that of a proxy.
PROBES: Final = ("/healthz", "/readyz")  # Probes use any host name.
IS_KNOWN_HOST: Final = "barrel_p2p.is_known_host"  # a key in the scope of a request
HEADERS: Final = {
    # Plotly sets styles on its elements.
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self' 'unsafe-inline'; "
    "img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    "Cache-Control": "no-cache",  # ask whether the file is still the same: it changes with the version
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
}


def site(source: Source, hosts: Sequence[str], token: str | None, node: Node | None) -> Starlette:
    """The application. Without ``token`` there is no page, and without ``node`` only the page."""
    routes: list[Route | Mount] = [Route("/", PlainTextResponse(NEEDS_TOKEN, 403), methods=["GET"])]
    if node is not None:
        routes += _of_the_node(node)
    if token is not None:
        routes.append(Mount("/{token}", _behind(token, Router(_of_the_page(source)))))
    return Starlette(routes=routes, middleware=[Middleware(Guard, hosts=hosts)])


def _behind(token: str, page: ASGIApp) -> ASGIApp:
    """The token is a part of the path, because a browser would send an HTTP cookie to all ports of the machine."""

    async def check(scope: Scope, receive: Receive, send: Send) -> None:
        is_right = hmac.compare_digest(scope["path_params"]["token"].encode(errors="replace"), token.encode())
        answer = page if is_right else PlainTextResponse(NEEDS_TOKEN, 403, WRONG_TOKEN)
        await answer(scope, receive, send)

    return check


def _of_the_page(source: Source) -> list[Route | Mount]:
    from jinja2 import Environment, FileSystemLoader  # here, because probes and metrics work without it

    plotly = str(files("plotly") / "package_data")
    watch = Watch(source)
    templates = Environment(loader=FileSystemLoader(PAGE), autoescape=True, trim_blocks=True, lstrip_blocks=True)
    template = templates.get_template("page.html")  # now, because an upgrade may replace the file

    async def page(request: Request) -> Response:
        report = await watch.report()
        shown = view(report, source.target, request.query_params.get("node"))
        return HTMLResponse(template.render(shown), 503 if report.failure else 200)  # This page recovers too.

    return [
        Route("/", page),
        Mount("/page", StaticFiles(directory=PAGE)),
        Mount("/plotly", StaticFiles(directory=plotly)),
    ]


def _of_the_node(node: Node) -> list[Route]:
    async def healthz(request: Request) -> Response:
        return PlainTextResponse("ok\n")  # the event loop has answered

    async def readyz(request: Request) -> Response:
        if node.ready:
            return PlainTextResponse("ready\n")
        text = f"{node.name} is not ready"
        if request.scope[IS_KNOWN_HOST]:  # The reasons name nodes, pools and maps.
            text += ": " + "; ".join(node._unready_reasons())
        return PlainTextResponse(f"{text}\n", 503)

    async def metrics(request: Request) -> Response:
        return Response(await prometheus_text_in_steps(node), headers={"Content-Type": CONTENT_TYPE})

    return [Route("/healthz", healthz), Route("/readyz", readyz), Route("/metrics", metrics)]


class Guard:
    """Refuses requests for unknown host names, and adds ``HEADERS`` to all responses.

    In an attack by DNS rebinding, a website changes the address of its own name to that of this server. The browser
    then lets the website read the page, but still sends the website's name.
    """

    def __init__(self, app: Any, hosts: Sequence[str]) -> None:
        self._app = app
        self._hosts = {"localhost", *map(str.lower, hosts)}

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return

        async def send_with_headers(message: Any) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        host = _host(Headers(scope=scope).get("host", ""))
        scope[IS_KNOWN_HOST] = host in self._hosts or is_ip(host)
        if scope[IS_KNOWN_HOST] or scope["path"].endswith(PROBES):
            await self._app(scope, receive, send_with_headers)
        else:
            text = f"unknown DNS name {host!r}: allow it with web.app(node, hosts=[...]), or use the IP address\n"
            await PlainTextResponse(text, 421)(scope, receive, send_with_headers)


def _host(header: str) -> str:
    """The lower-case name in a ``Host`` header, without the port. Empty if there is none."""
    try:
        return urlsplit(f"//{header}").hostname or ""
    except ValueError:
        return ""
