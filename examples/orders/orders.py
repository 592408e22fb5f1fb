"""Orders reserve stock and charge accounts. An accepted order finishes, whichever caller or host dies meanwhile."""

from barrel_p2p import Entity, idempotency_key, method


class Balance(Entity):
    """The money of a customer, or the stock of a product."""

    kind = "balance"

    async def init(self, key: str, state: int | None = None) -> None:
        self.amount = state or 0

    @method(atomic=True)
    async def add(self, amount: int) -> int:
        self.amount += amount
        await self.save(self.amount)
        return self.amount

    @method(atomic=True)
    async def take(self, amount: int) -> bool:
        if amount > self.amount:
            return False  # a reply is stored, so a retry gets the same one
        await self.add(-amount)
        return True


class Order(Entity):
    kind = "order"

    async def init(self, key: str, state: str | None = None) -> None:
        self.status = state

    @method(atomic=True)
    async def place(self, customer: str, product: str, price: int) -> None:
        if self.status is None:  # one write stores the order and its reminder
            await self.remind_after("fulfil", 0, payload=(customer, product, price))
            await self.set_status("accepted")

    @method
    async def get_status(self) -> str | None:
        return self.status

    async def handle_reminder(self, name: str, payload: tuple[str, str, int]) -> None:
        customer, product, price = payload  # this handler is retried until it returns
        if self.status != "accepted":
            return
        if not await step("reserve", product).take(1):
            await self.set_status("sold out")
        elif await step("charge", customer).take(price):
            await self.set_status("paid")
        else:
            await step("release", product).add(1)
            await self.set_status("declined")

    async def set_status(self, status: str) -> None:
        self.status = status
        await self.save(status)


def step(name: str, balance: str) -> Balance:
    return Balance.ref(balance, request_id=idempotency_key(name))
