"""Calls an ASGI application in the event loop of the test, as a web server would."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

TOKEN = "the-token-of-the-dashboard"
PAGE = f"/{TOKEN}/"


@dataclass
class Answer:
    status: int
    headers: dict[str, str]
    text: str


async def get(app: Callable[..., Awaitable[None]], target: str, host: str = "localhost:8000") -> Answer:
    """The answer to ``GET target``."""
    path, _, query = target.partition("?")
    parts: list[dict[str, Any]] = []

    asked = iter([True])

    async def receive() -> dict[str, Any]:
        if not next(asked, False):
            await asyncio.Event().wait()  # the client stays
        return {"type": "http.request", "body": b"", "more_body": False}

    async def send(message: dict[str, Any]) -> None:
        parts.append(message)

    scope = {
        "type": "http", "asgi": {"version": "3.0"}, "http_version": "1.1", "method": "GET", "scheme": "http",
        "path": path, "raw_path": path.encode(), "query_string": query.encode(), "root_path": "",
        "headers": [(b"host", host.encode())], "client": ("127.0.0.1", 1), "server": ("127.0.0.1", 8000),
    }  # fmt: skip
    await app(scope, receive, send)
    headers = {name.decode(): value.decode() for name, value in parts[0]["headers"]}
    return Answer(parts[0]["status"], headers, b"".join(part.get("body", b"") for part in parts[1:]).decode())
