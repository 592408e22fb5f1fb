# One AI agent for each user. Each copy of this web server is a node, and hosts some of the agents.
import asyncio
import os
from contextlib import suppress

from fastapi import FastAPI, responses

from barrel_p2p import Entity, Node, Refused, method
from barrel_p2p.node.config import load


class Agent(Entity):
    kind = "agent"

    async def init(self, user, history=None):
        self.history, self.tasks = history or [], []

    @method(concurrent=True)
    async def ask(self, question: str, follow_up: float):
        self.tasks = [asyncio.current_task(), *(task for task in self.tasks if not task.done())]
        answer = f"You said: {question} "
        for word in answer.split():  # Replace this loop with a streaming call to your model.
            await asyncio.sleep(0.1)
            yield f"{word} "
        await self.remind_after("follow up", follow_up)
        self.history += [question, answer]
        await self.save(self.history)

    @method
    async def status(self):
        return {"thinking": any(not task.done() for task in self.tasks), "history": self.history, "pid": os.getpid()}

    @method
    async def cancel(self):
        return {"cancelled": sum(task.cancel() for task in self.tasks)}

    async def handle_reminder(self, name):
        self.history.append("Is there anything else?")
        await self.save(self.history)


node = Node(os.environ["BARREL_NAME"], **load())
app = FastAPI(lifespan=node.lifespan(Agent))


@app.post("/{user}/ask", response_class=responses.StreamingResponse)
async def ask(user: str, question: str, follow_up: float = 60):
    with suppress(Refused):  # the answer was cancelled
        async for token in Agent.ref(user, node, timeout=60).ask(question, follow_up):
            yield token


@app.get("/{user}/status")
async def status(user: str):
    return await Agent.ref(user, node, timeout=60).status()


@app.post("/{user}/cancel")
async def cancel(user: str):
    return await Agent.ref(user, node, timeout=60).cancel()
