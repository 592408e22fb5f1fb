"""A web server whose endpoint calls a server on another node: ``uvicorn web:app --workers 2``."""

from fastapi import FastAPI
from fastapi.responses import JSONResponse

import barrel_p2p
from barrel_p2p import CallError, call

VISITS = ("visits", "counter@127.0.0.1")  # the name of the server, and its node

node = barrel_p2p.client()
app = FastAPI(lifespan=node.lifespan())


@app.get("/{page}")
async def visit(page: str):
    return {"page": page, "visits": await call(VISITS, page, node=node)}


@app.exception_handler(CallError)
async def away(request, error):
    return JSONResponse({"error": "try again later"}, status_code=503)
