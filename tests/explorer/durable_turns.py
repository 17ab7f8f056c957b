"""Durable turns of three steps, whose callers follow them to the end."""

from agentbus import AgentBusError, Message, rpc
from agentbus.storage.turns import TurnInterrupted

from .application import Application, Ask, Call, Hooked
from .promises import Promise

CHUNKS_ONCE = Promise("turn-streaming.md", "The caller receives each chunk once.")
STEPS_ONCE = Promise("turns.md", "Completed steps return their stored results")
CONTINUES = Promise("turns.md", "Another process can then continue the *turn*")
STEPS = 3


class Step(Message, package="explorer"):
    number: int


class DurableTurns(Application):
    def __init__(self, sim, kinds):
        super().__init__(sim, kinds)
        del self.calls[7:]  # A turn costs several times as much as another call.
        self.received = {}  # the numbers of the chunks, by the id of the call
        self.begun = set()
        self.finished = set()

    def agent_class(self):
        class Clerk(Hooked):
            singleton = self.sim.rng.random() < 0.2

            @rpc(Ask, Step, durable=True)
            async def sell(self, request, ctx):
                self.app.begun.add(request.id)
                for number in range(STEPS):
                    yield await ctx.step("work", self.app.step, request, ctx, number)
                self.app.finished.add(request.id)

        return Clerk

    async def step(self, request, ctx, number):
        # A chunk is stored after its step, so a chunk at the caller proves that the step was stored.
        self.expect(STEPS_ONCE, not request.id or number not in self.received[request.id], ctx.node, request.id, number)
        await self.work(request, ctx)
        return Step(number=number)

    async def send(self, call):
        received = self.received[call.id] = []
        answer = self.web.stream(Ask(id=call.id), Step, to="agent", timeout_s=call.timeout_s)
        turn = None
        while True:
            try:
                async with answer:
                    async for chunk in answer:
                        turn = answer.id
                        received.append(chunk.number)
                break
            except TurnInterrupted as error:
                turn = error.turn
            except AgentBusError as error:
                if turn is None or not error.retryable:
                    raise
            await self.sim.sleep(2.0)
            answer = self.web.follow(turn, Step, after=len(received))
        CHUNKS_ONCE.check(received == list(range(STEPS)), call, received)

    async def check(self):
        unfinished = [each for each in sorted(self.begun - self.finished) if not self.calls[each].failures]
        CONTINUES.check(not unfinished, unfinished)
        await self.send(Call())
