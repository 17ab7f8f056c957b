"""The rows of the table, which are built from one adapter for each kind of work.

An adapter has two functions. `define(Type, handle, **options)` returns an agent class that awaits
`handle(message, ctx)` as this kind of work, where `options` go to the handler's decorator.
`send(sender, message, to, deadline_s)` starts the work from a node or a context, and waits for its reply, if any.
"""

from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial

import agentbus
from agentbus import Agent, Context, HandlerFailed, Message, Node, cooperative, lowest_bid, on, rpc
from agentbus.conversations import Model, tool
from agentbus.entities import Entity, reminder
from agentbus.errors import AgentExists
from agentbus.storage import CheckpointedAgent

MODEL_GAVE_UP = "the model has received the error of its tool, and ends the turn"
TURN = ContextVar("turn")
"""The context of the running turn, which a scripted model does not get as an argument."""


class Reply(Message, package="conformance"):
    text: str = ""


class Tally(Message, package="conformance"):
    calls: int


class Ordinary(Agent):
    def __init__(self):
        self.tally = Tally()


class Checkpointed(CheckpointedAgent):
    def __init__(self):
        self.tally = Tally()

    def snapshot(self):
        return self.tally

    def restore(self, state):
        self.tally = Tally.FromString(state)


class Singleton(Checkpointed):
    singleton = True


class Keyed(Entity):
    state = Tally


def with_singleton_entity(define, *args, **options):
    """The class is defined late, because earlier releases import this module too."""

    class SingletonEntity(Entity):
        singleton = True
        state = Tally

    return define(*args, base=SingletonEntity, **options)


def tally_of(agent, ctx):
    return ctx.state if isinstance(agent, Entity) else agent.tally


def key_option(base):
    return {"key": "key"} if base is Keyed else {}


# Agents.


def responder(message_type, handle, base=Agent, **options):
    class Responder(base):
        @rpc(message_type, Reply, **key_option(base) | options)
        async def take(self, message, ctx):
            await handle(message, ctx)
            return Reply()

    return Responder


def streaming_responder(message_type, handle, **options):
    class Responder(Agent):
        @rpc(message_type, Reply, **options)
        async def take(self, message, ctx):
            await handle(message, ctx)
            yield Reply()

    return Responder


def bidder(message_type, handle, base=Agent, **options):
    class Bidder(base):
        @cooperative(message_type, Reply, **options)
        async def take(self, message, ctx):
            await handle(message, ctx)
            return Reply()

        @take.cost
        def cost(self, message):
            return 1.0

    return Bidder


def streaming_bidder(message_type, handle, **options):
    class Bidder(Agent):
        @cooperative(message_type, Reply, **options)
        async def take(self, message, ctx):
            await handle(message, ctx)
            yield Reply()

        @take.cost
        def cost(self, message):
            return 1.0

    return Bidder


def subscriber(message_type, handle, base, **options):
    subscription = key_option(base) or {"durable": message_type.__name__.lower()}

    class Subscriber(base):
        @on(message_type, **subscription | options)
        async def take(self, message, ctx):
            tally_of(self, ctx).calls += 1
            await handle(message, ctx)

    return Subscriber


def reminded_entity(message_type, handle, base=Keyed, **options):
    class Reminded(base):
        @on(message_type, **key_option(base) or {"durable": "work"})
        async def schedule(self, message, ctx):
            ctx.remind(f"work-{message.key}", message, after_s=0)

        @reminder(message_type, **options)
        async def take(self, message, ctx):
            await handle(message, ctx)

    return Reminded


def workflow(message_type, handle, **options):
    class Workflow(Agent):
        @rpc(message_type, Reply, durable=True, **options)
        async def take(self, message, ctx):
            yield Reply()
            try:
                await ctx.step("work", self.work, message, ctx)
            except HandlerFailed as error:
                if error.error_type != "TimeoutError":
                    raise
                await ctx.step("work", self.work, message, ctx)  # Only the releases in tests/released get here.

        async def work(self, message, ctx):
            await handle(message, ctx)

    return Workflow


def signal_receiver(message_type, handle, **options):
    """The turn never ends, so a signal that it received twice would be handled twice."""

    class Receiver(Agent):
        @rpc(message_type, Reply, durable=True, signals=(message_type,), **options)
        async def take(self, _, ctx):
            while True:
                await ctx.step("work", self.work, await ctx.receive(message_type), ctx)

        async def work(self, message, ctx):
            await handle(message, ctx)

    return Receiver


