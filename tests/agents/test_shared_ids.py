"""With identities, an agent with another name can repeat an automatic id, but cannot suppress a different event."""

import asyncio

import pytest

from agentbus import Agent, Busy, on
from agentbus.messaging._encoding._serialization import Cause, Frame, full_name, serialize
from agentbus.messaging._encoding._user_statements import NOT_SIGNED_IN
from agentbus.testing import Simulation
from agentbus.users import User

from .wallets import DEBIT, Debit, Order, Wallets, balance, checkout, publish

pytestmark = pytest.mark.slow

AFTER_THE_WINDOW_S = 130


class Books(Agent):
    def __init__(self):
        self.keys = []

    @on(Debit, durable="books")
    async def book(self, debit, ctx):
        self.keys.append(ctx.idempotency_key)


def outcome(scenario):
    """Return the wallet's balance, the number of stored events, and the number of their keys at an ordinary agent."""

    async def main(sim):
        books = Books()
        bank = await sim.node("bank", agents=[Wallets(), books])
        await scenario(sim, bank)
        return await balance(bank), len(books.keys), len(set(books.keys))

    return Simulation(signed=True).run(main)


async def store_under(node, stable_id, debit, cause):
    port = node._port()
    await port.store_payload(port.durable_lane(debit, "", 1), serialize(debit, True), cause, 5, stable_id)


@pytest.mark.parametrize(("pause_s", "expected"), [(0, (1, 1, 1)), (AFTER_THE_WINDOW_S, (1, 2, 1))])
def test_takeover_by_another_name_repeats_the_event(pause_s, expected):
    async def act(ctx):
        await publish(ctx)
        await asyncio.sleep(2)

    async def scenario(sim, bank):
        await sim.node("a", agents={"anna": checkout(act)})
        await bank.publish(Order(), durable=True)
        await sim.sleep(1)
        sim.crash("a")
        await sim.sleep(pause_s)
        await sim.node("b", agents={"bert": checkout(act)})
        await sim.sleep(40)

    assert outcome(scenario) == expected


@pytest.mark.parametrize(
    ("sender", "attempt", "cents", "user", "expected"),
    [
        pytest.param("member", 2, 10, b"", (11, 2, 2), id="other content"),
        pytest.param("member", 2, 1, NOT_SIGNED_IN, (2, 2, 2), id="other caller"),
        pytest.param("stranger", 1, 1, b"", (1, 2, 1), id="refused sender"),
    ],
)
def test_event_survives_another_event_under_its_id(sender, attempt, cents, user, expected):
    async def scenario(sim, bank):
        other = await sim.node(sender)

        async def act(ctx):
            if ctx.delivery.attempt < attempt:
                raise Busy("not yet")
            subject = bank.subjects.durable(full_name(DEBIT), "")
            stable_id = ctx._durable_attempt().restarted().event_id("", subject, serialize(DEBIT, True))
            cause = Cause("client:1:1", "client:1:1", user=user, automatic_id="strict")
            await store_under(other, stable_id, Debit(wallet="ann", cents=cents), cause)
            await publish(ctx)

        await sim.node("a", agents=[checkout(act)])
        await bank.publish(Order(), durable=True)
        await sim.sleep(30)

    assert outcome(scenario) == expected


@pytest.mark.parametrize(
    ("first", "second", "sender", "cents"),
    [
        ("", "shared", "a", 1),
        ("shared", "", "a", 1),
        ("", "shared", "b", 2),
        ("shared", "", "b", 2),
        ("shared", "own", "b", 2),
    ],
)
def test_event_without_a_shared_id_matches_only_the_same_sender(first, second, sender, cents):
    """The stored events of 0.4.0, and events with chosen ids, have an empty `automatic_id`."""

    async def scenario(sim, bank):
        nodes = {name: await sim.node(name) for name in "ab"}
        await store_under(nodes["a"], bytes(range(16)), DEBIT, Cause("web:1:1", automatic_id=first))
        await sim.sleep(AFTER_THE_WINDOW_S)
        await store_under(nodes[sender], bytes(range(16)), DEBIT, Cause("web:1:1", automatic_id=second))
        await sim.sleep(1)

    assert outcome(scenario)[:2] == (cents, 2)


def test_repetition_is_recognized_although_its_user_cannot_be_verified_again():
    async def scenario(sim, bank):
        node = await sim.node("a")
        first = Frame(full_name(DEBIT), "a", 1, 0, 1, node.bus.clock_us(), [b""])
        first.causes = [(Cause(signed_in=ann), 1)]
        node.bus.users.issue(first)
        statement = first.cause(0).user
        assert bank.bus.users.user(statement, "a:1:1", first.time_us) == ann
        for user in statement, b"invalid":
            await store_under(node, bytes(range(16)), DEBIT, Cause("a:1:1", "a:1:1", user=user, automatic_id="shared"))
            await sim.sleep(AFTER_THE_WINDOW_S)

    ann = User("issuer", "ann")
    assert outcome(scenario)[:2] == (1, 2)
