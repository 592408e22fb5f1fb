"""The web server in front of the workers: ``uvicorn gateway:app``."""

import os
from contextlib import asynccontextmanager

from fastapi import FastAPI
from fastapi.responses import JSONResponse
from prices import PRICES, Prices

from barrel_p2p import CallError, CallTimeout, Node, NodeDown, NoProc, Refused, cast_method, export_observer, web
from barrel_p2p.node.config import load

node = Node("gateway@127.0.0.1", **load())
prices = Prices.at(PRICES, node)


@asynccontextmanager
async def lifespan(app):
    async with node:
        export_observer(node)
        await node.maps.aopen("flags", persist=True)
        yield


app = FastAPI(lifespan=lifespan)
app.mount("/cluster", web.app(node, token=os.environ.get("DASHBOARD_TOKEN")))  # the dashboard, and /cluster/metrics


@app.get("/price/{item}")
async def price(item: str, people: int = 1):
    return await prices.quote(item, people)


@app.post("/wish/{item}", status_code=202)
async def wish(item: str):
    cast_method(prices.wish, item)  # The customer needn't wait for a worker.


@app.put("/sale")
async def sale(on: bool):
    flags = await node.maps.aopen("flags")
    flags["sale"] = on
    return {"sale": on}


@app.exception_handler(CallError)
async def failed(request, error):
    if isinstance(error, Refused):
        return JSONResponse({"error": error.reason}, status_code=404)
    if isinstance(error, (NoProc, NodeDown, CallTimeout)):
        return JSONResponse({"error": "no worker has answered"}, status_code=503)
    return JSONResponse({"error": "the worker has failed"}, status_code=500)
