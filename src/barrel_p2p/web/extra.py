"""Makes the dashboard if its extra is installed, and says what to install otherwise."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

from barrel_p2p.errors import ConfigError
from barrel_p2p.node.node import Node
from barrel_p2p.observe.crawl import Source

#: An ASGI application.
App = Callable[[Any, Any, Any], Awaitable[None]]
MIN_TOKEN: Final = 20  # characters: too many to guess
MAX_TOKEN: Final = 255
TOKEN: Final = re.compile(rf"[\w-]{{{MIN_TOKEN},{MAX_TOKEN}}}", re.ASCII)  # the same in every URL
TOKEN_RULE: Final = f"must be {MIN_TOKEN} to {MAX_TOKEN} letters, digits, - or _: `barrel cookie` makes one"


def make_app(source: Source, hosts: Sequence[str], token: str | None, node: Node | None = None) -> App:
    """Return the dashboard of a source. Without ``token`` there is no page, and without ``node`` only the page."""
    if token is not None and not (isinstance(token, str) and TOKEN.fullmatch(token)):
        raise ConfigError(f"the dashboard's token {TOKEN_RULE}")
    with needs_extra():
        from barrel_p2p.web.site import site

        return site(source, hosts, token, node)


@contextmanager
def needs_extra() -> Iterator[None]:
    """Say what to install if an import in the block fails."""
    try:
        yield
    except ModuleNotFoundError as error:
        raise ConfigError("the dashboard needs its extra: pip install jinja2 plotly starlette uvicorn") from error
