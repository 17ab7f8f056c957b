"""Begin work, or finish it: ``python -m tests.released.begun_work begin|finish NATS_URL [OPTION ...]``.

The releases 0.4.0 and 0.5.0 and this version run this program for `check_begun_work`. It saves the ids and keys that
its handlers have seen. The options are ``signed``, ``short_window``, ``force`` for the retries of dead letters, and
the names of class attributes to set.
"""

import asyncio
import sys
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial

from agentbus import Agent, AgentBusError, Node, StreamLimits, rpc
from harness.waiting import poll_until
from tests.runtime.durable_conformance.kinds import (
    ENTITY_EVENT,
    ENTITY_REQUEST,
    EVENT,
    EVENTS,
    HANDLERS,
    REMINDER,
    REQUEST,
    SINGLETON_EVENT,
    STEP,
    TOOL,
    Kind,
    Reply,
)
from tests.runtime.repetitions.programs import (
    CONCURRENCY,
    PAYMENTS,
    TURN,
    Program,
    guard,
    message_type,
    route_of,
    sender_name,
)

from .facts import finish

ATTRIBUTES = ("stable_request_ids", "strict_idempotency")
EVENT_ROUTES = ("event", "entity_event", "event_to_entity_event")
ROUTES = ("bank", "request", "entity_request", "step", "step_to_entity_request", *EVENT_ROUTES)
RECEIVERS = (REQUEST, ENTITY_REQUEST, EVENT, ENTITY_EVENT, STEP)

seen = defaultdict(set)
"""The ids and keys of each order."""
runs = Counter()
"""For each order, the runs of its steps and of its ordinary event handler."""


def loop_of_steps(order_type, handle, **options):
    """Return an agent whose turn has equal, different, concurrent and nested steps, which all have one name."""

    async def note(order, label, ctx):
        seen[order].add(f"step {label} {ctx.idempotency_key}")
        runs[order] += 1
        return label

    class Loop(Agent):
        @rpc(order_type, Reply, durable=True, **options)
        async def take(self, order, ctx):
            for label in "aab":
                assert await ctx.step("work", note, order.key, label, ctx) == label
            steps = [ctx.step("work", note, order.key, label, ctx) for label in "cd"]
            assert await asyncio.gather(*steps) == ["c", "d"]
            await ctx.step("work", lambda: ctx.step("work", handle, order, ctx))
            yield Reply()

    return Loop


LOOP = replace(STEP, name="loop", define=loop_of_steps)
SLOW_TOOL = replace(TOOL, define=partial(TOOL.define, tool_options={"timeout_s": 600}))
TURNS = (TURN, STEP, SLOW_TOOL, LOOP)
SENDERS = (*HANDLERS, ENTITY_REQUEST, *TURNS)

STATES = {
    "completed": (ENTITY_REQUEST, *TURNS),  # The client repeats its request after the upgrade.
    "failed": (*HANDLERS, ENTITY_REQUEST, TURN, STEP, LOOP),  # a dead letter, or a failed request
    "interrupted": SENDERS,
    "second_call": (STEP, SLOW_TOOL),  # A call has timed out, and the equal call after it is interrupted.
    "unreceived": (EVENT, STEP),  # The sender is interrupted, and its events wait in the log.
    "waiting": EVENTS,  # The order itself waits in the log.
}
"""The states in which the upgrade finds an order, and the senders for each state."""


@dataclass(frozen=True)
class Order:
    route: str
    sender: Kind
    state: str

    @property
    def name(self):
        return f"{self.route}-{self.sender.name}-{self.state}"

    @property
    def is_in_outbox(self):
        """Whether the order's payments are events that wait for an entity's commit."""
        return self.sender in (ENTITY_EVENT, ENTITY_REQUEST, REMINDER) and self.route in EVENT_ROUTES


def all_orders():
    for state, senders in STATES.items():
        for sender in senders:
            for route in EVENT_ROUTES if state in ("unreceived", "waiting") else ROUTES:
                yield Order(route, sender, state)


