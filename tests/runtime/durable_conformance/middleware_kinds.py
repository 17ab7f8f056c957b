"""The rows of the middleware columns. They add the ways of a turn, hosted agents and approvals to the direct rows."""

import asyncio
from functools import partial

from agentbus import Agent, AgentBusError, lowest_bid, rpc
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._manual_retry import request_retry
from agentbus.conversations import Ask, Hosted, Part
from agentbus.conversations.hosting import Adapter

from . import kinds
from .kinds import Kind, Reply, direct

PARKING_S = 61


def turn(message_type, handle, base=Agent, sleep_s=None, **options):
    class Workflow(base):
        @rpc(message_type, Reply, durable=True, **options)
        async def take(self, message, ctx):
            if sleep_s is not None:
                await ctx.sleep(sleep_s)
            await ctx.step("work", handle, message, ctx)
            return Reply()

    return Workflow


def retried_turn(message_type, handle, **options):
    """The first turn of each request fails with a bug, and an operator retries it."""

    def fail_first(is_retry):
        if not is_retry():
            raise KeyError("a bug")

    class Workflow(Agent):
        @rpc(message_type, Reply, durable=True, **options)
        async def take(self, message, ctx):
            await ctx.step("prepare", fail_first, lambda: ":retry:" in ctx.message_id)
            await ctx.step("work", handle, message, ctx)
            return Reply()

    return Workflow


def hosted(message_type, handle, durable, **options):
    class Scripted(Adapter):
        framework = "scripted"
        durable = True

        async def run(self, turn):
            await turn.step("work", partial(handle, message_type(key=turn.text), turn.ctx))
            await turn.say("done")

    class WithOptions(Hosted):
        @rpc(Ask, Part, join=lambda parts: parts[-1], durable=durable, **options)
        async def chat(self, ask, ctx):
            async for part in self.talk(ask, ctx):
                yield part

    return partial(WithOptions if options else Hosted, Scripted(), durable=durable)


# Each call returns the reply, or None if the work has no reply that middleware can replace.


async def request(client, message, to, **options):
    return await client.request(message, Reply, to=to, timeout_s=600, **options)


async def request_with_id(client, message, to):
    return await request(client, message, to, id=message.key)


async def read_stream(client, message, to, **options):
    async with client.stream(message, Reply, to=to, timeout_s=600, **options) as chunks:
        async for _ in chunks:
            pass


async def delegate(client, message, to):
    return await client.delegate(message, Reply, deadline_s=600)


async def publish(client, message, to):
    await client.publish(message, durable=True)


async def ask(client, message, to):
    return await client.request(Ask(text=message.key, session=message.key), Part, to=to, timeout_s=600)


async def follow(client, message, to):
    async with client.stream(message, Reply, to=to, timeout_s=600) as chunks:
        try:
            await anext(chunks)
        except AgentBusError:
            if client.name != "client":  # A refused request has no turn.
                raise
    async with client.follow(chunks.id, Reply) as followed:
        [reply] = [chunk async for chunk in followed]
    return reply


async def retry_as_operator(client, message, to):
    try:
        return await request_with_id(client, message, to)
    except AgentBusError as error:
        if "a bug" not in str(error):
            raise
    await asyncio.sleep(1)
    [failed] = [
        each.failed for each in await (await TurnFinder.open(client, "*")).failed() if "a bug" in each.failed.error
    ]
    await request_retry(client, failed)
    return await request_with_id(client, message, to)


async def submit_and_wait(client, message, to):
    handle = await client.submit(turn(type(message), kinds.do_nothing).take, message, to=to, id=message.key)
    return await handle.result()


CALLS = {
    kinds.request: request,
    kinds.request_with_id: request_with_id,
    kinds.stream: read_stream,
    kinds.start_turn: read_stream,
    kinds.delegate: delegate,
    kinds.stream_job: lambda client, message, to: read_stream(client, message, None, award=lowest_bid()),
    kinds.publish: publish,
}
"""The replacements for the calls of `kinds`, which discard their replies."""

TURN = Kind("turn", turn, request_with_id)
SUBMITTED = Kind("submitted_request", turn, submit_and_wait)
FURTHER_KINDS = (
    SUBMITTED,
    TURN,
    Kind("parked_turn", partial(turn, sleep_s=PARKING_S), request),
    Kind("followed_turn", turn, follow),
    Kind("retried_turn", retried_turn, retry_as_operator),
    Kind("checkpointed_turn", partial(turn, base=kinds.Checkpointed), request),
    Kind("entity_turn", partial(kinds.with_singleton_entity, turn), request),
    Kind("approved_request", partial(kinds.responder, approval="work"), request),
    Kind("approved_turn", partial(turn, approval="work"), request),
    Kind("hosted_agent", partial(hosted, durable=False), ask),
    Kind("hosted_turn", partial(hosted, durable=True), ask),
)
ROWS = [row for row in kinds.DIRECT if row.kind.name != "submitted_turn"] + direct(*FURTHER_KINDS)
