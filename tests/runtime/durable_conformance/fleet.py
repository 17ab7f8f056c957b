"""Runs the nodes of one row, and records what happens to its work.

    client ──Task──► workers                      a direct row
    client ──Order──► sender ──Task──► workers    a nested row

Each piece of work has a name, which is the `key` of its messages.
"""

import asyncio
from dataclasses import dataclass
from itertools import count

from agentbus import AgentBusError, Message
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._manual_retry import request_retry

from .kinds import CALLS, MODEL_GAVE_UP, do_nothing

POLL_S = 0.5


class Order(Message, package="promises"):
    key: str


class Task(Message, package="promises"):
    key: str
    photo: bytes


@dataclass(frozen=True)
class Run:
    """One start of a worker's handler."""

    name: str
    node: str
    idempotency_key: str


class Fleet:
    """The nodes of one row. A scenario may change the settings before it calls `start`."""

    def __init__(self, sim, row):
        self.sim = sim
        self.row = row
        # Settings.
        self.deadline_s = None  # of live work
        self.after_sending = do_nothing  # The sender's handler ends by awaiting this function with its context.
        self.sender_options = {}
        # Observations.
        self.runs = []
        self.done = []  # the name of the work, for each run that has returned
        self.replied = set()  # the work whose call has returned to the client
        self.errors = {}  # the client's last error for each piece of work
        self.workers = []  # node names
        self.sender = None  # the name of the newest sender's node
        self._calls = []
        self._node_numbers = count(1)

    async def start(self, work=do_nothing, *, workers=None, **options):
        """Start the nodes. The workers' handler awaits `work(run)`, and `options` go to its decorator."""

        async def handle(task, ctx):
            run = Run(task.key, ctx.node, ctx.idempotency_key)
            self.runs.append(run)
            await work(run)
            self.done.append(run.name)

        self._worker_class = self.row.kind.define(Task, handle, **options)
        self.client = await self.sim.node("client")
        for _ in range(workers or self.row.kind.workers):
            await self.add_worker()
        if self.row.sender:
            await self.add_sender()

    async def add_worker(self):
        self.workers.append(await self._add_node("worker", self.row.kind, self._worker_class()))

    async def add_sender(self):
        async def handle(order, ctx):
            await self.row.kind.send(ctx, Task(key=order.key), "worker", self.deadline_s)
            await self.after_sending(ctx)

        sender_class = self.row.sender.define(Order, handle, **self.sender_options)
        self.sender = await self._add_node("sender", self.row.sender, sender_class())

    async def _add_node(self, role, kind, agent):
        name = f"{role}{next(self._node_numbers)}"
        await self.sim.node(name, agents={name if kind.named_by_node else role: agent})
        return name

    def submit(self, *names, patient=False, **fields):
        """Let the client send work in the background. A patient client repeats a call after a retryable error."""
        self._calls += [asyncio.create_task(self._call(name, patient, fields)) for name in names]

    async def _call(self, name, patient, fields):
        while name not in self.replied:
            try:
                if self.row.sender:
                    await self.row.sender.send(self.client, Order(key=name), "sender", None)
                else:
                    await self.row.kind.send(self.client, Task(key=name, **fields), "worker", self.deadline_s)
                self.replied.add(name)
            except AgentBusError as error:
                if not (patient and error.retryable):
                    self.errors[name] = error
                    return
                await asyncio.sleep(1)

    def runs_of(self, name):
        return [run for run in self.runs if run.name == name]

    def succeeded(self, *names):
        return all(name in self.done and name in self.replied for name in names)

    def model_gave_up(self):
        return any(entry["event"] == MODEL_GAVE_UP for entry in self.sim.logs)

    async def failures(self):
        """Return the failures that somebody can see, which are the client's errors and the listed stored work."""
        return [*self.errors.values(), *await self.client.dead_letters.ls(), *await self._failed_turns()]

    async def _failed_turns(self):
        """Return the listed turns, except those that a sender has called, because it reopens them by itself."""
        is_called = self.row.sender and self.row.kind in CALLS
        finder = await TurnFinder.open(self.client, "sender" if is_called else "*")
        return [turn.failed for turn in await finder.failed()]

    async def retry_failures(self):
        for letter in await self.client.dead_letters.ls():
            await self.client.dead_letters.retry(letter.number)
        for turn in await self._failed_turns():
            await request_retry(self.client, turn)
        self.submit(*self.errors, patient=True)
        self.errors.clear()

    async def wait(self, condition, timeout_s, *, or_failure=False):
        """Wait until the condition holds, or optionally until a failure is visible, and return the condition."""
        start_s = self.sim.now()
        while not condition() and (waited_s := self.sim.now() - start_s) < timeout_s:
            if or_failure and (self.model_gave_up() or await self.failures()):
                break
            await asyncio.sleep(max(POLL_S, waited_s / 20))  # Frequent polls would make long waits expensive.
        return condition()

    async def aclose(self):
        """End the client's calls, and raise any error in them that is not from agentbus."""
        for call in self._calls:
            call.cancel()
        for result in await asyncio.gather(*self._calls, return_exceptions=True):
            if isinstance(result, Exception):
                raise result
