"""An agent whose turn receives signals, for the tests of signals."""

from agentbus import Agent, Message, SignalTimeout, rpc
from agentbus._turns._handle import locate
from agentbus._turns._journal_store import JournalStore
from agentbus._turns._signal_sending import list_signals
from agentbus.messaging._encoding._serialization import full_name
from agentbus.wire.v1.signals_pb2 import TurnSignal

DAY_S = 86400


class Case(Message, package="signalling"):
    text: str = ""


class Decision(Message, package="signalling"):
    text: str = ""


class Comment(Message, package="signalling"):
    text: str = ""


class Outcome(Message, package="signalling"):
    texts: list[str]


def reviewer(body, base=Agent, signals=(Decision, Comment), durable=True, **options):
    """Return an agent class whose turn replies with the texts that `body(ctx)` returns."""

    class Reviewer(base):
        @rpc(Case, Outcome, durable=durable, signals=signals, **options)
        async def review(self, case, ctx):
            return Outcome(texts=await body(ctx))

    return Reviewer


def receiving(count=1, *, busy_s=0, **options):
    """Return a body that calls `receive` several times, and reports each timeout."""

    async def body(ctx):
        if busy_s:
            await ctx.sleep(busy_s)
        return [await text_or_timeout(ctx, **options) for _ in range(count)]

    return body


async def text_or_timeout(ctx, kind=Decision, **options):
    try:
        return (await ctx.receive(kind, **options)).text
    except SignalTimeout:
        return "timeout"


async def host(sim, kind, name="a", **options):
    return await sim.node(name, agents={"review": kind()}, **options)


async def started(sim, kind, **options):
    """Start the nodes "a" and "web", submit the turn "t", and return the node "web" and the handle."""
    await host(sim, kind, **options)
    web = await sim.node("web")
    turn = await web.submit(kind.review, Case(), to="review", id="t")
    await sim.sleep(1)
    return web, turn


async def texts(turn):
    return list((await turn.result()).texts)


async def status(turn):
    return (await turn.state()).status


async def listed(node, turn):
    """Return the type, the sender and the state of each signal."""
    bus = node._port().bus
    found = (await locate(node, turn._address)).turn
    journal = await (await bus.shared(JournalStore).journal(found.agent, found.id)).read()
    signals = await list_signals(bus, journal, None if journal.event else turn._address)
    return [(each.type.removeprefix("signalling."), each.sender, each.is_received) for each in signals]


async def signals_in_log(node):
    bus = node._port().bus
    [pattern] = bus.subjects.durables(full_name(TurnSignal), "review.>")
    return sum((await bus.transport.subjects("agentbus_default_log", pattern)).values())
