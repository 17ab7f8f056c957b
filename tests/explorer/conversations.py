"""Durable turns in three sessions, whose model calls tools of its own agent or of another agent, after an approval."""

from collections import defaultdict

from agentbus import Agent, AgentBusError, Context, rpc
from agentbus._concurrency._tasks import OwnedTasks
from agentbus._lowlevel import with_request_id
from agentbus.conversations import Ask as Question
from agentbus.conversations import Model, Part, tool
from agentbus.conversations.sessions import read_session
from agentbus.storage.turns import TurnInterrupted
from bench.refunds.people import Approver
from bench.refunds.shop import IDEMPOTENT, desk

from .application import KEYS, Application, Hooked
from .promises import Promise

ONE_KEY = Promise("conversations.md", "one question therefore causes each tool's effect once")
ONE_APPROVAL = Promise("conversations.md", "one approval allows exactly one call")
IN_ORDER = Promise("conversations.md", "A session answers its messages one at a time, in order.")
OWNED = Promise("conversations.md", "keeps the session while it waits for an approval, and through a crash")
TOOLS = ("look", "pay", "transfer", "pay_cash")
"""The first tool needs no approval, the third belongs to another agent, and the last is not idempotent."""


async def scripted(messages, tools):
    text = messages[-1]["content"].splitlines()[-1]
    if messages[-1]["role"] == "tool":
        yield text
    else:
        name, order = text.split()
        yield {"name": name, "arguments": {"order": order}}


def tool_of(call):
    return TOOLS[call.variant % len(TOOLS)]


class Till(Agent):
    def __init__(self, app):
        self.app = app

    @tool(approval="refunds", annotations=IDEMPOTENT)
    async def transfer(self, order: str, ctx: Context) -> str:
        """Pay by bank transfer."""
        return await self.app.run_tool(order, ctx)


class Conversations(Application):
    def __init__(self, sim, kinds):
        super().__init__(sim, kinds)
        del self.calls[6:]
        self.approver = Approver()
        self.approving = OwnedTasks()
        self.keys = defaultdict(list)  # the idempotency key of each run of a tool, by the id of the call
        self.queued = []  # the calls whose callers have received a chunk, so that they have a place in the queue
        self.earlier = {}  # a copy of `queued` from the start of each call
        self.retried = set()  # A failed turn frees its session, and its retry joins the queue again.

    def agent_class(self):
        class Assistant(Hooked):
            reads_history = True
            model = Model(scripted)

            @tool(annotations=IDEMPOTENT)
            async def look(self, order: str, ctx: Context) -> str:
                """Look up an order."""
                return await self.app.run_tool(order, ctx)

            @tool(approval="refunds", annotations=IDEMPOTENT)
            async def pay(self, order: str, ctx: Context) -> str:
                """Pay by card."""
                return await self.app.run_tool(order, ctx)

            @tool(approval="refunds")
            async def pay_cash(self, order: str, ctx: Context) -> str:
                """Pay in cash."""
                return await self.app.run_tool(order, ctx)

            @rpc(Question, Part, durable=True, concurrency=self.concurrency)  # With few slots, turns are parked.
            async def chat(self, ask, ctx):
                tools = [self.look, self.pay, self.pay_cash, *ctx.tools(agent="till")]
                async with ctx.session(ask.session) as session:
                    async for part in self.model.talk(session, ask.text, tools=tools):
                        yield part

        return Assistant

    def other_agents(self):
        return {"till": Till(self), "approvals": desk(self.approver.pair.public)}

    async def run(self):
        async with self.approving:
            await super().run()

    async def disturb(self):
        self.approving.spawn(self.approver.run(self.web), "approver")
        await super().disturb()

    async def run_tool(self, order, ctx):
        call = self.calls[int(order)]
        keys = self.keys[call.id]
        keys.append(ctx.idempotency_key)
        needed = {"look": 0, "pay_cash": len(keys)}.get(tool_of(call), 1)
        self.expect(ONE_APPROVAL, self.approver.approvals(order) >= needed, call, keys)
        self.sim.note(f"{ctx.node} runs {tool_of(call)} {order}")
        await self.sim.sleep(call.takes_s + (call.hangs_s if len(keys) == 1 else 0))
        return f"done {order}"

    async def send(self, call):
        self.earlier[call] = [each for each in self.queued if each.key == call.key]
        client = with_request_id(self.web, str(call.id), required=False)
        question = Question(text=f"{tool_of(call)} {call.id}", session=call.key)
        while True:
            answer = ""
            try:
                async with client.stream(question, Part, to="agent") as parts:
                    async for part in parts:
                        self.queued.append(call)
                        answer += part.text
                break
            except AgentBusError as error:
                if not error.retryable and not isinstance(error, TurnInterrupted):
                    raise
            self.retried.add(call)
            await self.sim.sleep(2.0)
        ONE_KEY.check(answer.endswith(f"done {call.id}"), call, answer)

    async def check(self):
        if self.broken:
            return
        histories = {key: [each.text for each in await read_session(self.web, "agent", key) or ()] for key in KEYS}
        ONE_KEY.check_once((key for keys in self.keys.values() for key in set(keys)), ())
        for call in self.calls[1:]:
            ONE_KEY.check(len(set(self.keys[call.id])) == 1, call, self.keys[call.id])
            if tool_of(call) in ("pay", "transfer"):
                ONE_APPROVAL.check(self.approver.approvals(str(call.id)) == 1, call)
            if call not in self.retried:
                self._check_history(call, histories[call.key])

    def _check_history(self, call, history):
        question = f"{tool_of(call)} {call.id}"
        OWNED.check(history.count(question) == 1, call, history)
        start = history.index(question)
        OWNED.check(history[start + 1 : start + 4] == ["", f"done {call.id}", f"done {call.id}"], call, history)
        overtaken = [each for each in self.earlier[call] if f"done {each.id}" not in history[:start]]
        IN_ORDER.check(self.retried.issuperset(overtaken), call, history)
