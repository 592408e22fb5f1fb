"""A worker with its own copy of the model: ``barrel start NAME --app worker:main``."""

import asyncio

from embedder import EMBEDDINGS, Embedder

from barrel_p2p import ChildSpec, Node, Supervisor, batched, export_observer, method
from model import Model


class Worker(Embedder):
    async def init(self) -> None:
        self.model = await asyncio.to_thread(Model)
        await asyncio.to_thread(self.model, ["warm up"])

    @method(max_concurrency=32, cancellable=True)
    async def embed(self, text: str) -> list[float]:
        return await self._encode(text)

    @batched(16)
    async def _encode(self, texts: list[str]) -> list[list[float]]:
        return await asyncio.to_thread(self.model, texts)


async def main(node: Node) -> None:
    export_observer(node)  # for `barrel top`
    await Supervisor.start_link([ChildSpec("embedder", (Worker, ()), name=EMBEDDINGS)])
    await asyncio.Event().wait()  # until the node is stopped
