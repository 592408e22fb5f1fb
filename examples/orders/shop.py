"""Places 300 orders, and then counts the money and the stock. With the argument ``count``, it only counts."""

import asyncio
import sys
from collections import Counter
from contextlib import suppress

from orders import Balance, Order

import barrel_p2p

HOSTS = ["one@127.0.0.1", "two@127.0.0.1", "three@127.0.0.1"]
CUSTOMERS = ("ann", "ben", "cem", "dee")


async def buy(number: int) -> None:
    await asyncio.sleep(number / 20)
    await Order.ref(f"order-{number}", timeout=120).place(CUSTOMERS[number % 4], "tea", 10)
    if number % 50 == 49:
        print(f"{number + 1} orders are placed", flush=True)


async def outcome(number: int) -> str | None:
    while True:
        with suppress(barrel_p2p.NodeDown):
            if (status := await Order.ref(f"order-{number}", timeout=120).get_status()) != "accepted":
                return status
        await asyncio.sleep(0.5)


async def main() -> None:
    async with barrel_p2p.client(contact_nodes=HOSTS):
        if "count" not in sys.argv:
            for key, amount in {"tea": 200, "ann": 100, "ben": 900, "cem": 900, "dee": 900}.items():
                await Balance.ref(key, timeout=120, request_id="opening").add(amount)
            print("the shop is open", flush=True)
            await asyncio.gather(*map(buy, range(300)))
        orders = Counter(await asyncio.gather(*map(outcome, range(300))))
        tea, *money = [await Balance.ref(key, timeout=120).add(0) for key in ("tea", *CUSTOMERS)]
        print(f"{orders['paid']} orders are paid, {200 - tea} teas are gone, and customers spent {2800 - sum(money)}")


asyncio.run(main())
