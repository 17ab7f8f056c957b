"""A release warns if it may misread the stored requests of a durable method."""

import pytest

from agentbus import Agent, Message, field, rpc
from tests.entities.journal import simulated


class Purchase(Message, package="changed_requests"):
    cents: int = field(number=1)


class Renumbered(Message, package="changed_requests"):
    amount: int = field(number=2)


class Renamed(Message, package="changed_requests"):
    amount: int = field(number=1)


class Extended(Message, package="changed_requests"):
    cents: int = field(number=1)
    note: str = ""


def shop(request_type):
    class Shop(Agent):
        @rpc(request_type, Purchase, durable=True)
        async def buy(self, request, ctx):
            return Purchase()

    return Shop()


async def warnings_after_upgrade(sim, request_type):
    await sim.node("old", agents=[shop(Purchase)])
    await sim.node("new", agents=[shop(request_type)])
    return [each for each in sim.logs if "may misread" in each["event"]]


@simulated
async def test_request_field_that_loses_its_number_causes_a_warning(sim):
    (warning,) = await warnings_after_upgrade(sim, Renumbered)
    assert "requests of unfinished turns" in warning["event"]
    assert "'cents'" in warning["cause"]
    assert "field(number=1)" in warning["remedy"]


@pytest.mark.parametrize("request_type", [Purchase, Renamed, Extended])
@simulated
async def test_compatible_request_causes_no_warning(sim, request_type):
    assert not await warnings_after_upgrade(sim, request_type)
