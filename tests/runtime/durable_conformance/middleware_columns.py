"""The two columns about middleware, which is on the method in one column and on the node in the other.

A cell stacks six kinds of middleware. It sends one piece of work for each kind, whose name says which middleware acts.
"""

import asyncio
from collections import defaultdict
from contextvars import ContextVar
from copy import deepcopy

from agentbus import AgentBusError, Busy, Refused
from agentbus._turns._journal_store import JournalStore
from agentbus.conversations import Ask
from agentbus.middleware import deadline, retry
from agentbus.security.approvals import Approvals
from tests.security.approvals.world import ANNA, say, waiting

from .columns import Column, Outcome
from .fleet import Task
from .kinds import REMINDER, SINGLETON_REMINDER
from .middleware_kinds import CALLS, ROWS, SUBMITTED, publish

PROMISE = "Middleware wraps the application's handler."
DEADLINE_S = 5
ATTEMPTS_S = 4
"""A refused event becomes a dead letter within this time."""
TENANT = ContextVar("tenant", default="public")


def name_of(message):
    return message.text if isinstance(message, Ask) else message.key


def middleware(function):
    """Turn `function(handler, message, ctx)` into a middleware."""
    return lambda handler: lambda message, ctx: function(handler, message, ctx)


class Trial:
    """The middleware and the observations of one cell."""

    def __init__(self, sim, kind):
        self.sim = sim
        self.kind = kind
        self.tenants = defaultdict(list)  # what each run of the handler has seen, by the name of the work
        self.cancelled_after_s = []
        self.foreign_messages = []
        self.errors = []  # that have passed the middleware `retry`
        self._is_busy = False

    async def handle(self, task, ctx):
        self.tenants[task.key].append(TENANT.get())
        if task.key == "slow":
            start_s = self.sim.now()
            try:
                await asyncio.sleep(2 * DEADLINE_S)
            except asyncio.CancelledError:
                self.cancelled_after_s.append(self.sim.now() - start_s)
                raise

    @property
    def stack(self):
        own = (self._observe, self._check_caller, self._set_tenant, self._change_message, self._change_result)
        return (*map(middleware, own), retry(), middleware(self._fail_first), deadline(DEADLINE_S))

    async def _observe(self, handler, message, ctx):
        if not isinstance(message, Task | Ask):
            self.foreign_messages.append(message)
        try:
            return await handler(message, ctx)
        except Busy as error:
            self.errors.append(error)
            raise

    async def _check_caller(self, handler, message, ctx):
        is_reminder = self.kind in (REMINDER, SINGLETON_REMINDER) and ctx.sender == ctx.me  # An entity sends it itself.
        if ctx.sender != "client" and not (is_reminder and message.key != "forbidden"):
            raise Refused(f"{ctx.sender} is not allowed")
        return await handler(message, ctx)

    async def _set_tenant(self, handler, message, ctx):
        with TENANT.set(name_of(message)):
            return await handler(message, ctx)

    async def _change_message(self, handler, message, ctx):
        if name_of(message) == "original":
            message = deepcopy(message)
            setattr(message, "text" if isinstance(message, Ask) else "key", "changed")
        return await handler(message, ctx)

    async def _change_result(self, handler, message, ctx):
        reply = await handler(message, ctx)
        if name_of(message) != "secret":
            return reply
        if hasattr(reply, "text"):
            return type(reply)(text=f"{reply.text} redacted")
        if self.tenants["secret"]:  # The event that sets a reminder must succeed.
            raise Refused("withheld")
        return reply

    async def _fail_first(self, handler, message, ctx):
        if name_of(message) == "flaky":
            self._is_busy = not self._is_busy
            if self._is_busy:
                raise Busy("try again")
        return await handler(message, ctx)

    async def run(self, *, on_node):
        options = {} if on_node else {"middleware": self.stack}
        agents = {"worker": self.kind.define(Task, self.handle, **options)()}
        if agents["worker"].behaviors.needs:
            agents["approvals"] = Approvals(approvers=[ANNA.public])
        self.client = await self.sim.node("client")
        await self.sim.node("worker", agents=agents, middleware=self.stack if on_node else ())
        outcome = await self._first_fault(await self.sim.node("stranger"))
        return Outcome.FOREIGN_MESSAGE if self.foreign_messages else outcome

    async def _first_fault(self, stranger):
        await self._send("forbidden", stranger)
        journals = await (await self.client.bus.shared(JournalStore).bucket()).entries("worker.turns.>")
        if self.tenants or (journals and self.kind is not SUBMITTED):  # `submit` stores its request before any check.
            return Outcome.CALLER_MISJUDGED
        await self._send("acme")
        if self.tenants["acme"] != ["acme"]:
            return Outcome.CONTEXT_LOST
        await self._send("original")
        if self.tenants["original"] or len(self.tenants["changed"]) != 1:
            return Outcome.MESSAGE_UNCHANGED
        result = await self._send("secret")
        results = [getattr(result, "text", str(result)), *(each.reason for each in await self.client.dead_letters.ls())]
        if sum(each.count("redacted") + each.count("withheld") for each in results) != 1:
            return Outcome.RESULT_UNCHANGED
        await self._send("flaky")
        if self.errors or len(self.tenants["flaky"]) != 1:
            return Outcome.NOT_RETRIED
        await self._send("slow", settle_s=DEADLINE_S + 1)
        is_on_time = self.cancelled_after_s and DEADLINE_S - 1 < self.cancelled_after_s[0] < DEADLINE_S + 0.1
        return Outcome.WRAPPED if is_on_time else Outcome.NOT_CANCELLED

    async def _send(self, name, caller=None, settle_s=None):
        """Return the reply or the error."""
        send = CALLS.get(self.kind.send, self.kind.send)
        call = asyncio.create_task(send(caller or self.client, Task(key=name), "worker"))
        if self.kind.name.startswith("approved"):
            await self.sim.sleep(0.5)
            [question] = await waiting(self.client)
            await say(self.client, *question)
        try:
            return await call
        except AgentBusError as error:
            return error
        finally:
            await self.sim.sleep(settle_s or (ATTEMPTS_S if send is publish else 0.1))


def middleware_column(scenario):
    return Column(scenario, None, Outcome.WRAPPED, tuple(ROWS))


@middleware_column
async def method_middleware(fleet):
    return await Trial(fleet.sim, fleet.row.kind).run(on_node=False)


@middleware_column
async def node_middleware(fleet):
    return await Trial(fleet.sim, fleet.row.kind).run(on_node=True)


MIDDLEWARE_COLUMNS = [method_middleware, node_middleware]
