"""With identities, a dead letter returns once, whichever operators retry it, and no member can prevent its return."""

import asyncio

import pytest
from google.protobuf.wrappers_pb2 import BytesValue

from agentbus import Agent, Refused, on
from agentbus.messaging._durable._burial import RETURNED
from agentbus.messaging._encoding._idempotency import letter_retry_id
from agentbus.messaging._encoding._serialization import Cause, ReturnedEvent, serialize
from agentbus.testing import Simulation


class Shop(Agent):
    def __init__(self):
        self.is_open = False
        self.packed = []

    @on(BytesValue, durable="orders", max_deliver=1)
    async def pack(self, order, ctx):
        if not self.is_open:
            raise Refused("closed")
        self.packed.append(order.value[:1])


async def failed_orders(sim, *values):
    """Return a shop, its node, two operators and the letters. In a simulation, a node without agents is an operator."""
    shop = Shop()
    host = await sim.node("host", agents=[shop])
    operators = [await sim.node(name) for name in ("anna", "bert")]
    for value in values:
        await host.publish(BytesValue(value=value), durable=True)
    await sim.sleep(1)
    shop.is_open = True
    return shop, host, operators, await operators[0].dead_letters.ls()


@pytest.mark.parametrize(
    ("options", "is_split"),
    [({}, False), ({"force": True}, False), ({}, True)],
    ids=["plain", "with a decision", "in two halves"],
)
def test_simultaneous_retries_of_two_operators_deliver_a_letter_once(options, is_split):
    async def scenario(sim):
        size = (await sim.node("probe")).transport.max_payload - 4900 if is_split else 1
        shop, _, operators, (letter,) = await failed_orders(sim, b"x" * size)
        retries = [operator.dead_letters.retry(letter.number, **options) for operator in operators]
        assert None in await asyncio.gather(*retries, return_exceptions=True)  # The other may find no letter to drop.
        await sim.sleep(3)
        halves = operators[0].subjects.durable(f"{RETURNED}.rest")
        assert bool(await operators[0].transport.after(operators[0].streams.log, halves, 0)) == is_split
        return shop.packed

    assert Simulation(seed=1, signed=True).run(scenario) == [b"x"]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize(
    "later", [{"as_new": True}, {"recorded": True, "force": True}, {}, {"recorded": True}], ids=str
)
def test_slower_retry_fails_only_if_it_has_other_options(later, signed):
    async def scenario(sim):
        shop, _, (anna, bert), (letter,) = await failed_orders(sim, b"x")
        first = anna.dead_letters.retry(letter.number, recorded=True)
        results = await asyncio.gather(first, bert.dead_letters.retry(letter.number, **later), return_exceptions=True)
        await sim.sleep(3)
        assert (shop.packed, await anna.dead_letters.ls()) == ([b"x"], [])
        return results

    errors = [error for error in Simulation(seed=1, signed=signed).run(scenario) if error is not None]
    assert [type(error) for error in errors] == ([] if later == {"recorded": True} else [Refused])


def returning(node, letter):
    """Return the subject and the id with which a letter is sent back."""
    subject = node.subjects.durable(RETURNED, letter.consumer)
    return subject, letter_retry_id(letter.number, letter.time_s, subject)


def test_member_that_returns_a_letter_first_does_not_prevent_its_retry():
    async def scenario(sim):
        shop, host, (operator, _), (letter,) = await failed_orders(sim, b"x")
        subject, stable_id = returning(host, letter)
        port = host._port()
        payload = serialize(ReturnedEvent(subject=letter.subject, body=letter.body))
        await port.store_payload(port.lane(subject, RETURNED, 0), payload, Cause(), 5, stable_id)
        await operator.dead_letters.retry(letter.number)
        await sim.sleep(3)
        return shop.packed

    assert Simulation(seed=1, signed=True).run(scenario) == [b"x"]


def test_copy_of_the_return_of_another_letter_does_not_prevent_a_retry():
    async def scenario(sim):
        shop, host, (anna, bert), (first, second) = await failed_orders(sim, b"x", b"y")
        await anna.dead_letters.retry(first.number)
        subject, stable_id = returning(host, second)
        genuine = await host.transport.after(host.streams.log, subject, 0)
        await host.transport.store(subject, genuine.body, message_id=stable_id.hex(), headers={})
        await bert.dead_letters.retry(second.number)
        await sim.sleep(3)
        return shop.packed

    assert b"y" in Simulation(seed=1, signed=True).run(scenario)
