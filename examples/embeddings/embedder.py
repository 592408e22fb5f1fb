"""The interface of the workers. The front imports only this file, and so never loads the model."""

from barrel_p2p import GenServer, method, via

EMBEDDINGS = via("pool", "embeddings")


class Embedder(GenServer):
    @method(hedged=True)  # If its worker is killed or frozen, a call goes to another one.
    async def embed(self, text: str) -> list[float]:
        raise NotImplementedError
