"""The interface of the workers. The gateway imports only this file, and so needs none of the workers' packages."""

from barrel_p2p import GenServer, method, via

PRICES = via("pool", "prices")


class Prices(GenServer):
    @method
    async def quote(self, item: str, people: int) -> dict:
        raise NotImplementedError

    @method
    async def wish(self, item: str) -> None:
        raise NotImplementedError