def assistant(message_type, script, tools, **options):
    """Return an agent whose durable turn asks the model `script` about the message's key."""

    class Assistant(Agent):
        model = Model(script)

        @rpc(message_type, Reply, durable=True, **options)
        async def take(self, message, ctx):
            yield Reply()
            TURN.set(ctx)
            async with ctx.session(message.key) as session:
                async for _ in self.model.talk(session, message.key, tools=[getattr(self, name) for name in tools]):
                    pass

    return Assistant


def tool_user(message_type, handle, tool_options=None, repeats_any_error=False, **options):
    async def script(messages, tools):
        """Call the tool, and repeat the call after a timeout, as models do."""
        last = messages[-1]
        repeats = last["content"] != "done" if repeats_any_error else "TimeoutError" in last["content"]
        if last["role"] == "user" or repeats:
            return {"name": "work", "arguments": {"key": messages[0]["content"]}}
        if last["content"] != "done":
            TURN.get().log.warning(MODEL_GAVE_UP, error=last["content"])
        return "That is all."

    class ToolUser(assistant(message_type, script, ["work"], **options)):
        @tool(**tool_options or {})
        async def work(self, key: str, ctx: Context) -> str:
            """Does the work."""
            await handle(message_type(key=key), ctx)
            return "done"

    return ToolUser


def model_user(message_type, handle, **options):
    async def script(messages, tools):
        await handle(message_type(key=messages[0]["content"]), TURN.get())
        return "That is all."

    return assistant(message_type, script, [], **options)


# Calls.


async def request(sender, message, to, deadline_s):
    await sender.request(message, Reply, to=to, timeout_s=deadline_s)


async def request_with_id(sender, message, to, deadline_s):
    """A client passes an id, as the manual recommends for entities. A handler relies on automatic ids."""
    chosen = message.key if isinstance(sender, Node) else None
    await sender.request(message, Reply, to=to, timeout_s=deadline_s, id=chosen)


async def stream(sender, message, to, deadline_s, **options):
    async with sender.stream(message, Reply, to=to, timeout_s=deadline_s, **options) as chunks:
        assert [chunk async for chunk in chunks] == [Reply()]


async def delegate(sender, message, to, deadline_s):
    await sender.delegate(message, Reply, deadline_s=deadline_s)


async def stream_job(sender, message, to, deadline_s):
    await stream(sender, message, None, deadline_s, award=lowest_bid())


async def publish(sender, message, to, deadline_s):
    await sender.publish(message, durable=True)


async def submit_turn(sender, message, to, deadline_s):
    """A client passes an id, and a handler relies on automatic ids."""
    chosen = message.key if isinstance(sender, Node) else None
    await sender.submit(workflow(type(message), do_nothing).take, message, to=to, id=chosen)


async def start_turn(sender, message, to, deadline_s):
    """A handler waits for the whole turn. A client leaves after the first chunk, so that the turn is on its own."""
    async with sender.stream(message, Reply, to=to) as chunks:
        async for _ in chunks:
            if isinstance(sender, Node):
                return


async def signal_turn(sender, message, to, deadline_s):
    method = signal_receiver(type(message), do_nothing).take
    turn = await sender.submit(method, type(message)(), to=to, id=message.key)
    await turn.signal(message)


async def submit_job(client, message, to, deadline_s):
    """The client's node is also the buyer. `test_stored_jobs` crashes the buyer."""

    class Buyer(Agent):
        buy = agentbus.stored_job(type(message), Reply)

    with suppress(AgentExists):
        await client.add(Buyer())
    await client.submit(Buyer.buy, message, to="buyer", id=message.key)


@dataclass(frozen=True)
class Kind:
    """The adapter of one kind of work.

    Attributes:
        stored: Whether the work outlives its sender.
        deduplicates: Whether the handler is skipped if finished work arrives again with the same id.
        max_crashes: How many processes one message may kill.
        workers: The number of workers that a scenario starts by default. Jobs are repeated only if there are rivals.
        named_by_node: Whether each worker has its own agent name, which is possible if no message is addressed to it.
    """

    name: str
    define: Callable
    send: Callable
    stored: bool = True
    deduplicates: bool = True
    max_crashes: int = 10
    workers: int = 1
    named_by_node: bool = False


request_kind = partial(Kind, stored=False, deduplicates=False, max_crashes=5)
transaction_kind = partial(request_kind, send=request_with_id, deduplicates=True)
job_kind = partial(Kind, stored=False, deduplicates=False, max_crashes=3, workers=4, named_by_node=True)

