# A chat. Each room is an entity, and each open page listens to the topic of its room.
import asyncio
from contextlib import suppress
from pathlib import Path

from fastapi import FastAPI, WebSocket, responses

from barrel_p2p import Entity, client, method, receive
from barrel_p2p.node.config import load


class Room(Entity):
    kind = "room"

    async def init(self, name, lines=None):
        self.lines = lines or []

    @method
    async def say(self, id: str, user: str, text: str):
        if all(line[0] != id[:40] for line in self.lines):  # a page repeats a line until it sees it
            self.lines = [*self.lines[-99:], (id[:40], user[:40], text[:1000])]
            await self.save(self.lines)
        await self.node.pubsub.publish(self.key, self.lines)

    @method
    async def history(self):
        return self.lines


node = client(**load())
app = FastAPI(lifespan=node.lifespan())
app.get("/")(lambda: responses.FileResponse(Path(__file__).with_name("chat.html")))


async def show_lines(socket: WebSocket, room: str):
    async with node.pubsub.listen(room, max_mailbox=1000, when_full="exit") as updates:
        await socket.send_json({"lines": await Room.ref(room, node).history()})
        async for lines in updates:
            await socket.send_json({"lines": lines})


async def show_online(socket: WebSocket, room: str, user: str):
    async with node.process(max_mailbox=1000, when_full="exit"):
        node.groups.join((room, user))
        node.groups.monitor_scope()
        while True:
            users = sorted(name for place, name in node.groups.which() if place == room)
            await socket.send_json({"online": users})
            with suppress(TimeoutError):  # The page takes a longer silence for a lost server.
                await receive(timeout=3)


@app.websocket("/chat")
async def chat(socket: WebSocket, room: str, user: str):
    await socket.accept()
    async with asyncio.TaskGroup() as tasks:
        lines = tasks.create_task(show_lines(socket, room))
        online = tasks.create_task(show_online(socket, room, user))
        async for line in socket.iter_json():
            await Room.ref(room, node).say(line["id"], user, line["text"])
        lines.cancel()
        online.cancel()
