"""A durable publish that a stop interrupts must not claim that its event was not sent."""

import asyncio

from agentbus import Message
from agentbus.errors import Closed
from tests.entities.journal import simulated


class Reading(Message, package="tests.interrupted"):
    number: int = 0


@simulated
async def test_a_stop_leaves_the_outcome_of_unconfirmed_events_open(sim):
    node = await sim.node("a")
    await node.publish(Reading(), durable=True)
    sim.link(delay_s=(2, 2))
    publishes = [asyncio.ensure_future(node.publish(Reading(number=each), durable=True)) for each in range(20)]
    await sim.sleep(0.001)
    sim.crash("a")
    errors = await asyncio.gather(*publishes, return_exceptions=True)
    assert {type(each) for each in errors} == {Closed}
    assert all("may or may not have been stored" in str(each) for each in errors)
