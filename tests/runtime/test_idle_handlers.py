"""A durable handler that waits for events hardly polls, but its backlog is still found."""

import asyncio

import pytest

from agentbus import Agent, Message, StreamLimits, on
from agentbus.runtime._durable._backlog_poller import BacklogPoller
from tests.entities.journal import simulated


class Refund(Message, package="idle"):
    pass


class Visit(Message, package="idle"):
    pass


class Clerk(Agent):
    @on(Refund, durable="clerks")
    async def refund(self, refund, ctx):
        await asyncio.sleep(100)


def backlog_of(node):
    (polled,) = node.bus.shared(BacklogPoller)._polled
    return polled.worker.backlog.waiting


@pytest.mark.parametrize("limits", [StreamLimits(), StreamLimits(max_messages=30)], ids=["growing log", "full log"])
@simulated
async def test_idle_consumer_is_read_rarely_beside_other_events(sim, monkeypatch, limits):
    node = await sim.node("a", agents=[Clerk()], durable=limits)
    await sim.sleep(45)
    reads = []
    read = node.transport.consumer_position
    monkeypatch.setattr(node.transport, "consumer_position", lambda *names: reads.append(names) or read(*names))
    for _ in range(60):
        await node.publish(Visit(), durable=True)
        await sim.sleep(1)
    assert len(reads) <= 6


@simulated
async def test_backlog_behind_a_busy_handler_is_found_at_the_next_poll(sim):
    node = await sim.node("a", agents=[Clerk()])
    await sim.sleep(40.5)
    found = []
    for _ in range(2):
        for _ in range(50):
            await node.publish(Refund(), durable=True)
        await sim.sleep(3)
        found.append(backlog_of(node))
    assert 0 < found[0] == found[1] - 50


@simulated
async def test_backlog_that_the_broker_withholds_is_found(sim, monkeypatch):
    node = await sim.node("a")
    consume = type(node.transport).consume

    async def create_only(transport, spec, receiver):
        consumption = await consume(transport, spec, receiver)
        consumption.stop()
        return consumption

    monkeypatch.setattr(type(node.transport), "consume", create_only)
    worker = await sim.node("b", agents=[Clerk()])
    await sim.sleep(41)
    await node.publish(Refund(), durable=True)
    await sim.until(lambda: backlog_of(worker) == 1, timeout_s=13)


@simulated
async def test_idle_handler_reads_the_state_of_the_log_rarely(sim, monkeypatch):
    node = await sim.node("a", agents=[Clerk()])
    await sim.sleep(45)
    polls = []
    (polled,) = node.bus.shared(BacklogPoller)._polled
    monkeypatch.setattr(type(polled), "is_due", lambda *arguments: polls.append(arguments))
    await sim.sleep(90)
    assert len(polls) == 10
