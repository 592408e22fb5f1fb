"""``barrel dashboard NODE``: show a cluster in the browser."""

from __future__ import annotations

import argparse
import asyncio
import html
import socket
import tempfile
import webbrowser
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from barrel_p2p import Atom, ConfigError, NodeDown
from barrel_p2p.auth.user_secret import new_secret
from barrel_p2p.cli.arguments import Parser
from barrel_p2p.cli.client import Client, client_parser, open_client
from barrel_p2p.cli.exits import Usage
from barrel_p2p.disk.text import read_secret
from barrel_p2p.observe.crawl import Source, crawl
from barrel_p2p.support.platform import permissions
from barrel_p2p.support.platform.machine import has_screen, may_have_snaps
from barrel_p2p.web.extra import MAX_TOKEN, MIN_TOKEN, TOKEN, TOKEN_RULE, App, make_app, needs_extra

TEXT = """\
Show the cluster of a node in the browser: a live picture of the overlay, the nodes with their rates, full mailboxes,
services, maps, entities and recent events. The page can change nothing. Its link has a secret token, which
is new at each start unless you give --token-file.

The nodes must be observable: start them with `barrel start --observable`, or call `export_observer(node)` in their
programs. The command connects only to NODE, which forwards its requests to the others. It asks nothing while no browser
shows the page.

It needs the extra `dashboard`: pip install jinja2 plotly starlette uvicorn
"""
EXAMPLES = (
    "barrel dashboard bob@127.0.0.1",
    "barrel dashboard bob@10.0.0.2 --port 9000 --no-browser",
)
PORT: Final = 8369  # any number would do; a fixed one keeps bookmarks and tunnels working
REDIRECT_S: Final = 300.0  # for a browser to start. A kill after that leaves no file.


def parser(name: str) -> Parser:
    made = client_parser(name, TEXT, EXAMPLES)
    made.add_argument("--port", type=int, help=f"port of the page ({PORT}, or a free one if that is in use)")
    made.add_argument(
        "--host", metavar="ADDRESS", default="127.0.0.1", help="listen at this address (127.0.0.1: this machine only)"
    )
    made.add_argument(
        "--allow-host", metavar="NAME", action="append", default=[], help="serve the page under this DNS name as well"
    )
    made.add_argument("--token-file", metavar="FILE", help="read the token from this private file, for a lasting link")
    made.add_argument("--no-browser", action="store_true", help="print the link, and open no browser")
    return made


async def run(arguments: argparse.Namespace) -> None:
    token = new_secret() if arguments.token_file is None else _read_token(Path(arguments.token_file))
    async with open_client(arguments, connects=False) as client:
        source = _persistent(client)
        app = make_app(source, arguments.allow_host, token)
        with _listen(arguments.host, arguments.port) as listener, ExitStack() as stack:
            await client.connect()
            await crawl(source, max_nodes=1)  # the error of a node that is not observable
            host, port = listener.getsockname()[:2]
            shown = {"0.0.0.0": "127.0.0.1", "::": "[::1]"}.get(host, f"[{host}]" if ":" in host else host)
            url = f"http://{shown}:{port}/{token}/"
            print(f"{client.target} and its cluster: {url} (Ctrl-C ends it)", flush=True)
            if not arguments.no_browser and has_screen():
                private = _private_directory()
                stack.enter_context(private)
                asyncio.get_running_loop().call_later(REDIRECT_S, private.cleanup)
                await asyncio.to_thread(_open_browser, url, Path(private.name))
            await _serve(app, listener)


def _read_token(path: Path) -> str:
    token = read_secret(path, "token", is_path=not TOKEN.fullmatch(str(path)))
    if TOKEN.fullmatch(token):
        return token
    if "\n" in token:
        cause = "has several lines"
    elif MIN_TOKEN <= len(token) <= MAX_TOKEN:
        cause = "has other characters"
    else:
        cause = f"has {len(token)} characters"
    raise ConfigError(f"the token in {path} {cause}. It {TOKEN_RULE}")


def _private_directory() -> tempfile.TemporaryDirectory[str]:
    """A directory that only this user and the browser can read."""
    prefix = "barrel-dashboard-"
    with suppress(OSError, RuntimeError):  # The home is missing or read-only.
        if may_have_snaps() and not permissions.other_owner(Path.home()):
            return tempfile.TemporaryDirectory(prefix=prefix, dir=Path.home())
    return tempfile.TemporaryDirectory(prefix=prefix)


def _open_browser(url: str, private: Path) -> None:
    """Other users can read the arguments of the browser, so it gets a private file that leads to the page."""
    redirect = private / "dashboard.html"
    redirect.write_text(f'<meta http-equiv="refresh" content="0;url={html.escape(url)}">')
    webbrowser.open(redirect.as_uri())


def _persistent(client: Client) -> Source:
    """Find the node again after its restart."""
    source = Source.through(client.node, client.target)

    async def ask(function: Atom, path: list[Atom]) -> Any:
        try:
            return await source.ask(function, path)
        except NodeDown:
            await client.connect()
            return await source.ask(function, path)

    return Source(source.target, ask, source.client)


def _listen(host: str, port: int | None) -> socket.socket:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    for number in (port,) if port is not None else (PORT, 0):
        try:
            return socket.create_server((host, number), family=family)
        except (OSError, OverflowError) as error:
            failure = error
    raise Usage(f"barrel dashboard: can't listen at {host}, port {number}: {failure}")


async def _serve(app: App, listener: socket.socket) -> None:
    with needs_extra():
        import uvicorn
    await uvicorn.Server(uvicorn.Config(app, log_level="warning")).serve(sockets=[listener])
