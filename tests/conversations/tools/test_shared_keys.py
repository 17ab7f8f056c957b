"""Another agent's tool gets the same key when an agent with another name repeats the calling work."""

from agentbus import Agent, Context, cooperative, on
from agentbus.conversations import Model, tool
from agentbus.conversations.tools._codec import CallTool, ToolResult
from tests.agents.wallets import Order
from tests.entities.journal import simulated


class Cashier(Agent):
    def __init__(self):
        self.keys = {}

    @tool
    async def refund(self, ctx: Context) -> str:
        """Refunds an order."""
        self.keys[ctx.sender] = ctx.idempotency_key
        return "done"


async def script(messages, tools):
    yield {"name": "refund", "arguments": {}} if messages[-1]["role"] == "user" else "Done."


class Clerk(Agent):
    model = Model(script)

    async def refund(self, ctx):
        async with ctx.session(ctx.me) as session:
            async for _ in self.model.talk(session, "Refund.", tools=ctx.tools(agent="cashier")):
                pass
        if ctx.me == "anna":
            raise ConnectionError


@simulated
async def test_durable_handler_is_taken_over(sim):
    class Subscriber(Clerk):
        @on(Order, durable="refunds")
        async def take(self, order, ctx):
            await self.refund(ctx)

    cashier = Cashier()
    bank = await sim.node("bank", agents=[cashier])
    first = await sim.node("a", agents={"anna": Subscriber()})
    await bank.publish(Order(), durable=True)
    await sim.until(lambda: "anna" in cashier.keys)
    await first.stop()
    await sim.node("b", agents={"bert": Subscriber()})
    await sim.until(lambda: "bert" in cashier.keys)
    assert len(set(cashier.keys.values())) == 1


@simulated
async def test_winner_of_a_job_is_replaced(sim):
    class Worker(Clerk):
        def __init__(self, price):
            self.price = price

        @cooperative(Order, Order)
        async def do(self, order, ctx):
            await self.refund(ctx)
            return order

        @do.cost
        def cost(self, order):
            return self.price

    cashier = Cashier()
    bank = await sim.node("bank", agents={"cashier": cashier, "anna": Worker(1), "bert": Worker(2)})
    await bank.delegate(Order(), Order)
    assert cashier.keys["anna"] == cashier.keys["bert"]


@simulated
async def test_call_of_a_durable_turn_cannot_share_its_key(sim):
    cashier = Cashier()
    await sim.node("bank", agents=[cashier])
    call = CallTool(name="refund", arguments="{}", key="k", durable=True, shared_key=True)
    for name in ("anna", "bert"):
        await (await sim.node(name)).request(call, ToolResult, to="cashier")
    assert cashier.keys["anna"] != cashier.keys["bert"]
