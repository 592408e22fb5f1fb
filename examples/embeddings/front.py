"""The way in for HTTP and for Elixir: ``uvicorn front:app``."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from embedder import EMBEDDINGS, Embedder
from fastapi import FastAPI, HTTPException

from barrel_p2p import CallTimeout, Node, NodeDown, NoProc, export_observer
from barrel_p2p.node.config import load

node = Node("front@127.0.0.1", **load())
embedder = Embedder.at(EMBEDDINGS, node, timeout=30)


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    async with node:
        export_observer(node)  # for `barrel top`
        node.pools.export("embeddings")
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/embed")
async def embed(text: str) -> list[float]:
    try:
        return await embedder.embed(text)
    except (NoProc, NodeDown, CallTimeout) as error:
        raise HTTPException(503, "no worker has answered") from error


@app.get("/workers")
async def workers() -> list[str]:
    return sorted(service.node for service in node.registry.lookup("embeddings"))
