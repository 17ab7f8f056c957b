"""Stored work takes effect once with several methods, in a long outage, and if its letter is retried twice."""

import asyncio

import pytest

from agentbus import on
from agentbus._inspection._dead_letters import all_letters
from agentbus.entities import Entity

from .journal import Journal, Lines, Note, lines, note, simulated
from .test_retried_letters import KEEP_S, run


@simulated
async def test_methods_for_one_event_have_their_own_keys(sim):
    keys = []

    class Orders(Entity):
        state = Lines

        @on(Note, key="key")
        async def charge(self, _, ctx):
            keys.append(ctx.idempotency_key)

        @on(Note, key="text")
        async def add_fee(self, _, ctx):
            keys.append(ctx.idempotency_key)
            if len(keys) == 2:
                raise TimeoutError

    await note(await sim.node("shop", agents=[Orders()]), "k", "k")
    await sim.until(lambda: len(keys) == 4)
    assert keys[:2] == keys[2:]
    assert len(set(keys)) == 2


@simulated
async def test_different_entities_and_keys_have_their_own_keys_for_one_event(sim):
    keys = set()

    class Orders(Entity):
        state = Lines

        @on(Note, key="key")
        async def charge(self, _, ctx):
            keys.add(ctx.idempotency_key)

        @on(Note, key="text")
        async def credit(self, _, ctx):
            keys.add(ctx.idempotency_key)

    await note(await sim.node("shop", agents={"orders": Orders(), "invoices": Orders()}), "payer", "payee")
    await sim.sleep(2)
    assert len(keys) == 4


@pytest.mark.slow
@pytest.mark.parametrize(("send", "signed"), [(lines, False), (note, False), (note, True)])
def test_repetitions_renew_a_receipt_during_an_outage(send, signed):
    async def work(ctx, _):
        await send(ctx, "k", "refund")
        await asyncio.sleep(KEEP_S / 4)
        raise ConnectionError

    async def scenario(office):
        while office.runs < 6:
            office.sim.forget_message_ids()
            await office.sim.sleep(5)
        await office.sim.sleep(1)
        assert office.sim.now() > 1.25 * KEEP_S
        return await lines(office.web, "k")

    assert run(scenario, work, signed, attempts=9) == ["refund"]


@pytest.mark.slow
@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("kind", ["agent", "singleton", "entity", "reminder"])
def test_simultaneous_retries_deliver_a_letter_once(kind, signed):
    async def scenario(office):
        letter = await office.letter()
        office.fixed = True
        before = office.runs
        retries = [office.web.dead_letters.retry(letter.number) for _ in range(2)]
        assert None in await asyncio.gather(*retries, return_exceptions=True)  # The other may find no letter to drop.
        await office.sim.sleep(3)
        return office.runs - before

    assert run(scenario, lambda *_: asyncio.sleep(0), signed, kind=kind) == 1


async def store_again(node, letter):
    """Store a letter as a successor does if the first process has died before it could acknowledge the event."""
    stored = await node.transport.after(node.streams.dead, ">", letter.number - 1)
    headers = {**stored.headers, "Agentbus-Dead-Reason": "the process has ended"}
    return (await node.transport.store(stored.subject, stored.body, message_id="again", headers=headers)).sequence


@pytest.mark.slow
@pytest.mark.parametrize(("action", "expected"), [("retry", ["x"]), ("retry the copy", ["x"]), ("drop", [])])
@simulated
async def test_letter_that_was_stored_twice_counts_once(sim, action, expected):
    failing = {"x": KeyError}
    node = await sim.node("a", agents={"journal": Journal(failing)})
    for key in ("first", "second"):
        await note(node, key, "x")
    await sim.sleep(3600)
    letter, other = letters = await node.dead_letters.ls()
    copy = await store_again(node, letter)
    assert await node.dead_letters.ls() == [each async for each in all_letters(node)] == letters
    failing.clear()
    if action == "drop":
        await node.dead_letters.drop(letter.number)
    else:
        await node.dead_letters.retry(letter.number if action == "retry" else copy)
    assert await node.dead_letters.ls() == [other]
    await sim.sleep(3)
    assert await lines(node, letter.headers["Agentbus-Entity-Key"]) == expected


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["agent", "singleton", "entity", "reminder"])
def test_simultaneous_retries_of_two_copies_deliver_a_letter_once(kind):
    async def scenario(office):
        letter = await office.letter()
        numbers = letter.number, await store_again(office.web, letter)
        office.fixed = True
        before = office.runs
        await asyncio.gather(*map(office.web.dead_letters.retry, numbers), return_exceptions=True)
        await office.sim.sleep(3)
        return office.runs - before, await office.web.dead_letters.ls()

    assert run(scenario, lambda *_: asyncio.sleep(0), False, kind=kind) == (1, [])