REQUEST = request_kind("request", responder, request)
STREAM = request_kind("stream", streaming_responder, stream)
ENTITY_REQUEST = transaction_kind("entity_request", partial(responder, base=Keyed))
JOB = job_kind("job", bidder, delegate)
STREAMING_JOB = job_kind("streaming_job", streaming_bidder, stream_job)
EVENT = Kind("event", partial(subscriber, base=Ordinary), publish, named_by_node=True)
SINGLETON_EVENT = Kind("singleton_event", partial(subscriber, base=Singleton), publish)
ENTITY_EVENT = Kind("entity_event", partial(subscriber, base=Keyed), publish)
REMINDER = Kind("reminder", reminded_entity, publish)
STEP = Kind("step", workflow, start_turn)
SUBMITTED_TURN = Kind("submitted_turn", workflow, submit_turn)
TOOL = Kind("tool", tool_user, start_turn)
IDEMPOTENT_TOOL = Kind(
    "idempotent_tool", partial(tool_user, tool_options={"annotations": {"idempotentHint": True}}), start_turn
)
MODEL_CALL = Kind("model_call", model_user, start_turn)
SIGNAL = Kind("signal", signal_receiver, signal_turn)
STORED_JOB = job_kind("stored_job", bidder, submit_job, stored=True)

ONE_KEY_EVENT = Kind("one_key_event", partial(subscriber, base=Keyed, key=lambda _: "only"), publish)
SINGLETON_REQUEST = transaction_kind("singleton_request", partial(responder, base=Singleton))
SINGLETON_JOB = job_kind("singleton_job", partial(bidder, base=Singleton), delegate)
CHECKPOINTED_EVENT = Kind("checkpointed_event", partial(subscriber, base=Checkpointed), publish)
CHECKPOINTED_REQUEST = transaction_kind("checkpointed_request", partial(responder, base=Checkpointed))
SINGLETON_ENTITY_EVENT = Kind("singleton_entity_event", partial(with_singleton_entity, subscriber), publish)
SINGLETON_ENTITY_REQUEST = transaction_kind("singleton_entity_request", partial(with_singleton_entity, responder))
SINGLETON_REMINDER = Kind("singleton_reminder", partial(with_singleton_entity, reminded_entity), publish)

REQUESTS = (REQUEST, STREAM, ENTITY_REQUEST)
JOBS = (JOB, STREAMING_JOB)
EVENTS = (EVENT, SINGLETON_EVENT, ENTITY_EVENT)
HANDLERS = (*EVENTS, REMINDER)
TURNS = (STEP, SUBMITTED_TURN, TOOL, IDEMPOTENT_TOOL, MODEL_CALL)

ONE_KEY_REQUESTS = (SINGLETON_REQUEST, CHECKPOINTED_REQUEST, SINGLETON_ENTITY_REQUEST)
ONE_KEY_HANDLERS = (ONE_KEY_EVENT, CHECKPOINTED_EVENT, SINGLETON_ENTITY_EVENT, SINGLETON_REMINDER)
"""These kinds run on the engine of entities, so they are nested only in a few rows."""

SENDERS = (*HANDLERS, STEP, TOOL)
"""The stored kinds that can send work. A model call sends nothing."""
CALLS = (*REQUESTS, *JOBS, STEP)
"""The kinds whose sender waits for a reply, and receives their errors."""
RECEIVERS = (*CALLS, *EVENTS, SUBMITTED_TURN)
"""The kinds that another agent can send. Reminders, tool calls and model calls start inside their own agent."""


@dataclass(frozen=True)
class Row:
    """A kind of work, which either a client or a stored kind of work sends."""

    kind: Kind
    sender: Kind | None = None

    @property
    def name(self):
        return f"{self.sender.name}_sends_{self.kind.name}" if self.sender else self.kind.name


def direct(*kinds):
    return [Row(kind) for kind in kinds]


def nested(senders, kinds):
    return [Row(kind, sender) for sender in senders for kind in kinds]


DIRECT = direct(*REQUESTS, *ONE_KEY_REQUESTS, *JOBS, SINGLETON_JOB, *HANDLERS, *ONE_KEY_HANDLERS, *TURNS)
ALL_DIRECT = DIRECT + direct(SIGNAL, STORED_JOB)
"""Middleware sees only the turn or the job of the last two rows, so its columns have just the rows of `DIRECT`."""
SENT_SIGNALS = nested((EVENT, ENTITY_EVENT, STEP), [SIGNAL])
ONE_KEY_CALLS = [
    Row(SINGLETON_ENTITY_REQUEST, sender=CHECKPOINTED_EVENT),
    Row(SINGLETON_REQUEST, sender=SINGLETON_ENTITY_EVENT),
]
NESTED = nested(SENDERS, RECEIVERS) + ONE_KEY_CALLS + SENT_SIGNALS
ROWS = ALL_DIRECT + NESTED


async def do_nothing(*_):
    pass
