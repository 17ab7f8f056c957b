"""A model repeats a failed call of a tool that has changed its handler's transaction."""

import asyncio
import threading

import pytest

from agentbus import Agent, Context, Message, Node, on, rpc
from agentbus.conversations import Model, tool
from agentbus.entities import Entity
from agentbus.errors import HandlerFailed, Refused
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation


class Complaint(Message, package="changes"):
    pass


class Credited(Message, package="changes"):
    pass


class Balance(Message, package="changes"):
    cents: int


def persistent_model(*, rewords=False, beside=None):
    """Return a model that calls `credit` until it succeeds. Its first round also calls the tool `beside`."""

    async def answer(messages, tools):
        results = [each["content"] for each in messages if each["role"] == "tool"]
        if "credited" in results:
            yield "done"
            return
        yield {"name": "credit", "arguments": {"reason": str(len(results) if rewords else 0)}}
        if beside and not results:
            yield {"name": beside, "arguments": {}}

    return Model(answer)


class Bank:
    """Fails in its first call."""

    def __init__(self, error=None):
        self.error = error or TimeoutError()
        self.calls = 0

    async def pay(self):
        self.calls += 1
        await asyncio.sleep(0.1)
        if self.calls == 1:
            raise self.error


def customers(model, work, others=lambda ctx: []):
    """Return an entity whose tool `credit` runs `work`."""

    async def ask(ctx):
        async def credit(reason: str) -> str:
            """Credit the account."""
            await work(ctx)
            return "credited"

        async with ctx.session("") as session:
            await model.ask(session, "help", tools=[credit, *others(ctx)] if work else others(ctx))

    class Customers(Entity):
        state = Balance

        @on(Complaint, key=lambda _: "anna")
        async def complain(self, complaint, ctx):
            await ask(ctx)

        @rpc(Complaint, Balance, key=lambda _: "anna")
        async def demand(self, complaint, ctx):
            await ask(ctx)
            return ctx.state

        @rpc(Balance, Balance, key=lambda _: "anna")
        async def read(self, request, ctx):
            return ctx.state

    return Customers()


def cents_after_event(*agents):
    async def scenario(sim):
        node = await sim.node("shop", agents=agents)
        await node.publish(Complaint(), durable=True)
        await sim.sleep(30)
        assert not await node.dead_letters.ls()
        return (await node.request(Balance(), Balance)).cents

    return Simulation(1).run(scenario)


def cents_after_request(*agents):
    async def scenario(sim):
        node = await sim.node("shop", agents=agents)
        return (await node.request(Complaint(), Balance)).cents

    return Simulation(1).run(scenario)


@pytest.mark.parametrize(("error", "rewords"), [(TimeoutError(), False), (TimeoutError(), True), (Refused(), False)])
def test_repeated_tool_changes_the_state_once(error, rewords):
    bank = Bank(error)

    async def work(ctx):
        ctx.state.cents += 5
        await bank.pay()

    assert cents_after_event(customers(persistent_model(rewords=rewords), work)) == 5


@pytest.mark.parametrize("durable", [False, True])
def test_repeated_tool_publishes_once_and_keeps_its_key(durable):
    bank = Bank()
    keys = set()
    received = []

    class Mailer(Agent):
        @on(Credited, durable="mail" if durable else None)
        async def mail(self, event, ctx):
            received.append(event)

    async def work(ctx):
        keys.add(ctx.idempotency_key)
        await ctx.publish(Credited(), durable=durable)
        await bank.pay()

    cents_after_event(Mailer(), customers(persistent_model(), work))
    assert (len(received), len(keys), bank.calls) == (1, 1, 2)


def test_repeated_tool_changes_a_checkpointed_agent_once():
    bank = Bank()

    class Till(CheckpointedAgent):
        model = persistent_model()
        cents = 0

        def snapshot(self):
            return b"%d" % self.cents

        def restore(self, state):
            self.cents = int(state)

        async def credit(self, reason: str) -> str:
            """Credit the account."""
            self.cents += 5
            await bank.pay()
            return "credited"

        @on(Complaint, durable="till")
        async def complain(self, complaint, ctx):
            async with ctx.session("") as session:
                await self.model.ask(session, "help", tools=[self.credit])

        @rpc(Balance, Balance)
        async def read(self, request, ctx):
            return Balance(cents=self.cents)

    assert cents_after_event(Till()) == 5


@pytest.mark.parametrize("request_id", [None, "complaint-1"])
def test_repeated_tool_fails_a_request_without_a_change(request_id):
    bank = Bank()

    async def work(ctx):
        ctx.state.cents += 5
        await bank.pay()

    async def scenario(sim):
        node = await sim.node("shop", agents=[customers(persistent_model(), work)])
        with pytest.raises(HandlerFailed, match=r"credit.*twice"):
            await node.request(Complaint(), Balance, id=request_id)
        assert (await node.request(Balance(), Balance)).cents == 0
        assert (await node.request(Complaint(), Balance, id=request_id)).cents == 5

    Simulation(1).run(scenario)


def test_tool_that_only_reads_before_it_fails_is_repeated():
    bank = Bank()

    async def work(ctx):
        cents = ctx.state.cents
        await bank.pay()
        ctx.state.cents = cents + 5

    assert cents_after_request(customers(persistent_model(), work)) == 5


def counter(ctx):
    async def count() -> str:
        """Count the complaint."""
        ctx.state.cents += 1
        return "counted"

    return [count]


def test_refused_call_beside_a_change_can_be_corrected():
    bank = Bank(Refused())
    model = persistent_model(rewords=True, beside="count")
    assert cents_after_request(customers(model, lambda _: bank.pay(), counter)) == 1


def test_tool_of_another_agent_beside_a_change_is_repeated():
    bank = Bank()

    class Cashier(Agent):
        @tool
        async def credit(self, reason: str) -> str:
            """Credit the account."""
            await bank.pay()
            return "credited"

    entity = customers(persistent_model(beside="count"), None, lambda ctx: [*ctx.tools(agent="cashier"), *counter(ctx)])
    assert cents_after_request(Cashier(), entity) == 1


async def test_blocking_tool_is_not_repeated_while_its_thread_can_change_the_state():
    is_released = threading.Event()

    class Customers(Entity):
        state = Balance
        model = persistent_model()

        @tool(timeout_s=0.01)
        def credit(self, reason: str, ctx: Context) -> str:
            """Credit the account."""
            is_released.wait()
            ctx.state.cents += 5
            return "credited"

        @rpc(Complaint, Balance, key=lambda _: "anna")
        async def demand(self, complaint, ctx):
            async with ctx.session("") as session:
                await self.model.ask(session, "help", tools=[self.credit])
            return ctx.state

    async with Node("memory://", agents=[Customers()]) as node:
        try:
            with pytest.raises(HandlerFailed, match=r"credit.*twice"):
                await node.request(Complaint(), Balance, timeout_s=120)
        finally:
            is_released.set()
