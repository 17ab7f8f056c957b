"""Ten applications whose mistakes show when a process, a connection or the broker fails."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from agentbus import Agent, AgentBusError, Context, Message, Node, every, lifespan, on, on_start, on_stop, rpc
from agentbus.storage import Bucket, Put
from agentbus.testing import Simulation

LATENCY_S = 0.01
ORDERS = ("tea", "cake", "jam")


class Item(Message, package="planted"):
    key: str = ""
    value: int = 0


@dataclass
class Service:
    """An external system, such as a database. It survives crashes, and each call takes a round trip."""

    rows: list[str] = field(default_factory=list)
    values: dict[str, int] = field(default_factory=dict)
    versions: dict[str, float] = field(default_factory=dict)

    async def append(self, row: str, *, unique: bool = False) -> None:
        await asyncio.sleep(LATENCY_S)
        if not (unique and row in self.rows):
            self.rows.append(row)
        await asyncio.sleep(LATENCY_S)

    async def contains(self, row: str) -> bool:
        await asyncio.sleep(2 * LATENCY_S)
        return row in self.rows

    async def put(self, key: str, value: int, *, version: float = 0) -> None:
        """Store a value, unless a higher version is stored. Accepted values are also recorded in ``rows``."""
        await asyncio.sleep(LATENCY_S)
        if version >= self.versions.get(key, 0):
            self.values[key], self.versions[key] = value, version
            self.rows.append(str(value))
        await asyncio.sleep(LATENCY_S)


class ServiceClient(Agent):
    def __init__(self, service: Service, corrected: bool) -> None:
        self.service, self.corrected = service, corrected


async def retry[T](call: Callable[[], Awaitable[T]]) -> T:
    """Repeat a call for as long as its error is retryable."""
    while True:
        try:
            return await call()
        except AgentBusError as error:
            if not error.retryable:
                raise
            await asyncio.sleep(1.0)


async def publish(node: Node, item: Item) -> None:
    """Store an event exactly once."""
    await retry(partial(node.publish, item, durable=True, id=f"{item.key}-{item.value}"))


async def place_orders(sim: Simulation) -> None:
    web = await sim.node("web")
    async with sim.chaos():
        for order in ORDERS:
            await publish(web, Item(key=order))
            await sim.sleep(1.0)


class Biller(ServiceClient):
    @on(Item, durable="billing")
    async def bill(self, order: Item, ctx: Context) -> None:
        await self.service.append(order.key, unique=self.corrected)


async def double_charge(sim: Simulation, corrected: bool = False) -> None:
    """A durable handler charges a card without an idempotency key."""
    bank = Service()
    await sim.node("shop", agents=[Biller(bank, corrected)])
    await place_orders(sim)
    assert sorted(bank.rows) == sorted(ORDERS), f"charged: {bank.rows}"


class Teller(ServiceClient):
    @rpc(Item, Item)
    async def deposit(self, deposit: Item, ctx: Context) -> Item:
        # Each retry is a new message, so its id does not identify the deposit.
        await self.service.append(deposit.key if self.corrected else str(ctx.message_id), unique=True)
        return deposit


async def retried_request(sim: Simulation, corrected: bool = False) -> None:
    """A caller retries a request that is not idempotent."""
    ledger = Service()
    await sim.node("bank", agents=[Teller(ledger, corrected)])
    web = await sim.node("web")
    async with sim.chaos():
        for order in ORDERS:
            await retry(partial(web.request, Item(key=order), Item, to="teller", timeout_s=5.0))
            await sim.sleep(1.0)
    assert len(ledger.rows) == len(ORDERS), f"{len(ledger.rows)} deposits"


class Mailer(ServiceClient):
    def __init__(self, service: Service, corrected: bool) -> None:
        super().__init__(service, corrected)
        self.outbox: asyncio.Queue[str] = asyncio.Queue()

    @on(Item, durable="mail")
    async def confirm(self, order: Item, ctx: Context) -> None:
        if self.corrected:
            await self.service.append(order.key, unique=True)
        else:
            self.outbox.put_nowait(order.key)

    @lifespan
    async def send_outbox(self, ctx: Context) -> None:
        while True:
            await self.service.append(await self.outbox.get(), unique=True)


async def early_acknowledgement(sim: Simulation, corrected: bool = False) -> None:
    """A durable handler passes its work to a background task, and returns."""
    mail = Service()
    await sim.node("shop", agents=[Mailer(mail, corrected)])
    await place_orders(sim)
    assert sorted(mail.rows) == sorted(ORDERS), f"sent: {mail.rows}"


class Shipper(ServiceClient):
    @on(Item, durable="shipping")
    async def ship(self, order: Item, ctx: Context) -> None:
        if await self.service.contains(f"done {order.key}"):
            return
        for step in ("parcel", "done") if self.corrected else ("done", "parcel"):
            await self.service.append(f"{step} {order.key}", unique=True)


async def marked_too_early(sim: Simulation, corrected: bool = False) -> None:
    """A handler marks an order as done before it does the work."""
    warehouse = Service()
    await sim.node("shop", agents=[Shipper(warehouse, corrected)])
    await place_orders(sim)
    assert all(f"parcel {order}" in warehouse.rows for order in ORDERS), f"recorded: {warehouse.rows}"


class Accountant(Agent):
    def __init__(self, corrected: bool) -> None:
        self.corrected = corrected

    @on_start
    async def open_accounts(self, ctx: Context) -> None:
        self.accounts = await Bucket.open(ctx, "accounts")

    @rpc(Item, Item)
    async def transfer(self, amount: Item, ctx: Context) -> Item:
        writes: list[tuple[str, bytes, int]] = []
        for account, change in (("ann", -amount.value), ("bob", amount.value)):
            entry = await self.accounts.get(account, confirmed=True)
            assert entry is not None
            writes.append((account, b"%d" % (int(entry.value) + change), entry.revision))
        if self.corrected:
            await self.accounts.commit([Put(key, value, expected=revision) for key, value, revision in writes])
        else:
            for key, value, revision in writes:
                await self.accounts.update(key, value, revision)
        return amount


async def half_transfer(sim: Simulation, corrected: bool = False) -> None:
    """A transfer consists of two separate writes."""
    web = await sim.node("web")
    accounts = await Bucket.open(web, "accounts")
    await accounts.commit([Put("ann", b"100"), Put("bob", b"0")])
    await sim.node("bank", agents=[Accountant(corrected)])
    async with sim.chaos():
        for cents in (10, 20, 30):
            with suppress(AgentBusError):
                await web.request(Item(value=cents), Item, to="accountant")
            await sim.sleep(1.0)
    total = sum(int(entry.value) for entry in await accounts.entries())
    assert total == 100, f"the accounts hold {total}"


class MeterReader(ServiceClient):
    singleton = True

    @every(1.0)
    async def report(self, ctx: Context) -> None:
        reading = int(ctx.now())  # a meter that only counts up
        token = ctx.fencing_token if self.corrected else None
        await self.service.put("meter", reading, version=token or 0)


async def unfenced_leader(sim: Simulation, corrected: bool = False) -> None:
    """A singleton writes to a database without its fencing token."""
    database = Service()
    for name in ("a", "b"):
        await sim.node(name, agents=[MeterReader(database, corrected)])
    async with sim.chaos():
        await sim.sleep(10.0)
    assert database.rows == sorted(database.rows, key=int), "the stored reading went backwards"


class PriceCache(Agent):
    def __init__(self, prices: dict[str, int], corrected: bool) -> None:
        self.prices, self.corrected = prices, corrected
        self.cached: dict[str, int] = {}

    @on(Item)
    async def invalidate(self, changed: Item, ctx: Context) -> None:
        self.cached.pop(changed.key, None)

    @every(10.0)
    async def expire(self, ctx: Context) -> None:
        if self.corrected:
            self.cached.clear()

    @rpc(Item, Item)
    async def quote(self, item: Item, ctx: Context) -> Item:
        return Item(key=item.key, value=self.cached.setdefault(item.key, self.prices[item.key]))


async def stale_cache(sim: Simulation, corrected: bool = False) -> None:
    """Only live events invalidate a cache."""
    prices: dict[str, int] = dict.fromkeys(ORDERS, 100)
    await sim.node("shop", agents=[PriceCache(prices, corrected)])
    web = await sim.node("web")

    async def quotes() -> dict[str, int]:
        return {key: (await web.request(Item(key=key), Item, to="price-cache")).value for key in ORDERS}

    await quotes()
    async with sim.chaos():
        for key in ORDERS:
            prices[key] = 120
            await retry(partial(web.publish, Item(key=key)))
            await sim.sleep(1.0)
    quoted = await quotes()
    assert quoted == prices, f"quoted: {quoted}"


class Editor(ServiceClient):
    @rpc(Item, Item)
    async def save(self, draft: Item, ctx: Context) -> Item:
        await self.service.put(draft.key, draft.value, version=draft.value if self.corrected else ctx.clock())
        return draft


async def wall_clock_order(sim: Simulation, corrected: bool = False) -> None:
    """The wall clocks of different machines decide which write is the newest."""
    database = Service()
    for name in ("a", "b"):
        await sim.node(name, agents=[Editor(database, corrected)])
    web = await sim.node("web")
    async with sim.chaos():
        for draft in range(1, 6):
            await retry(partial(web.request, Item(key="page", value=draft), Item, to="editor", timeout_s=5.0))
            await sim.sleep(1.0)
    assert database.values == {"page": 5}, f"stored: {database.values}"


class Sensor(Agent):
    @rpc(Item, Item)
    async def read(self, ask: Item, ctx: Context) -> Item:
        return Item(value=int(ctx.now()))


class Poller(ServiceClient):
    @on_start
    async def start_polling(self, ctx: Context) -> None:
        self.polling = asyncio.create_task(self.poll(ctx))

    @on_stop
    async def stop_polling(self, ctx: Context) -> None:
        self.polling.cancel()
        await asyncio.gather(self.polling, return_exceptions=True)

    async def poll(self, ctx: Context) -> None:
        read = partial(ctx.request, Item(), Item, to="sensor", timeout_s=5.0)
        while True:
            await asyncio.sleep(2.0)
            reading = await (retry(read) if self.corrected else read())
            with suppress(ConnectionError, TimeoutError):
                await self.service.put("read_at_s", reading.value)


async def dead_loop(sim: Simulation, corrected: bool = False) -> None:
    """The first error ends a polling task that nobody supervises."""
    display = Service()
    await sim.node("device", agents=[Sensor()])
    await sim.node("monitor", agents=[Poller(display, corrected)])
    async with sim.chaos():
        await sim.sleep(10.0)
    assert sim.now() - display.values.get("read_at_s", 0) < 10.0, "the polling has ended"


class Tracker(ServiceClient):
    @on(Item, durable="tracking")
    async def track(self, stage: Item, ctx: Context) -> None:
        await self.service.put(stage.key, stage.value, version=stage.value if self.corrected else 0)


async def assumed_order(sim: Simulation, corrected: bool = False) -> None:
    """A handler assumes that durable events arrive in order."""
    database = Service()
    await sim.node("shop", agents=[Tracker(database, corrected)])
    web = await sim.node("web")
    async with sim.chaos():
        for stage in (1, 2, 3):
            await publish(web, Item(key="parcel", value=stage))
            await sim.sleep(1.0)
    assert database.values == {"parcel": 3}, f"stored: {database.values}"


Scenario = Callable[..., Coroutine[Any, Any, None]]

MISTAKES: tuple[Scenario, ...] = (
    double_charge,
    retried_request,
    early_acknowledgement,
    marked_too_early,
    half_transfer,
    unfenced_leader,
    stale_cache,
    wall_clock_order,
    dead_loop,
    assumed_order,
)
