"""A `CheckpointedAgent` that is not a singleton acknowledges an event only after a checkpoint contains it."""

import pytest

from agentbus import Context, Supervision, on, rpc
from agentbus.testing import Simulation

from .till import Booked, Fare, PlainTill, booked, logged, pay, state_of


def test_events_since_the_last_save_are_delivered_again_after_a_crash():
    async def scenario(sim):
        rider = await sim.node("rider")
        await sim.node("a", agents={"till": PlainTill()})
        await pay(rider, range(20), 0.4)
        sim.crash("a")
        await sim.restart("a")
        await sim.sleep(40)
        assert sorted((await booked(rider)).numbers) == list(range(20))

    Simulation().run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("mailbox", [1, 2, 10, 256])
def test_held_acknowledgements_do_not_stop_deliveries(mailbox):
    class Narrow(PlainTill):
        checkpoint_every_s = 3600.0

        @on(Fare, durable="till", mailbox=mailbox)
        async def book(self, fare: Fare, ctx: Context) -> None:
            self.numbers.append(fare.number)

    async def scenario(sim):
        node = await sim.node("a", agents={"till": Narrow()})
        await pay(node, range(300))
        await sim.sleep(0.5)
        assert list((await booked(node)).numbers) == list(range(300))

    Simulation().run(scenario)


def test_held_events_are_not_delivered_again_while_a_save_is_rarer_than_ack_wait_s():
    class Rare(PlainTill):
        checkpoint_every_s = 100.0

        @on(Fare, durable="till", ack_wait_s=3.0)
        async def book(self, fare: Fare, ctx: Context) -> None:
            self.numbers.append(fare.number)

    async def scenario(sim):
        node = await sim.node("a", agents={"till": Rare()})
        await pay(node, range(3))
        await sim.sleep(90)
        consumer = node.streams.log, "till--test-singletons-Fare"
        held = await node.transport.consumer_position(*consumer)
        assert (held.unsettled, held.redelivered) == (3, 0)
        await sim.sleep(15)
        assert (await node.transport.consumer_position(*consumer)).unsettled == 0

    Simulation().run(scenario)


def test_event_is_acknowledged_at_once_if_its_handler_has_saved():
    async def save(till, fare, ctx):
        await till.save_checkpoint(ctx)

    async def scenario(sim):
        node = await sim.node("a", agents={"till": PlainTill(after=save)})
        await pay(node, [1])
        await sim.sleep(0.1)
        sim.crash("a")
        node = await sim.restart("a")
        await sim.sleep(40)
        assert list((await booked(node)).numbers) == [1]

    Simulation().run(scenario)


class Supervised(PlainTill):
    supervision = Supervision(max_restarts=100)

    @rpc(Booked, Booked)
    async def fail(self, booked: Booked, ctx: Context) -> Booked:
        self.numbers.append(-1)
        raise RuntimeError("broken")


@pytest.mark.slow
@pytest.mark.parametrize("healing", [False, True])
def test_superseded_copy_returns_its_events_and_stays_idle(healing):
    async def scenario(sim):
        old = await sim.node("old", agents={"till": Supervised()}, healing=healing)
        await pay(old, range(10))
        await sim.sleep(6)
        new = await sim.node("new", agents={"till": Supervised()})
        await pay(old, range(10, 50), 0.3)
        await sim.sleep(60)
        assert (state_of(old), state_of(new)) == ("superseded", "running")
        assert old.not_ready == "the agent 'till' was superseded by a newer copy"
        replies = [await booked(old) for _ in range(10)]
        assert {reply.node for reply in replies} == {"new"}
        assert sorted(replies[0].numbers) == list(range(50))
        assert sum("stays idle" in event for event in logged(sim, "error")) == 1

    Simulation().run(scenario)


def test_copy_that_finds_a_newer_copy_during_its_restart_does_not_start_again():
    async def scenario(sim):
        old = await sim.node("old", agents={"till": Supervised()})
        await sim.sleep(6)
        sim.disconnect("old")
        new = await sim.node("new", agents={"till": PlainTill()})
        sim.reconnect("old")
        await sim.sleep(1)
        old.cells["till"].agent.numbers.append(-1)
        old.cells["till"].failed("book", ValueError("a bug"))
        await pay(new, range(5), 3)
        assert (state_of(old), state_of(new)) == ("superseded", "running")

    Simulation().run(scenario)
