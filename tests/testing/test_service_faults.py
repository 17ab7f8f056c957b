"""Service faults begin and end as planned, and `explore` uses them to find mistakes in error handling."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial

import pytest

from agentbus import Agent, AgentBusError, on, rpc
from agentbus.errors import ConfigurationError
from agentbus.testing import Simulation, explore

from . import service_mistakes
from .mistakes import Order
from .service_mistakes import Service
from .test_explore import idle, story_of

BEFORE = "await Prober.attempt+2 Service.book+1"
AFTER = "await Prober.attempt+2 Service.book+4"


class Prober(Agent):
    def __init__(self, service, errors):
        self.service = service
        self.errors = errors

    async def attempt(self, call):
        try:
            await call
        except OSError as error:
            self.errors.append(type(error))
        else:
            self.errors.append(None)

    @rpc(Order, Order)
    async def probe(self, order, ctx):
        await asyncio.gather(self.attempt(self.service.book(1, "first")))
        await self.attempt(self.service.book(2, "second"))
        await self.attempt(self.service.cancel("other"))
        return order


async def probing(sim, **options):
    service, errors = Service(), []
    node = await sim.node("a", agents=[Prober(service, errors)])
    async with sim.chaos(settle_s=0, **options):
        await node.request(Order(), Order, to="prober")
    return errors, list(service.orders)


@pytest.mark.parametrize(
    ("kind", "for_s", "point", "errors", "booked"),
    [
        ("service_error", 0, BEFORE, [ConnectionError, None, None], ["second"]),
        ("service_timeout", 0, AFTER, [TimeoutError, None, None], ["first", "second"]),
        ("service_error", 1, AFTER, [ConnectionError, ConnectionError, None], ["first", "second"]),
        ("service_outage", 1, AFTER, [ConnectionError] * 3, ["first"]),
        ("service_outage", 0.015, "", [ConnectionError, ConnectionError, None], []),
    ],
)
def test_kind_and_duration_select_the_failing_calls(kind, for_s, point, errors, booked):
    assert Simulation(faults=[(0, kind, "a", for_s, point)]).run(probing) == (errors, booked)


def test_service_works_outside_the_block_and_on_spared_nodes():
    async def scenario(sim):
        errors = []
        node = await sim.node("a", agents=[Prober(Service(), errors)])
        await sim.node("b", agents={"spared": Prober(Service(), errors)})
        await node.request(Order(), Order, to="prober")
        async with sim.chaos("a", settle_s=0):
            await node.request(Order(), Order, to="prober")
            await node.request(Order(), Order, to="spared")
        await node.request(Order(), Order, to="prober")
        return errors[::3]

    assert Simulation(faults=[(0, "service_outage", "*", 40)]).run(scenario) == [None, ConnectionError, None, None]


def test_service_faults_are_on_by_default_and_can_be_switched_off():
    async def scenario(sim, without=()):
        with suppress(AgentBusError):
            errors, _ = await probing(sim, without=without)
            assert not any(errors)

    story = "\n".join(story_of(scenario, runs=5))
    assert "a call from a to Service." in story
    assert "without=['service']" in story
    explore(partial(scenario, without=["service"]), runs=5)


@pytest.mark.parametrize("retries_at_once", [False, True])
def test_block_ends_after_the_failed_work_was_retried(retries_at_once):
    service = Service()

    class Shop(Agent):
        @on(Order, durable="shop")
        async def order(self, order, ctx):
            while retries_at_once and not service.orders:
                with suppress(ConnectionError):
                    await service.book(1, "key")
            await service.book(1, "key")

    async def scenario(sim):
        node = await sim.node("a", agents=[Shop()])
        async with sim.chaos(settle_s=0):
            await node.publish(Order(), durable=True)
        assert service.orders

    Simulation(faults=[(0, "service_outage", "a", 1 if retries_at_once else 40)]).run(scenario)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda: explore(partial(idle, without="service")), r"Write without=\['service'\]"),
        (lambda: explore(partial(idle, without=["services"])), "Choose from .* default, service, long"),
        (lambda: explore(partial(idle, kinds=["service"])), "no agent has waited for a fake service"),
        (lambda: Simulation(faults=[(0, "service", "a", 1)]), "service_error"),
        (lambda: Simulation(faults=[(0, "service_error", "a", 1)]).run(idle), "no agent waited for a fake service"),
    ],
)
def test_wrong_use_is_refused(call, message):
    with pytest.raises(ConfigurationError, match=message):
        call()


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("scenario", service_mistakes.MISTAKES)
def test_mistake_is_found_shrunk_and_replayed(scenario):
    story = story_of(scenario)
    assert 1 <= sum(line.startswith("  At ") for line in story) <= 2
    with pytest.raises(AssertionError) as replayed:
        eval(story[-1], {"Simulation": Simulation, scenario.__name__: scenario})
    assert story[1] in replayed.value.__notes__[-1]


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("runs", [5, pytest.param(200, marks=[pytest.mark.extended, pytest.mark.timeout(900)])])
@pytest.mark.parametrize("scenario", service_mistakes.MISTAKES)
def test_corrected_program_passes(scenario, runs):
    explore(partial(scenario, fixed=True), runs=runs)
