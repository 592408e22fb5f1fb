"""Makes the dashboard if its extra is installed, and says what to install otherwise."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from barrel_p2p.errors import ConfigError
from barrel_p2p.node.node import Node
from barrel_p2p.observe.crawl import Source

#: An ASGI application.
App = Callable[[Any, Any, Any], Awaitable[None]]


def make_app(source: Source, hosts: Sequence[str], node: Node | None = None) -> App:
    """Return the dashboard of a source. Without ``node``, there is only the page."""
    with needs_extra():
        from barrel_p2p.web.site import site

        return site(source, hosts, node)


@contextmanager
def needs_extra() -> Iterator[None]:
    """Say what to install if an import in the block fails."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ConfigError("the dashboard needs its extra: pip install jinja2 plotly starlette uvicorn") from error
