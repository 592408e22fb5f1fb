"""The front end, a client of the workers' cluster: ``uvicorn front:app --workers 2``."""

import asyncio
import secrets
from contextlib import aclosing, suppress
from typing import Annotated, Literal

from fastapi import Depends, FastAPI, HTTPException, Request, WebSocket
from fastapi.responses import JSONResponse, StreamingResponse
from worker import Batch, UrgentBatch, generate

from barrel_p2p import CallError, Refused, client
from barrel_p2p.node.config import load

BATCHES = {"low": Batch, "high": UrgentBatch}
node = client(**load())
app = FastAPI(lifespan=node.lifespan(), exception_handlers={Refused: lambda _, error: JSONResponse(error.reason, 429)})
app.add_exception_handler(CallError, lambda _, error: JSONResponse("try again later", 503))


async def listed(table: str, key: str) -> str:
    if key not in await node.maps.aopen(table):
        raise HTTPException(404, f"{key} is not in the {table}")
    return key


@app.post("/sessions")
async def log_in(tenant: str, user: str):  # Check the user's password here.
    sessions, session = await node.maps.aopen("sessions"), secrets.token_hex()
    sessions[session] = (await listed("limits", tenant), user)
    await sessions.flush()
    return session


async def logged_in(session: str) -> tuple[str, str]:
    sessions = await node.maps.aopen("sessions")
    with suppress(TimeoutError):  # A new session may still be on its way from another front end.
        return await asyncio.wait_for(anext(user async for user in sessions.watch(session) if user), 1)
    raise HTTPException(401)


User = Annotated[tuple[str, str], Depends(logged_in)]  # a tenant and a name


@app.websocket("/online")
async def be_online(socket: WebSocket, user: User):
    async with node.process():  # It leaves its group when this block or this node ends.
        node.groups.join(user)
        await socket.accept()
        while (await socket.receive())["type"] != "websocket.disconnect":
            pass


@app.get("/online")
async def who_is_online(user: User):
    return sorted(name for tenant, name in node.groups.which() if tenant == user[0])


async def admitted(model: str, prompt: str, user: User):
    async with aclosing(await generate(node, user[0], await listed("routes", model), prompt)) as tokens:
        await anext(tokens)  # A refusal must come before the status 200.
        yield tokens


@app.post("/generate/{model}")
async def stream(tokens: Annotated[object, Depends(admitted)]):
    return StreamingResponse(tokens, media_type="text/plain")


@app.put("/batches/{priority}/{name}", status_code=202)
async def submit(priority: Literal["low", "high"], name: str, model: str, prompts: list[str], user: User):
    if len(repr(prompts).encode()) > 400_000:  # A saved state has 1 MiB, and the answers need room too.
        raise HTTPException(413, "the prompts take over 400 kB: split the batch")
    if not await BATCHES[priority].ref((user[0], name), node=node).submit(await listed("routes", model), prompts):
        raise HTTPException(409, "another batch has this name")


@app.api_route("/batches/{priority}/{name}", methods=["GET", "DELETE"])
async def follow(priority: Literal["low", "high"], name: str, user: User, request: Request):
    batch = BATCHES[priority].ref((user[0], name), node=node)
    if (job := await batch.progress())["status"] == "unknown":
        raise HTTPException(404, "no batch has this name")
    return job if request.method == "GET" else await batch.end("cancelled")
