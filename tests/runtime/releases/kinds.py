"""The kinds of stored work. Each leaves one message of an old release behind, which a new release then reads."""

from types import SimpleNamespace

from google.protobuf import descriptor_pool

from agentbus import Agent, Message, on, rpc
from agentbus._turns import _codec
from agentbus.entities import Entity
from agentbus.runtime._durable import _event_fields
from agentbus.storage import CheckpointedAgent

from .changes import NAME


class Buy(Message, package="changes"):
    key: str = ""


class Work:
    """`seen` has the messages that the handlers have read."""

    def __init__(self, sim, monkeypatch):
        self.sim = sim
        self.seen = []
        self._monkeypatch = monkeypatch
        self._count = 0

    async def start(self, kind):
        """Start a release with this class, and return the name of its node."""

        def find(name):
            return kind.DESCRIPTOR if name == NAME else descriptor_pool.Default().FindMessageTypeByName(name)

        # A replay finds a class by its name, and one process cannot import two classes with one name.
        pools = SimpleNamespace(Default=lambda: SimpleNamespace(FindMessageTypeByName=find))
        for module in _codec, _event_fields:
            self._monkeypatch.setattr(module, "descriptor_pool", pools)
        self._count += 1
        await self.sim.node(name := f"n{self._count}", agents={"shop": self.agent(kind)})
        return name

    async def leave(self, web, node, message):
        """Store a message, and stop the running release before it has finished the message."""
        await self.sim.stop(node)
        await web.publish(message, durable=True)

    async def finish(self, web):
        await self.sim.sleep(2)


class Handler(Work):
    base = Agent
    options = (("durable", "shop"),)

    def agent(self, kind):
        work = self

        class Shop(self.base):
            @on(kind, **dict(self.options))
            async def book(self, message, ctx):
                work.seen.append(message)

        return Shop()


class _Singleton(Agent):
    singleton = True


class Singleton(Handler):
    base = _Singleton


class _Entity(Entity):
    state = Buy


class EntityEvent(Handler):
    base = _Entity
    options = (("key", lambda _: "ann"),)


class _Checkpointed(CheckpointedAgent):
    def snapshot(self):
        return b"state"

    def restore(self, state):
        pass


class Checkpointed(Handler):
    base = _Checkpointed


class TurnRequest(Work):
    base = Agent
    message = None

    def agent(self, kind):
        work = self

        class Shop(self.base):
            @rpc(kind, Buy, durable=True)
            async def buy(self, request, ctx):
                await ctx.sleep(100)
                work.seen.append(request)
                return Buy()

        return Shop()

    async def leave(self, web, node, message):
        self.message = message
        await web.send(self.request(), to="shop")
        await self.sim.sleep(1)
        await self.sim.stop(node)

    async def finish(self, web):
        await self.sim.sleep(100)

    def request(self):
        return self.message


class CheckpointedTurn(TurnRequest):
    base = _Checkpointed


class StepResult(TurnRequest):
    def agent(self, kind):
        work = self

        class Shop(Agent):
            @rpc(Buy, Buy, durable=True)
            async def buy(self, request, ctx):
                result = await work.result(ctx, kind)
                await ctx.sleep(100)
                work.seen.append(result)
                return Buy()

        return Shop()

    async def result(self, ctx, kind):
        return await ctx.step("quote", self._quote)

    async def _quote(self):
        return self.message

    def request(self):
        return Buy()


class NestedStepResult(StepResult):
    async def result(self, ctx, kind):
        return (await ctx.step("quotes", self._quotes))["best"][0]

    async def _quotes(self):
        return {"best": [self.message]}


class Quote(Message, package="changes"):
    pass


class ReplyInTurn(StepResult):
    async def result(self, ctx, kind):
        return await ctx.request(Quote(), kind, to="prices")

    async def leave(self, web, node, message):
        class Prices(Agent):
            @rpc(Quote, type(message))
            async def quote(self, request, ctx):
                return message

        await self.sim.node("prices", agents=[Prices()])
        await super().leave(web, node, message)


class TurnReply(Work):
    """A repeated request gets the stored reply."""

    base = Agent
    options = (("durable", True),)

    def agent(self, kind):
        self.kind = kind

        work = self

        class Shop(self.base):
            @rpc(Buy, kind, **dict(self.options))
            async def buy(self, request, ctx):
                return work.message

        return Shop()

    async def leave(self, web, node, message):
        self.message = message
        await self.finish(web)
        self.seen.clear()
        self.message = None
        await self.sim.stop(node)

    async def finish(self, web):
        self.seen.append(await web.request(Buy(key="ann"), self.kind, to="shop", id="order-1"))


class EntityReply(TurnReply):
    base = _Entity
    options = (("key", "key"),)


KINDS = [Handler, EntityEvent, Checkpointed, TurnRequest, StepResult]
FURTHER_KINDS = [Singleton, CheckpointedTurn, NestedStepResult, ReplyInTurn, TurnReply, EntityReply]
