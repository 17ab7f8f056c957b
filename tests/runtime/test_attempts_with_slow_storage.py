"""An event loses no attempt if the broker is slow to store the record of its attempts."""

import asyncio
from types import SimpleNamespace

import pytest

from agentbus import Agent, Backoff, Message, Supervision, on
from agentbus.entities._retries import AttemptRunner
from agentbus.messaging._durable._retry_policy import Attempts
from agentbus.runtime._durable._unconfirmed_records import UnconfirmedRecords
from agentbus.storage.checkpoints import CheckpointedAgent
from agentbus.testing import Simulation

LONGER_THAN_THE_TIMEOUT_S = (6.0, 6.0)


class Order(Message, package="slow_storage"):
    number: int


async def start(sim, name, work, *, is_singleton=False, base=Agent, **options):
    class Clerk(base):
        singleton = is_singleton
        supervision = Supervision(on_failure="resume")

        def snapshot(self):
            return Order()

        def restore(self, snapshot):
            pass

        @on(Order, durable="orders", **options)
        async def take(self, order, ctx):
            work(order, ctx.delivery.attempt)

    return await sim.node(name, agents=[Clerk()])


@pytest.mark.parametrize("options", [{}, {"max_deliver": 3}, {"is_singleton": True}], ids=str)
def test_late_record_of_an_attempt_that_never_ran_does_not_count(options):
    attempts = []

    async def scenario(sim):
        def work(order, attempt):
            attempts.append(attempt)
            if len(attempts) == 1:
                asyncio.get_running_loop().call_later(0.05, slow_down)
                raise ConnectionError("the database is down")

        def slow_down():
            sim.storage_faults(late_write=1, delay_s=LONGER_THAN_THE_TIMEOUT_S)

        node = await start(sim, "a", work, **options)
        await node.publish(Order(), durable=True)
        await sim.sleep(55)
        sim.storage_faults()
        await sim.sleep(300)
        assert attempts == [1, 2]
        assert await node.dead_letters.ls() == []

    Simulation(1).run(scenario)


@pytest.mark.parametrize("options", [{}, {"max_deliver": 2}], ids=str)
@pytest.mark.parametrize(("is_singleton", "stall_s"), [(True, 14), (True, 100), (False, 100)])
def test_stalls_that_outlast_the_correction_do_not_use_up_the_attempts(is_singleton, stall_s, options):
    attempts = []

    async def scenario(sim):
        def work(order, attempt):
            attempts.append(attempt)
            if len(attempts) == 1:
                asyncio.get_running_loop().call_later(0.05, slow_down)
                raise ValueError("a bug")

        def slow_down():
            sim.storage_faults(late_write=1, delay_s=(stall_s, stall_s))
            asyncio.get_running_loop().call_later(stall_s, sim.storage_faults)

        node = await start(sim, "a", work, is_singleton=is_singleton, **options)
        await node.publish(Order(), durable=True)
        await sim.sleep(600)
        assert (attempts, await node.dead_letters.ls()) == ([1, 2], [])

    Simulation(1).run(scenario)


@pytest.mark.parametrize("error", [ValueError, ConnectionError])
@pytest.mark.parametrize(("options", "stalls"), [({"max_deliver": 2}, 1), ({}, 5)], ids=str)
def test_singleton_with_checkpoints_loses_no_attempt_with_its_lease(monkeypatch, options, stalls, error):
    """Each stall begins with the write of the second attempt, and outlasts the lease."""
    attempts, stalled = [], []
    save = AttemptRunner._record

    async def scenario(sim):
        def work(order, attempt):
            attempts.append(attempt)
            if len(attempts) == 1:
                raise error("the first attempt fails")

        async def stall_and_save(runner, attempt):
            if attempt.attempts.begun > 1 and len(stalled) < stalls and sim.now() > max(stalled, default=-20) + 14:
                stalled.append(sim.now())
                sim.storage_faults(late_write=1, delay_s=(14, 14))
                asyncio.get_running_loop().call_later(13, sim.storage_faults)
            await save(runner, attempt)

        monkeypatch.setattr(AttemptRunner, "_record", stall_and_save)
        node = await start(sim, "a", work, is_singleton=True, base=CheckpointedAgent, **options)
        await node.publish(Order(), durable=True)
        await sim.sleep(600)
        assert (attempts[1:], len(stalled), await node.dead_letters.ls()) == ([2], stalls, [])

    Simulation(1).run(scenario)


