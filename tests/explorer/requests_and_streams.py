"""Requests that lock their keys across nodes, and streaming replies."""

from agentbus import Message, rpc

from .application import KEYS, Application, Ask, Call, Hooked, Lines, label
from .exemptions import PAUSED_LOCK_HOLDER
from .promises import Promise

OWN_REPLY = Promise("requests.md", "A caller sends a request to an agent, and waits for the reply.")
NOT_REPEATED = Promise("requests.md", "A request without an id is never sent again if it may have started.")
ONE_PER_KEY = Promise("requests.md", "requests with the same key, such as an account id, run one at a time")
NO_GAPS = Promise("streaming.md", "Chunks arrive in order and without gaps, and a reply is never truncated without an")
CHUNKS = 3


class Chunk(Message, package="explorer"):
    id: int
    number: int


class RequestsAndStreams(Application):
    def __init__(self, sim, kinds):
        super().__init__(sim, kinds)
        self.locked = []

    def agent_class(self):
        app = self

        class Server(Hooked):
            singleton = app.sim.rng.random() < 0.3

            @rpc(Ask, Lines, key="key")
            async def ask(self, request, ctx):
                if request.key in app.locked:
                    app.expect(ONE_PER_KEY, PAUSED_LOCK_HOLDER.applies(app.sim.log.find("pause")), label(request))
                app.locked.append(request.key)
                try:
                    await app.work(request, ctx)
                finally:
                    app.locked.remove(request.key)
                return Lines(lines=[label(request)])

            @rpc(Chunk, Chunk, concurrency=app.concurrency)
            async def count(self, request, ctx):
                for number in range(CHUNKS):
                    yield Chunk(id=request.id, number=number)
                    await app.work(request, ctx)

        return Server

    async def send(self, call):
        if call.variant % 2 == 0:
            reply = await self.request(call)
            OWN_REPLY.check(reply == [f"Ask {call.id}"], call, reply)
            return
        received = 0
        async with self.web.stream(Chunk(id=call.id), Chunk, to="agent", timeout_s=call.timeout_s) as answer:
            async for chunk in answer:
                NO_GAPS.check(chunk == Chunk(id=call.id, number=received), call, chunk)
                received += 1
                if call.variant == 11:  # This caller leaves early.
                    return
        NO_GAPS.check(received == CHUNKS, call, received)

    async def check(self):
        for call in self.calls[1:]:
            NOT_REPEATED.check(self.attempts[f"Ask {call.id}"] <= 1, call)
        for call in (Call(variant=1), *(Call(key=key) for key in KEYS)):
            await self.send(call)
