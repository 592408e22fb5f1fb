"""A bank moves money to and from one hot account with the outbox of the manual, while its machines fail.

Unfinished transfers go through four kinds of faults: crashes at every ``await`` of the handlers, graceful restarts, an
outage of two days, and the restore of an old backup. Each seed has two kinds, one of them with replies that fill the
hot account. Each seed also cuts a host off during a sale, whose retry is refused because of the time or another key.
Soon after the last fault, all work must have ended. ``TEST_SEEDS=300`` runs more seeds.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from random import Random

import pytest

from barrel_p2p import CallTimeout, Entity, Refused, idempotency_key, method
from barrel_p2p.entities.atomic import replies
from barrel_p2p.testing.world import Killed, World
from harness.samples import seeds
from harness.storage.records import count_held, record_of, remember_only

pytestmark = pytest.mark.slow

STEPS = ["remind", "pending", "debit", "save debit", "declined", "credit", "save credit", "done"]
ACCOUNTS = ["hot", "ann", "bob", "eve"]
OPENING = 1000
DAY = 86_400
RECEIPT_BYTES = 110_000  # Five of these fill the budget of an account.
SETTLE_S = 600  # twice the longest backoff of a reminder


class Bank:
    """The machines, and the faults that wait for their step."""

    def __init__(self, world, folder):
        self.folder = folder
        self.hosts = []
        self.closed = set()  # These steps fail.
        self.world, self.rng = world, Random(world.seed)
        self.trap = self.victim = None
        self.cuts_off = False
        self.transfers, self.accepted = {}, set()

    async def step(self, entity, name, function, *arguments, **options):
        if name in self.closed:
            raise ConnectionError(f"no {name} at present")
        await self._reach(entity, (name, "before"))
        try:
            result = await function(*arguments, **options)
        except Refused:
            await self._reach(entity, (name, "after"))
            raise
        await self._reach(entity, (name, "after"))
        return result

    async def _reach(self, entity, place):
        if place == self.trap:
            self.trap, self.victim = None, self.world.hosts[entity.node.name]
            await asyncio.Future()  # The host dies here.

    async def begin(self, caller, number):
        with suppress(Killed, CallTimeout):
            await caller.run(Transfer.ref(number, timeout=60).begin, *self.transfers[number])
            self.accepted.add(number)

    def send(self, caller, receipt=0):
        """Begin a transfer in each direction, and one that has to be declined."""
        other, first = self.rng.choice(ACCOUNTS[1:]), len(self.transfers)
        batch = [("hot", other, self.rng.randint(1, 5)), (other, "hot", self.rng.randint(1, 5)), ("hot", other, 9999)]
        self.transfers.update(enumerate([(*each, receipt) for each in self.rng.sample(batch, 3)], first))
        return asyncio.gather(*(self.begin(caller, first + each) for each in range(3)))

    async def open(self, site):
        def app(node):
            node.entities.register(Account)
            node.entities.register(Transfer)

        self.hosts = [self.world.host(f"{site}{number}") for number in range(3)]
        for host in self.hosts:
            # Simulated clocks have no NTP. In nine days, they can drift apart by more than a cluster tolerates.
            host.jump_clock((self.hosts[0].wall_ms() - host.wall_ms()) / 1000)
            await host.start(app, contact_nodes=[each.name for each in self.hosts])
        await self.ready()

    async def ready(self):
        await self.world.until(lambda: all(host.node.ready for host in self.hosts))

    async def other_calls(self):
        """These ids displace all replies that no transfer holds."""
        for _ in range(2):
            await self.hosts[0].run(Account.ref("hot", timeout=120, request_id=self.rng.random()).add, 0)

    async def leave_unfinished(self, batches, receipt):
        self.closed = {"credit", "done"}
        await asyncio.gather(*(self.send(self.rng.choice(self.hosts), receipt) for _ in range(batches)))
        await asyncio.sleep(2)

    async def crashes(self):
        rng = self.rng
        outage, calls = rng.choice(STEPS), []
        for step in rng.sample(STEPS, len(STEPS)):
            self.trap, caller = (step, rng.choice(["before", "after"])), rng.choice(self.hosts)
            calls.append(self.send(caller))
            await self.world.until(lambda: self.trap is None, SETTLE_S)
            dead = [host for host in self.hosts if host is self.victim or (host is caller and rng.random() < 0.5)]
            for host in dead:
                rng.choice([host.kill, host.power_off])()
            await asyncio.sleep(rng.choice([30, 60, 600]) if step == outage else rng.random())
            for host in dead:
                await host.start()
            await self.other_calls()
        await asyncio.gather(*calls)

    async def graceful_restarts(self):
        self.closed = set()
        for host in self.rng.sample(self.hosts, 3):
            await asyncio.sleep(self.rng.random())
            await host.restart()
            await self.ready()

    async def long_outage(self):
        for host in self.hosts:
            host.power_off()
        await asyncio.sleep(2 * DAY)
        self.closed = {"debit"}  # Other calls reach the accounts before any retry does.
        for host in self.hosts:
            await host.start()
        await self.other_calls()

    async def restore(self):
        host = self.hosts[0]
        for kind in Transfer, Account:
            await host.run(host.node.entities.backup, kind, self.folder / kind.kind)
        for host in self.hosts:
            host.power_off()
        await asyncio.sleep(7 * DAY)
        await self.open("second")
        host = self.hosts[0]
        for kind in Account, Transfer:
            await host.run(host.node.entities.restore, kind, self.folder / kind.kind)
            await self.other_calls()

    async def refused_sale(self):
        """The first attempt reaches only the disk of a host that is cut off."""
        rng = self.rng
        for key in range(12):  # A first refusal restarts its entity, and a second start would hide the fault.
            with suppress(Refused):
                await self.hosts[0].run(Account.ref(key, timeout=60).buy, 0)
        owner = self.world.hosts[await self.hosts[0].run(Account.ref("buyer", timeout=60).host)]
        caller = rng.choice([host for host in self.hosts if host is not owner])
        balance = OPENING
        if rng.random() < 0.5:
            balance = await caller.run(Account.ref("buyer", timeout=60).add, 1)
        is_timed = rng.random() < 0.5
        buyer = Account.ref("buyer", timeout=120, request_id=rng.choice([None, "sale"]))
        for stock in range(100, 200):  # The stock must be sold out before the buyer has moved.
            if await caller.run(Account.ref(stock, timeout=60).host) != owner.name:
                break
        self.cuts_off = True
        sale = caller.run(buyer.buy, self.world.now + (2 if is_timed else DAY), stock)
        await self.world.until(lambda: not self.cuts_off)
        if not is_timed:
            await caller.run(Account.ref(stock, timeout=60).add, -OPENING)
        with pytest.raises(Refused, match="closed" if is_timed else "sold out"):
            await sale
        self.world.heal()
        await asyncio.sleep(30)
        assert await caller.run(Account.ref("buyer", timeout=60).peek) == balance

    def cut_off(self, entity):
        if self.cuts_off:
            self.cuts_off = False
            owner = self.world.hosts[entity.node.name]
            self.world.partition([owner], [host for host in self.hosts if host is not owner])

    async def is_settled(self):
        host = self.hosts[0]
        for number in self.transfers:
            record = await record_of(host, Transfer, number)
            if record.reminders or record.holds:
                return False
        return True


class Account(Entity):
    kind = "account"
    bank: Bank = None

    async def init(self, key, state=None):
        self.balance = OPENING if state is None else state

    @method(atomic=True)
    async def add(self, amount, receipt=0):
        if self.balance + amount < 0:
            raise Refused("not enough money")
        if amount:
            self.balance += amount
            await self.bank.step(self, "save debit" if amount < 0 else "save credit", self.save, self.balance)
        return bytes(receipt) or self.balance

    @method(atomic=True)
    async def buy(self, closes_at, stock=None):
        if self.bank.world.now >= closes_at:
            raise Refused("closed")
        if not await Account.ref(stock).peek():
            raise Refused("sold out")
        self.balance -= 7
        await self.save(self.balance)
        self.bank.cut_off(self)

    @method
    async def peek(self):
        return self.balance

    @method
    async def host(self):
        return self.node.name


class Transfer(Entity):
    kind = "transfer"

    async def init(self, key, state=None):
        self.status = state

    @method(atomic=True)
    async def begin(self, payer, payee, amount, receipt):
        if self.status is None:
            await Account.bank.step(
                self, "remind", self.remind_after, "run", 0, payload=(payer, payee, amount, receipt)
            )
            await self.set_status("pending")

    async def handle_reminder(self, name, payload):
        payer, payee, amount, receipt = payload
        if self.status != "pending":
            return
        try:
            await Account.bank.step(
                self, "debit", Account.ref(payer, request_id=idempotency_key("debit")).add, -amount, receipt
            )
        except Refused:
            return await self.set_status("declined")
        await Account.bank.step(
            self, "credit", Account.ref(payee, request_id=idempotency_key("credit")).add, amount, receipt
        )
        await self.set_status("done")

    async def set_status(self, status):
        self.status = status
        await Account.bank.step(self, status, self.save, status)


async def run_bank(world):
    bank, rng = Account.bank, Account.bank.rng
    await bank.open("first")
    await bank.refused_sale()
    pair, half = divmod(world.seed - 1, 2)  # Two seeds in a row have all kinds.
    faults = Random(pair).sample([bank.crashes, bank.graceful_restarts, bank.long_outage, bank.restore], 4)[half::2]
    with_large_replies = rng.choice(faults)
    for fault in faults:
        await (bank.leave_unfinished(6, RECEIPT_BYTES) if fault == with_large_replies else bank.leave_unfinished(1, 0))
        if fault == bank.crashes:
            bank.closed = set()
        await fault()
    bank.closed = set()
    async with asyncio.timeout(SETTLE_S):
        while not await bank.is_settled():  # noqa: ASYNC110
            await asyncio.sleep(5)

    expected, host = Counter(dict.fromkeys(ACCOUNTS, OPENING)), bank.hosts[0]
    assert [await count_held(host, Account, key) for key in ACCOUNTS] == [0] * len(ACCOUNTS)
    for number, (payer, payee, amount, _) in bank.transfers.items():
        status = await host.run(host.node.entities.state, Transfer, number)
        if status is not None or number in bank.accepted:
            assert status == ("done" if amount < OPENING else "declined")
        if status == "done":
            expected.update({payer: -amount, payee: amount})
    assert bank.accepted
    assert {key: await host.run(Account.ref(key, timeout=120).add, 0) for key in ACCOUNTS} == expected


@pytest.mark.costly
@pytest.mark.parametrize("seed", seeds(1, first=1, for_release=2))
@pytest.mark.parametrize("has_segments", [True, False], ids=["with segments", "with ids that expire at once"])
def test_every_transfer_ends_the_money_is_exact_and_no_reply_stays_held(seed, has_segments, monkeypatch, tmp_path):
    world = World(seed)
    if has_segments:
        monkeypatch.setattr(replies, "MAX_SETTLED", 1)
    else:
        remember_only(monkeypatch, 1)
    monkeypatch.setattr(Account, "bank", Bank(world, tmp_path))
    world.play(run_bank, limit=9 * DAY + 3600)
