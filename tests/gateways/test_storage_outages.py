"""An outage of the storage loses neither the result of an A2A task nor the charge for a session."""

import asyncio

from a2a import types as a2a

from agentbus import Agent, Context, rpc
from agentbus.conversations import Ask, Part, Said
from agentbus.gateways._a2a_task import ENDED
from agentbus.gateways._a2a_task_manager import TaskManager
from agentbus.gateways._calls import Call
from agentbus.gateways._clients import Client
from agentbus.gateways._clients_file import ClientSettings
from agentbus.gateways._quota import Quotas, SessionUse
from agentbus.gateways._store import GatewayStore
from tests.entities.journal import simulated

from .test_a2a import Door


class Writer(Agent):
    @rpc(Ask, Part)
    async def chat(self, ask: Ask, ctx: Context) -> Part:
        await asyncio.sleep(5)
        if ask.session:
            async with ctx.session(ask.session) as session:
                await session.add(Said("user", ask.text))
        return Part(text="done")


@simulated
async def test_task_that_ends_during_an_outage_keeps_its_result(sim):
    door = Door()
    await sim.node("host", agents=[door, Writer()])
    tasks = TaskManager(door.ctx, GatewayStore(door.ctx).all)
    answer = Call(door.ctx.stream(Ask(), Part, to="writer"))
    task = await tasks.start("a.b", a2a.Task(history=[{}]), answer, durable=False)
    sim.storage_faults(undecided=1.0, delay_s=(100.0, 100.0))
    assert (await task.wait_for(ENDED)).status.state == a2a.TaskState.TASK_STATE_COMPLETED
    sim.storage_faults()
    await sim.sleep(200)
    assert not tasks._live
    stored = await tasks.get("a.b", task.head.id)
    assert (stored.status.state, stored.artifacts[0].parts[0].text) == (a2a.TaskState.TASK_STATE_COMPLETED, "done")
    await tasks.aclose()


@simulated
async def test_session_that_cannot_be_measured_is_charged_later(sim):
    door = Door()
    node = await sim.node("host", agents=[door, Writer()])
    quotas = Quotas(door.ctx, GatewayStore(door.ctx))
    client = Client(ClientSettings(name="anna"), door.ctx, ["writer"])
    use = SessionUse("writer", "trip", 50_000)
    await quotas.reserve(client, use)
    await node.request(Ask(text="x" * use.size, session=use.session), Part, to="writer", timeout_s=60)
    sim.crash("broker")
    quotas.settle(client, use)
    await sim.sleep(100)
    await sim.restart("broker")
    await sim.sleep(10)
    await quotas.charge(client, 1, 60)
    assert quotas._accounts["anna"].total >= use.size
    await quotas.aclose()