@pytest.mark.parametrize(("delivery", "begun", "applies"), [(2, 3, True), (4, 3, True), (5, 3, False), (3, 4, False)])
def test_unconfirmed_record_applies_once_unless_another_worker_had_the_event(delivery, begun, applies):
    def job(attempt):
        return SimpleNamespace(attempt=attempt, sequence=1, body=b"order")

    records, remembered, stored = UnconfirmedRecords(), Attempts(2, 1), Attempts(begun, begun)
    records.add(job(3), remembered, 3)
    assert records.resolve(job(delivery), stored) == (remembered if applies else stored)
    assert records.resolve(job(delivery), stored) == stored


def test_unstored_record_does_not_hide_the_attempts_of_another_worker():
    attempts = []

    async def scenario(sim):
        def work(order, attempt):
            attempts.append(attempt)
            if len(attempts) == 2:
                sim.disconnect("a")
            raise ConnectionError("the database is down")

        first = await start(sim, "a", work, backoff=Backoff(first_s=10, factor=1))
        await first.publish(Order(), durable=True)
        await sim.until(lambda: len(attempts) == 2)
        await sim.sleep(70)
        await start(sim, "b", work, backoff=Backoff(first_s=10, factor=1))
        await sim.until(lambda: len(attempts) == 4, timeout_s=120)
        await sim.sleep(1)
        await sim.stop("b")
        sim.reconnect("a")
        await sim.until(lambda: len(attempts) == 6, timeout_s=120)

    Simulation(1).run(scenario)
    assert attempts == [1, 2, 3, 4, 5, 6]


def test_outage_is_not_charged_if_its_record_fails_at_first():
    attempts = []

    async def scenario(sim):
        def work(order, attempt):
            attempts.append(attempt)
            if len(attempts) < 9:
                sim.storage_faults(undecided=1, delay_s=LONGER_THAN_THE_TIMEOUT_S)
                asyncio.get_running_loop().call_later(0.05, sim.storage_faults)
                raise ConnectionError("the database is down")

        node = await start(sim, "a", work)
        await node.publish(Order(), durable=True)
        await sim.sleep(600)
        assert (len(attempts), await node.dead_letters.ls()) == (9, [])

    Simulation(1).run(scenario)


@pytest.mark.parametrize("event", ["stop", "disconnect"])
def test_event_whose_record_is_being_corrected_moves_to_another_worker(event):
    attempts = []

    async def scenario(sim):
        def work(order, attempt):
            attempts.append(attempt)
            if len(attempts) == 2:
                sim.storage_faults(undecided=1, delay_s=LONGER_THAN_THE_TIMEOUT_S)
            raise ConnectionError("the database is down")

        first = await start(sim, "a", work)
        await first.publish(Order(), durable=True)
        await sim.sleep(7)
        if event == "stop":
            await sim.stop("a")
        else:
            sim.disconnect("a")
        sim.storage_faults()
        await start(sim, "b", work)
        await sim.sleep(45)
        if event == "disconnect":
            sim.reconnect("a")
        await sim.sleep(200)

    Simulation(1).run(scenario)
    assert len(attempts) > 5
    assert attempts == list(range(1, len(attempts) + 1))


def test_other_events_are_handled_if_a_record_cannot_be_corrected():
    handled = []

    async def scenario(sim):
        def work(order, attempt):
            handled.append(order.number)
            if len(handled) == 1:
                raise ConnectionError("the database is down")
            if len(handled) == 2:
                sim.storage_faults(undecided=1, delay_s=(600, 600))
                asyncio.get_running_loop().call_later(0.05, sim.storage_faults)
                raise ConnectionError("the database is down")

        node = await start(sim, "a", work, concurrency=1)
        await node.publish(Order(number=1), durable=True)
        await sim.sleep(2)
        await node.publish(Order(number=2), durable=True)
        await sim.sleep(80)

    Simulation(1).run(scenario)
    assert handled == [1, 1, 2]
