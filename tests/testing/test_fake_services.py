"""A service fault affects the sleeps of fake services, and no other wait."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from functools import partial, wraps
from types import SimpleNamespace
from unittest.mock import AsyncMock

import httpx2
import pytest

from agentbus import Agent, AgentBusError, cooperative, every, on, rpc
from agentbus.conversations import tool
from agentbus.entities import Entity, reminder
from agentbus.testing import Simulation

from .mistakes import Invoice, Numbers, Order

OUTAGE = [(0.0, "service_outage", "*", 10.0)]


async def nap():
    await asyncio.sleep(0.01)


def with_latency(method):
    @wraps(method)
    async def wrapper(*args):
        await asyncio.sleep(0.01)
        await method(*args)

    return wrapper


class Connection:
    async def execute(self):
        await asyncio.sleep(0.01)


class Bank:
    async def charge(self):
        await asyncio.sleep(0.01)

    async def _delay(self):
        await nap()

    async def refund(self):
        await self._delay()

    @with_latency
    async def hold(self):
        pass

    @asynccontextmanager
    async def connect(self):
        yield Connection()

    async def statements(self):
        await asyncio.sleep(0.01)
        yield

    async def run(self, function, *args):
        await function(*args)

    async def settle_later(self):
        self.settling = asyncio.create_task(self.charge())
        await self.settling

    async def handle(self, ctx):
        await asyncio.sleep(0.01)


class Mail:
    async def send(self):
        await asyncio.sleep(0.01)


MAIL = Mail()


@dataclass(slots=True)
class Client:
    bank: Bank

    async def charge(self):
        with suppress(ConnectionError):
            await self.bank.charge()
        await asyncio.sleep(0.1)

    async def charge_in_time(self):
        with suppress(ConnectionError):
            await asyncio.wait_for(self.bank.charge(), 1.0)
        await asyncio.sleep(0.1)


class ExponentialBackoff:
    async def __call__(self):
        await asyncio.sleep(0.1)


class RetryPolicy:
    async def before_attempt(self):
        await asyncio.sleep(0.1)


class TokenBucket:
    async def take(self):
        await asyncio.sleep(0.1)


class RetryingBank(Bank):
    async def pay(self):
        try:
            await self.charge()
        except ConnectionError:
            await nap()


async def http_server(request):
    await nap()
    return httpx2.Response(200)


class Clock:
    async def sleep(self):
        await nap()


@tool
async def look_up() -> str:
    """Looks something up."""
    await asyncio.sleep(0.01)
    return ""


async def fails(call):
    try:
        await call
    except* ConnectionError:
        failed = True
    else:
        failed = False
    return failed


def fails_in_an_outage(provided, call):
    """Return whether ``call(agent)`` fails in the handler of an agent whose constructor has received `provided`."""

    class Caller(Agent):
        def __init__(self, given, sim):
            self.given = given
            self.sim = sim

        async def rest(self):
            await asyncio.sleep(0.01)

        @rpc(Order, Order)
        async def order(self, order, ctx):
            self.context = ctx
            assert await fails(MAIL.send())  # The outage has begun.
            return Order(number=int(await fails(call(self))))

    async def scenario(sim):
        node = await sim.node("a", agents=[Caller(provided, sim=sim)])
        async with sim.chaos(settle_s=0):
            return bool((await node.request(Order(), Order, to="caller")).number)

    return Simulation(faults=OUTAGE).run(scenario)


async def in_a_group(agent):
    async with asyncio.TaskGroup() as group:
        group.create_task(agent.given.charge())


async def in_a_connection(agent):
    async with agent.given.connect() as connection:
        await connection.execute()


async def in_a_stream(agent):
    return [each async for each in agent.given.statements()]


async def in_turn(agent):
    for task in [asyncio.create_task(agent.given.charge()) for _ in range(2)]:
        await task


async def take(queue):
    asyncio.get_running_loop().call_later(0.1, queue.put_nowait, 1)
    await queue.get()


SERVICES = {
    "object": (Bank(), lambda agent: agent.given.charge()),
    "function": (nap, lambda agent: agent.given()),
    "bound method": (partial(Bank().charge), lambda agent: agent.given()),
    "factory": (Bank, lambda agent: agent.given().charge()),
    "mock": (AsyncMock(side_effect=nap), lambda agent: agent.given()),
    "containers": (SimpleNamespace(banks={"x": [Bank()]}), lambda agent: agent.given.banks["x"][0].charge()),
    "attribute": (Client(Bank()), lambda agent: agent.given.bank.charge()),
    "helper of the service": (Bank(), lambda agent: agent.given.refund()),
    "decorator": (Bank(), lambda agent: agent.given.hold()),
    "sim.sleep": (Bank(), lambda agent: agent.given.run(agent.sim.sleep, 0.01)),
    "tasks that are awaited in turn": (Bank(), in_turn),
    "connection": (Bank(), in_a_connection),
    "stream": (Bank(), in_a_stream),
    "gather": (Bank(), lambda agent: asyncio.gather(agent.given.charge(), nap())),
    "wait_for": (Bank(), lambda agent: asyncio.wait_for(agent.given.charge(), 1.0)),
    "task": (Bank(), lambda agent: asyncio.create_task(agent.given.charge())),
    "group": (Bank(), in_a_group),
}
OTHER_WAITS = {
    "sleep": (asyncio.sleep, lambda agent: agent.given(0.01)),
    "helper function": (Bank(), lambda agent: nap()),
    "helper in a task": (Bank(), lambda agent: asyncio.gather(nap(), agent.rest())),
    "helper method": (Bank(), lambda agent: agent.rest()),
    "own object": (None, lambda agent: Connection().execute()),
    "callback": (Bank(), lambda agent: agent.given.run(agent.rest)),
    "function with ctx": (Bank(), lambda agent: agent.given.handle(agent.context)),
    "tool": ([look_up], lambda agent: agent.given[0]()),
    "queue": (take, lambda agent: agent.given(asyncio.Queue())),
    "sleep(0)": (Bank(), lambda agent: agent.given.run(asyncio.sleep, 0)),
    "agentbus": (Bank(), lambda agent: agent.given.run(agent.sim.until, iter([False, True]).__next__)),
    "back-off policy": (ExponentialBackoff(), lambda agent: agent.given()),
    "retry policy": (RetryPolicy(), lambda agent: agent.given.before_attempt()),
    "rate limit": (TokenBucket(), lambda agent: agent.given.take()),
    "rate limit inside a client": (Bank(), lambda agent: agent.given.run(TokenBucket().take)),
    "pause in an except block": (RetryingBank(), lambda agent: agent.given.pay()),
    "clock": (Clock(), lambda agent: agent.given.sleep()),
    "client": (Client(Bank()), lambda agent: agent.given.charge()),
    "client with a timeout": (Client(Bank()), lambda agent: agent.given.charge_in_time()),
    "background task of the service": (Bank(), lambda agent: agent.given.settle_later()),
}


@pytest.mark.parametrize("form", SERVICES)
def test_service_fails(form):
    assert fails_in_an_outage(*SERVICES[form])


@pytest.mark.parametrize("form", OTHER_WAITS)
def test_other_wait_does_not_fail(form):
    assert not fails_in_an_outage(*OTHER_WAITS[form])


def test_fake_transport_fails_with_the_error_of_its_library():
    async def call(agent):
        with pytest.raises(httpx2.ReadError):
            await agent.given.get("http://127.0.0.1/")

    assert not fails_in_an_outage(httpx2.AsyncClient(transport=httpx2.MockTransport(http_server)), call)


def test_service_fails_in_each_kind_of_work_but_not_in_the_scenario():
    failed = {}
    bank = Bank()

    class Shop(Agent):
        @on(Order, durable="shop")
        async def event(self, order, ctx):
            failed["event"] = await fails(bank.charge())

        @cooperative(Numbers, Numbers)
        async def job(self, job, ctx):
            failed["job"] = await fails(bank.charge())
            failed["tool"] = await fails(self.pay())
            return job

        @job.cost
        def cost(self, job):
            return 1.0

        @rpc(Invoice, Invoice, durable=True)
        async def turn(self, invoice, ctx):
            try:
                await ctx.step("charge", bank.charge, patience_s=0)
            except ConnectionError, AgentBusError:
                failed["step"] = True
            yield invoice

        @tool
        async def pay(self) -> None:
            """Pays."""
            await bank.charge()

        @every(2.0)
        async def timer(self, ctx):
            if await fails(bank.charge()):
                failed["timer"] = True

    class Account(Entity):
        state = Numbers

        @on(Order, key=lambda order: "key")
        async def event(self, order, ctx):
            failed["entity"] = await fails(bank.charge())
            ctx.remind("due", Invoice(), after_s=0)

        @reminder(Invoice)
        async def due(self, invoice, ctx):
            failed["reminder"] = await fails(bank.charge())

    async def scenario(sim):
        node = await sim.node("a", agents=[Shop(), Account()])
        async with sim.chaos(settle_s=0):
            await node.publish(Order(), durable=True)
            await node.delegate(Numbers(), Numbers)
            async with node.stream(Invoice(), Invoice, to="shop") as chunks:
                assert [each async for each in chunks] == [Invoice()]
            assert not await fails(bank.charge())

    Simulation(faults=OUTAGE).run(scenario)
    assert failed == dict.fromkeys(["event", "job", "tool", "step", "timer", "entity", "reminder"], True)


def test_block_waits_for_the_last_attempt_of_a_step_without_a_key():
    charged = []
    bank = Bank()

    class Shop(Agent):
        @rpc(Invoice, Invoice, durable=True)
        async def turn(self, invoice, ctx):
            yield invoice
            await ctx.step("charge", bank.charge)
            charged.append(invoice)

    async def scenario(sim):
        node = await sim.node("a", agents=[Shop()])
        async with sim.chaos(), node.stream(Invoice(), Invoice, to="shop") as chunks:
            await anext(chunks)
        assert charged

    Simulation(faults=[(0.0, "service_outage", "*", 41.0)]).run(scenario)
