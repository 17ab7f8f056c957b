"""Each kind of work waits for an unavailable HTTP server, and gives up on a request that the server rejects."""

from email.utils import formatdate
from itertools import pairwise

import pytest

from agentbus import Agent, Backoff, Message, Supervision, errors, on, rpc
from agentbus.entities import Entity, reminder
from agentbus.middleware import retry
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from tests.support.failure_kinds import http_error

KINDS = pytest.mark.parametrize("kind", ["ordinary", "singleton", "entity", "reminder", "request", "step"])


class Charge(Message, package="tests.http_outages"):
    card: str


class Renew(Message, package="tests.http_outages"):
    pass


class CardService:
    """Answers the first calls with an error status. `retry_after` is a header, or returns one for a time."""

    def __init__(self, status, failures, retry_after=""):
        self.status = status
        self.failures = failures
        self.retry_after = retry_after
        self.times = []

    def call(self, ctx):
        self.times.append(ctx.now())
        if len(self.times) <= self.failures:
            header = self.retry_after(ctx.clock()) if callable(self.retry_after) else self.retry_after
            raise http_error(self.status, header)

    @property
    def pauses(self):
        return [later - earlier for earlier, later in pairwise(self.times)]


class Bank(Agent):
    def __init__(self, service):
        self.service = service

    @rpc(Charge, Charge)
    async def charge(self, charge, ctx):
        self.service.call(ctx)
        return charge


class DurableBank(Bank):
    @rpc(Charge, Charge, durable=True)
    async def charge(self, charge, ctx):
        async def call():
            self.service.call(ctx)
            return "charged"

        await ctx.step("charge", call)
        yield charge


def agents_for(kind, service, **options):
    class Ordinary(Agent):
        @on(Charge, durable="charges", **options)
        async def charge(self, charge, ctx):
            if kind == "request":
                await ctx.request(charge, Charge, to="bank")
            elif kind == "step":
                async with ctx.stream(charge, Charge, to="bank") as chunks:
                    _ = [chunk async for chunk in chunks]
            else:
                service.call(ctx)

    class Singleton(Ordinary, CheckpointedAgent):
        singleton = True

        def snapshot(self):
            return b""

        def restore(self, state):
            pass

    class Cards(Entity):
        state = Renew

        @on(Charge, key="card", **options)
        async def charge(self, charge, ctx):
            if kind == "reminder":
                ctx.remind("renew", Renew(), after_s=0.1)
            else:
                service.call(ctx)

        @reminder(Renew, **options)
        async def renew(self, renew, ctx):
            service.call(ctx)

    shop = {"singleton": Singleton, "entity": Cards, "reminder": Cards}.get(kind, Ordinary)
    bank = DurableBank if kind == "step" else Bank
    return {"bank": bank(service), "shop": shop()}


def dead_letters_after_a_charge(kind, service, **options):
    async def scenario(sim):
        node = await sim.node("shop", agents=agents_for(kind, service, **options))
        await node.publish(Charge(card="ann"), durable=True)
        await sim.sleep(35.0)
        return len(await node.dead_letters.ls())

    return Simulation(seed=1).run(scenario)


@KINDS
def test_status_503_is_waited_out_with_the_pauses_that_the_server_asks_for(kind):
    service = CardService(503, failures=5, retry_after="4")
    assert dead_letters_after_a_charge(kind, service) == 0
    assert len(service.times) == 6
    assert min(service.pauses) >= 4.0
    assert service.pauses[0] < 5.5  # The pauses of a step grow with the outage.
    assert max(service.pauses) - min(service.pauses) > 0.1


@KINDS
def test_status_404_gets_five_attempts(kind):
    service = CardService(404, failures=99)
    assert dead_letters_after_a_charge(kind, service) == 1
    assert len(service.times) == 5


@pytest.mark.parametrize("kind", ["ordinary", "entity", "request"])
def test_retry_after_date_uses_the_clock_of_the_node(kind):
    service = CardService(429, failures=1, retry_after=lambda now_s: formatdate(now_s + 20, usegmt=True))
    assert dead_letters_after_a_charge(kind, service) == 0
    assert 19.0 <= service.pauses[0] < 25.5


@pytest.mark.parametrize(("header", "pause_s"), [("6", 6.0), ("99", 10.0)])
def test_retry_after_delays_repeated_restarts(header, pause_s):
    async def scenario(sim):
        node = await sim.node("shop")
        await node.add(agents_for("singleton", service)["shop"], supervision=Supervision())
        await node.publish(Charge(card="ann"), durable=True)
        await sim.sleep(25.0)

    service = CardService(429, failures=5, retry_after=header)
    Simulation(seed=1).run(scenario)
    assert service.pauses[3:] == pytest.approx([pause_s, pause_s], abs=0.1)


def test_retry_after_stays_within_the_backoff_and_max_deliver():
    service = CardService(429, failures=99, retry_after="999999")
    assert dead_letters_after_a_charge("ordinary", service, backoff=Backoff(max_s=3.0), max_deliver=3) == 1
    assert service.pauses == pytest.approx([3.0, 3.0], abs=0.1)


@pytest.mark.parametrize(("status", "header", "pauses"), [(503, "2", [2.0]), (503, "99", [5.0]), (404, "2", [])])
def test_retry_middleware_follows_the_status_behind_a_request(status, header, pauses):
    class Shop(Agent):
        @rpc(Charge, Charge, middleware=[retry(2)])
        async def charge(self, charge, ctx):
            return await ctx.request(charge, Charge, to="bank")

    async def scenario(sim):
        node = await sim.node("shop", agents=[Bank(service), Shop()])
        with pytest.raises(errors.HandlerFailed, match=str(status)):
            await node.request(Charge(), Charge, to="shop", timeout_s=30.0)

    service = CardService(status, failures=99, retry_after=header)
    Simulation(seed=1).run(scenario)
    assert service.pauses == pytest.approx(pauses, abs=0.1)
