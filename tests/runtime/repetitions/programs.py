"""Generates programs that follow the rule, from the kinds of work in the table of promises.

    client ──order──► sender ──► first agent of a route ──► ... ──► an entity's state, or a bank

The name of an order starts with the name of its route, so one sender can serve all routes in one run. Each order asks
for two equal payments. A count above two is therefore a repeated effect, and a count below two is a lost effect.
"""

import inspect
from collections import defaultdict
from dataclasses import replace
from functools import cache, partial
from hashlib import sha256

from agentbus import Message, rpc
from agentbus.security import Enrolment, Guard, KeyPair, signed_enrolment
from agentbus.security import Kind as KeyKind

from ..durable_conformance import kinds
from ..durable_conformance.kinds import (
    ENTITY_EVENT,
    ENTITY_REQUEST,
    EVENT,
    HANDLERS,
    JOB,
    REQUEST,
    SINGLETON_EVENT,
    STEP,
    STREAM,
    STREAMING_JOB,
    Reply,
    Tally,
    do_nothing,
)

PAYMENTS = 2
CONCURRENCY = 128
"""Enough for all orders at once, so that an order that hangs does not delay the others."""

TURN = replace(STEP, name="turn", define=partial(kinds.streaming_responder, durable=True))
"""A durable turn that works outside of any step."""
TOOL = replace(kinds.TOOL, define=partial(kinds.TOOL.define, repeats_any_error=True))
IDEMPOTENT_TOOL = replace(kinds.IDEMPOTENT_TOOL, define=partial(kinds.IDEMPOTENT_TOOL.define, repeats_any_error=True))
TURNS = (TURN, STEP, TOOL, IDEMPOTENT_TOOL)
SENDERS = (*HANDLERS, ENTITY_REQUEST, *TURNS)
ENTITIES = (ENTITY_REQUEST, ENTITY_EVENT)

ROUTES = {
    "bank": (),
    "request": (REQUEST,),
    "stream": (STREAM,),
    "job": (JOB,),
    "streaming_job": (STREAMING_JOB,),
    "entity_request": (ENTITY_REQUEST,),
    "event": (EVENT,),
    "singleton_event": (SINGLETON_EVENT,),
    "entity_event": (ENTITY_EVENT,),
    "step": (STEP,),
    "tool": (TOOL,),
    "step_to_entity_request": (STEP, ENTITY_REQUEST),
    "step_to_entity_event": (STEP, ENTITY_EVENT),
    "event_to_entity_event": (EVENT, ENTITY_EVENT),
    "request_to_entity_request": (REQUEST, ENTITY_REQUEST),
    "job_to_entity_request": (JOB, ENTITY_REQUEST),
}
"""The receivers through which a payment passes. The last one calls the bank, unless it is an entity."""
RECEIVERS = tuple(dict.fromkeys(kind for route in ROUTES.values() for kind in route))


class GetTally(Message, package="repetitions"):
    key: str


@cache
def message_type(agent):
    """Return a message type that only this agent handles."""
    name = agent.title().replace("_", "")
    body = {"__annotations__": {"key": str}, "__module__": __name__, "__qualname__": name}
    return type(Message)(name, (Message,), body, package="repetitions")


def route_of(order):
    return ROUTES[order.partition("-")[0]]


def sender_name(kind):
    return f"sending_{kind.name}"


def guard(node, role="agent"):
    """Return the guard of a signing node. Its keys are the same in each process and in each version."""
    issuers = {each: KeyPair(sha256(each.encode()).digest(), KeyKind.ACCOUNT) for each in ("agent", "operator")}
    pair = KeyPair(sha256(node.encode()).digest(), KeyKind.USER)
    issuer = issuers[role]
    terms = Enrolment(
        key=pair.key, realm="default", node=node, names=["*"], role=role, issued_s=0, expires_s=2**36, issuer=issuer.key
    )
    roles = {each.key: its_role for its_role, each in issuers.items()}
    return Guard(pair, signed_enrolment(terms, issuer), roles, "default")


@cache
def property_names(context_class):
    members = inspect.getmembers(context_class, inspect.isdatadescriptor)
    return [name for name, _ in members if not name.startswith("_")]


class Program:
    """Builds the agents, and records their effects.

    Args:
        attributes: The class attributes of all agents, such as `strict_idempotency`.
        reads_context: Whether each handler starts by reading every property of its context.
        timeout_s: The timeout of requests and jobs.
    """

    def __init__(self, attributes, *, reads_context=False, timeout_s=20):
        self._attributes = attributes
        self._reads_context = reads_context
        self._timeout_s = timeout_s
        # A scenario replaces these hooks to inject its faults. Both receive the order and the context.
        self.after_sending = do_nothing
        self.after_effect = do_nothing
        # Observations.
        self.bank = defaultdict(set)  # the idempotency keys for each order
        self.finished = set()  # the orders whose sender has returned

    def sender(self, kind, **options):
        async def handle(order, ctx):
            for number in range(PAYMENTS):
                if route := route_of(order):
                    await self._send(ctx, route[0], order)
                else:
                    self.bank[order].add(f"{ctx.idempotency_key}-{number}")
                    await self.after_effect(order, ctx)
            await self.after_sending(order, ctx)
            self.finished.add(order)

        return self._define(kind, sender_name(kind), handle, **options)()

    def receivers(self, receivers=RECEIVERS):
        return {kind.name: self._receiver(kind) for kind in receivers}

    def _receiver(self, kind):
        base = self._define(kind, kind.name, partial(self._receive, kind))
        if kind not in ENTITIES:
            return base()

        class Readable(base):
            @rpc(GetTally, Tally, key="key")
            async def read(self, request, ctx):
                return ctx.state

        return Readable()

    def _define(self, kind, name, handle, **options):
        async def read_and_handle(message, ctx):
            if self._reads_context:
                for each in property_names(type(ctx)):
                    if each != "state" or kind is not SINGLETON_EVENT:  # Its state is in the agent.
                        getattr(ctx, each)
            await handle(message.key, ctx)

        options.setdefault("concurrency", 1 if kind is SINGLETON_EVENT else CONCURRENCY)
        base = kind.define(message_type(name), read_and_handle, **options)
        return type(base.__name__, (base,), dict(self._attributes))

    async def _receive(self, kind, order, ctx):
        last = route_of(order)[-1]
        if kind is last:
            if kind is ENTITY_REQUEST:  # The adapter for events counts its calls itself.
                ctx.state.calls += 1
            elif kind is not ENTITY_EVENT:
                self.bank[order].add(ctx.idempotency_key)
            await self.after_effect(order, ctx)
        elif kind.stored:
            await self._send(ctx, last, order)
        else:  # The rule requires an id from live work.
            await ctx.request(message_type(last.name)(key=order), Reply, to=last.name, id=ctx.idempotency_key)

    async def _send(self, ctx, kind, order):
        await kind.send(ctx, message_type(kind.name)(key=order), kind.name, self._timeout_s)

    async def submit(self, client, kind, order):
        """Send an order to the sender of this kind, and wait for the reply if there is one. A request has an id."""
        to = sender_name(kind)
        message = message_type(to)(key=order)
        if kind in (*HANDLERS, ENTITY_REQUEST):
            await kind.send(client, message, to, 3 * self._timeout_s)
        else:
            await kinds.stream(client, message, to, None, id=order)

    async def payments(self, client, order):
        """Return the number of payments that have taken effect."""
        route = route_of(order)
        if route and route[-1] in ENTITIES:
            return (await client.request(GetTally(key=order), Tally, to=route[-1].name, timeout_s=60)).calls
        return len(self.bank[order])
