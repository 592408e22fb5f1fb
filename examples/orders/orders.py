"""Orders reserve stock and charge accounts. Each step takes effect once, whichever host dies meanwhile."""

from barrel_p2p import Entity, Refused, method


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
            return False  # a reply is stored, so a repetition gets the same one
        await self.add(-amount)
        return True


class Order(Entity):
    kind = "order"

    async def init(self, key: str, state: str | None = None) -> None:
        self.status = state

    @method(atomic=True)
    async def place(self, customer: str, product: str, price: int) -> str:
        if self.status is not None:
            raise Refused(f"the order is {self.status} already")
        if not await self.step("reserve", product).take(1):
            self.status = "sold out"
        elif await self.step("charge", customer).take(price):
            self.status = "paid"
        else:
            await self.step("release", product).add(1)
            self.status = "declined"
        await self.save(self.status)
        return self.status

    def step(self, name: str, balance: str) -> Balance:
        return Balance.ref(balance, timeout=30, request_id=(self.request_id, name))
