"""What a node does with an outage, a refusal and a bug."""

import asyncio
import sqlite3

import pytest
from structlog.testing import capture_logs

from agentbus import Agent, Context, Message, Node, Supervision, errors, every, on, rpc
from agentbus.messaging._durable._realm_event_history import HistoryWriter, keep_private
from agentbus.middleware import retry
from agentbus.testing import Simulation
from agentbus.wire.v1.failure_pb2 import AgentFailed
from tests.virtual_loop import run_virtually


class Order(Message, package="tests.failure_kinds"):
    pass


def grouped(*members):
    return ExceptionGroup("tasks", members)


@pytest.mark.parametrize(
    ("error", "shown_in"),
    [
        (errors.DefinitionError(), {"event", "timer", "request"}),
        (errors.PayloadTooLarge(), {"event", "timer", "request"}),
        (errors.SchemaMismatch(), {"event", "timer"}),
        (errors.ModelRefused(), {"event", "timer"}),
        (ConnectionResetError(), {"event", "timer", "request"}),
        (grouped(errors.Busy()), {"event", "timer", "request"}),
        (errors.Refused(), set()),
        (errors.NotConnected(), set()),
    ],
    ids=lambda value: type(value).__name__,
)
def test_bugs_reach_the_log_and_the_history(error, shown_in, monkeypatch):
    class Kitchen(Agent):
        @on(Order)
        async def event(self, order: Order, ctx: Context) -> None:
            raise error

        @every(1.0)
        async def timer(self, ctx: Context) -> None:
            raise error

        @rpc(Order, Order)
        async def request(self, order: Order, ctx: Context) -> Order:
            raise error

    async def scenario():
        async with Node("memory://failure-kinds", agents=[Kitchen()]) as node:
            await node.publish(Order())
            with pytest.raises(errors.AgentBusError):
                await node.request(Order(), Order, to="kitchen")
            await asyncio.sleep(2.0)

    def record(writer, kind, error, agent, behavior, **details):
        recorded[behavior] = kind
        write(writer, kind, error, agent, behavior, **details)

    recorded, write = {}, HistoryWriter.failure
    monkeypatch.setattr(HistoryWriter, "failure", record)
    with capture_logs() as logs:
        run_virtually(scenario())
    assert {entry["behavior"] for entry in logs if entry["log_level"] == "error"} == shown_in
    assert recorded == {name: "failure" if name in shown_in else "refusal" for name in ("event", "timer", "request")}


@pytest.mark.parametrize(
    ("error", "restarts", "attempts"),
    [
        (grouped(errors.NoResponders(), grouped(errors.Busy())), 0, 3),
        (grouped(errors.NoResponders(), errors.Refused()), 0, 1),
        (errors.DefinitionError(), 0, 1),
        (grouped(errors.NoResponders(), KeyError()), 1, 1),
        (grouped(errors.NoResponders(), ConnectionResetError()), 1, 1),
        (sqlite3.OperationalError("database is locked"), 1, 1),
    ],
    ids=repr,
)
def test_group_of_agentbus_errors_is_treated_like_its_members(error, restarts, attempts):
    calls = []

    class Planner(Agent):
        supervision = Supervision()

        @rpc(Order, Order, middleware=[retry(3)])
        async def plan(self, order: Order, ctx: Context) -> Order:
            calls.append(order)
            raise error

    async def scenario(sim):
        node = await sim.node("office", agents=[Planner()])
        with pytest.raises(errors.HandlerFailed):
            await node.request(Order(), Order, to="planner")
        await sim.sleep(1.0)
        return node.statistics().agents["planner"]

    statistics = Simulation(seed=1).run(scenario)
    assert (statistics.restarts, len(calls)) == (restarts, attempts)
    assert statistics.behaviors["plan"].failed == restarts


@pytest.mark.parametrize(
    ("error", "handled"),
    [
        (ConnectionRefusedError(), True),
        (sqlite3.OperationalError("database is locked"), True),
        (sqlite3.IntegrityError("UNIQUE constraint failed"), False),
        (FileNotFoundError(), False),
    ],
    ids=repr,
)
def test_durable_event_waits_out_an_outage_behind_a_request(error, handled):
    faults, reserved = [error], []

    class Stock(Agent):
        @rpc(Order, Order)
        async def reserve(self, order: Order, ctx: Context) -> Order:
            if faults:
                raise RuntimeError("The reservation failed.") from faults[0]
            reserved.append(order)
            return order

    class Orders(Agent):
        @on(Order, durable="orders")
        async def place(self, order: Order, ctx: Context) -> None:
            async with asyncio.TaskGroup() as group:
                group.create_task(ctx.request(order, Order, to="stock"))

    async def scenario(sim):
        node = await sim.node("shop", agents=[Stock(), Orders()])
        await node.publish(Order(), durable=True)
        await sim.sleep(20.0)
        faults.clear()
        await sim.sleep(60.0)
        return len(await node.dead_letters.ls())

    letters = Simulation(seed=1).run(scenario)
    assert (len(reserved), letters) == ((1, 0) if handled else (0, 1))


@pytest.mark.parametrize("durable", [True, lambda order: "same"], ids=["new", "chosen"])
def test_outage_in_a_turn_is_retryable_whoever_has_chosen_its_id(durable):
    class Stock(Agent):
        @rpc(Order, Order, durable=durable)
        async def reserve(self, order: Order, ctx: Context):
            yield order
            raise ConnectionResetError

    async def scenario(sim):
        node = await sim.node("shop", agents=[Stock()])
        async with node.stream(Order(), Order, to="stock") as chunks:
            with pytest.raises(errors.HandlerFailed, match="ConnectionResetError") as caught:
                _ = [chunk async for chunk in chunks]
        return caught.value.retryable

    assert Simulation(seed=1).run(scenario) is True


def test_streaming_reply_is_not_retried_after_its_first_chunk_for_a_group():
    class Stock(Agent):
        @rpc(Order, Order, middleware=[retry(50, first_s=60.0, max_s=60.0)])
        async def reserve(self, order: Order, ctx: Context):
            yield order
            raise grouped(errors.Busy())

    async def scenario(sim):
        node = await sim.node("shop", agents=[Stock()])
        async with asyncio.timeout(1.0), node.stream(Order(), Order, to="stock") as chunks:
            with pytest.raises(errors.HandlerFailed, match="Busy"):
                _ = [chunk async for chunk in chunks]

    Simulation(seed=1).run(scenario)


def test_private_text_of_an_agentbus_error_is_not_published():
    published = []

    class Writer(Agent):
        @on(Order)
        async def write(self, order: Order, ctx: Context) -> None:
            error = errors.ModelRefused("a quotation")
            keep_private(error)
            raise error

        @on(AgentFailed, topic="writer")
        async def note(self, event: AgentFailed, ctx: Context) -> None:
            published.append((event.error_type, event.text))

    async def scenario(sim):
        node = await sim.node("office", agents=[Writer()])
        await node.publish(Order())
        await sim.sleep(1.0)

    Simulation(seed=1).run(scenario)
    assert published == [("ModelRefused", "")]
