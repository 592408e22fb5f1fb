"""The dashboard of a cluster as an ASGI application, for the web server of a program. Needs the extra ``dashboard``.

::

    app = FastAPI()
    app.mount("/cluster", barrel_p2p.web.app(node, token=os.environ["DASHBOARD_TOKEN"]))

``barrel dashboard`` serves the same page.
"""

from __future__ import annotations

from collections.abc import Sequence

from barrel_p2p.node.node import Node
from barrel_p2p.observe.crawl import Source
from barrel_p2p.web.extra import App, make_app

__all__ = ["app"]


def app(node: Node, *, token: str | None = None, hosts: Sequence[str] = ()) -> App:
    """Return an ASGI application with ``/metrics``, ``/healthz`` and ``/readyz``, and the dashboard at ``/TOKEN/``.

    ::

        async def main(node):
            await uvicorn.Server(uvicorn.Config(barrel_p2p.web.app(node), port=8000)).serve()

    The web server must run in the event loop of the node. The node may start later.

    Args:
        node: The page shows it and the observable nodes of its cluster.
        token: The secret that opens the page: 20 to 255 letters, digits, ``-`` or ``_``. ``barrel cookie`` makes one.
            Without it there is no page. The other paths need no token.
        hosts: The DNS name or names in the URLs of the page, such as ``"ops.example.com"``. IP addresses and
            ``localhost`` are always allowed. This keeps other websites from reading the page by DNS rebinding.

    Raises:
        ConfigError: The token is invalid, or the extra ``dashboard`` is missing. Without a token, Starlette suffices.
    """
    return make_app(Source.within(node), [hosts] if isinstance(hosts, str) else hosts, token, node)
