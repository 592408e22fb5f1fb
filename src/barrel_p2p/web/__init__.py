"""The dashboard of a cluster as an ASGI application, for the web server of a program. Needs the extra ``dashboard``.

::

    app = FastAPI()
    app.mount("/cluster", barrel_p2p.web.app(node))

``barrel dashboard`` serves the same page. ``docs/how-to/dashboard.md`` shows how to protect it.
"""

from __future__ import annotations

from collections.abc import Sequence

from barrel_p2p.node.node import Node
from barrel_p2p.observe.crawl import Source
from barrel_p2p.web.extra import App, make_app

__all__ = ["app"]


def app(node: Node, *, hosts: Sequence[str] = ()) -> App:
    """Return an ASGI application with the dashboard, ``/metrics``, ``/healthz`` and ``/readyz``.

    ::

        async def main(node):
            await uvicorn.Server(uvicorn.Config(barrel_p2p.web.app(node), port=8000)).serve()

    The web server must run in the event loop of the node. The node may start later.

    Args:
        node: The page shows it and the observable nodes of its cluster.
        hosts: The DNS name or names in the URLs of the page, such as ``"ops.example.com"``. IP addresses and
            ``localhost`` are always allowed. This keeps other websites from reading the page by DNS rebinding.

    Raises:
        ConfigError: Starlette is not installed. Only the page itself needs the rest of the extra ``dashboard``.
    """
    return make_app(Source.within(node), [hosts] if isinstance(hosts, str) else hosts, node)