class Run:
    def __init__(self, phase, url, options):
        self.url = url
        self.options = options
        self.orders = {order.name: order for order in all_orders()}
        attributes = {name: True for name in ATTRIBUTES if name in options}
        self.program = Program(attributes, timeout_s=120)
        self.program.after_effect = self.note_receiver
        self.client = self.node("client", role="operator")
        self.receivers = self.node("receivers", agents=self.program.receivers(RECEIVERS), drain_s=60)
        senders = {sender_name(kind): self.program.sender(kind) for kind in SENDERS if kind is not SINGLETON_EVENT}
        # The releases run many hanging events of a singleton at once, whereas this version runs one event at a time.
        concurrency = CONCURRENCY if phase == "begin" else 1
        senders[sender_name(SINGLETON_EVENT)] = self.program.sender(SINGLETON_EVENT, concurrency=concurrency)
        self.senders = self.node("senders", agents=senders, drain_s=0.1)
        self.timed_out = set()
        self.hanging = set()
        self.calls = []

    def node(self, name, role="agent", **options):
        limits = StreamLimits(duplicate_window_s=0.1 if "short_window" in self.options else 3600)
        signing = guard(name, role) if "signed" in self.options else None
        return Node(self.url, name=name, guard=signing, durable=limits, **options)

    def orders_in(self, *states):
        return [order for order in self.orders.values() if order.state in states]

    async def note_receiver(self, name, ctx):
        if not (order := self.orders.get(name)) or order.is_in_outbox:
            return
        message_id = ctx.message_id if order.route in EVENT_ROUTES else ""
        seen[name].add(f"receiver {ctx.idempotency_key} {message_id}")
        if order.route == "step" or (order.route == "event" and "short_window" not in self.options):
            runs[name] += 1

    async def note_sender(self, name, ctx):
        message_id = ctx.message_id if self.orders[name].sender in HANDLERS else ""
        seen[name].add(f"sender {ctx.idempotency_key} {message_id}")

    async def reach_state(self, name, ctx):
        await self.note_sender(name, ctx)
        state = self.orders[name].state
        if state == "failed":
            raise KeyError("a bug")
        if state == "second_call" and name not in self.timed_out:
            self.timed_out.add(name)
            raise TimeoutError("the bank did not respond")
        if state != "completed":
            self.hanging.add(name)
            await asyncio.Event().wait()

    async def submit(self, order):
        await self.program.submit(self.client, order.sender, order.name)

    async def submit_failing(self, order):
        with suppress(AgentBusError):
            await self.submit(order)

    async def leave_hanging(self, orders):
        self.calls += [asyncio.create_task(self.submit_failing(order)) for order in orders]
        await poll_until(lambda: all(order.name in self.hanging for order in orders))

    async def has_all_letters(self):
        failing = [order for order in self.orders_in("failed") if order.sender in HANDLERS]
        return len(await self.client.dead_letters.ls()) == len(failing)

    async def flush_events(self):
        """Wait until the ordinary subscriber has started all stored events, and let its handlers end."""
        await self.client.publish(message_type(EVENT.name)(key="event-last"), durable=True, timeout_s=120)
        await poll_until(lambda: self.program.bank["event-last"])
        await self.receivers.remove(EVENT.name)

    async def balances(self):
        at_entities = [name for name in self.orders if {ENTITY_EVENT, ENTITY_REQUEST} & set(route_of(name))]
        return {name: await self.program.payments(self.client, name) for name in at_entities}

    async def begin(self):
        self.program.after_sending = self.reach_state
        async with self.client:
            async with self.senders:
                async with self.receivers:
                    await asyncio.gather(*map(self.submit, self.orders_in("completed")))
                    await asyncio.gather(*map(self.submit_failing, self.orders_in("failed")))
                    await poll_until(self.has_all_letters, poll_s=0.5)
                    await self.leave_hanging(self.orders_in("interrupted", "second_call"))
                    await self.flush_events()
                    await self.balances()  # The replies follow the commits of the events.
                await self.leave_hanging(self.orders_in("unreceived"))
            await asyncio.gather(*map(self.submit, self.orders_in("waiting")))
            self.save()

    async def finish(self):
        self.program.after_sending = self.note_sender
        forcing = {"force": True} if "force" in self.options else {}
        async with self.client, self.receivers, self.senders:
            for letter in await self.client.dead_letters.ls():
                await self.client.dead_letters.retry(letter.number, **forcing)
            await asyncio.gather(
                *(self.submit(order) for order in self.orders.values() if order.sender not in HANDLERS)
            )
            for order in self.orders.values():
                if order.state != "completed":
                    await self.wait_for(order)
            await self.flush_events()
            self.save(balances=await self.balances())

    async def wait_for(self, order):
        async def is_paid():
            return await self.program.payments(self.client, order.name) >= PAYMENTS

        await poll_until(lambda: order.name in self.program.finished)
        if order.is_in_outbox:
            await poll_until(is_paid)

    def save(self, **facts):
        finish(seen={name: sorted(seen[name]) for name in self.orders}, runs=runs, **facts)


async def main(phase, url, *options):
    await getattr(Run(phase, url, options), phase)()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
