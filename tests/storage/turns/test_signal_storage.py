"""The log keeps each signal for as long as its turn needs it, through crashes and releases."""

import asyncio
import subprocess
import sys
from types import SimpleNamespace

import pytest

from agentbus import Agent, Message, StreamLimits
from agentbus._turns import _signal_keeper
from agentbus._turns._signal_targets import mailbox_at
from agentbus.entities import Entity
from agentbus.errors import ConfigurationError, SchemaMismatch
from agentbus.messaging._encoding._serialization import full_name
from agentbus.runtime._durable import _event_fields
from agentbus.testing import Simulation
from agentbus.wire.v1.signals_pb2 import TurnSignal
from tests.declared.changes import declare, harmful, harmless, released_as
from tests.entities.journal import simulated

from .signalling import (
    DAY_S,
    Case,
    Comment,
    Decision,
    Outcome,
    host,
    receiving,
    reviewer,
    signals_in_log,
    started,
    status,
    text_or_timeout,
    texts,
)
from .test_middleware import failed_turns

YES = Decision(text="yes")
SMALL = StreamLimits(max_messages=100)


class Noise(Message, package="signalling"):
    pass


async def flood(sim, node):
    """Replace everything in a small log that no reader needs."""
    await sim.sleep(10)
    for _ in range(3 * SMALL.max_messages):
        await node.publish(Noise(), durable=True)
    await sim.sleep(10)


# -- retention ---------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@simulated
async def test_small_log_keeps_a_signal_until_it_is_received(sim):
    async def body(ctx):
        await ctx.sleep(31 * DAY_S)
        return [await text_or_timeout(ctx, timeout_s=0), await text_or_timeout(ctx)]

    web, turn = await started(sim, reviewer(body), durable=SMALL)
    await turn.signal(YES)
    await flood(sim, web)
    await sim.stop("a")
    await sim.skip(30 * DAY_S)
    await sim.restart("a")
    await flood(sim, web)
    assert await signals_in_log(web) == 1
    await sim.skip(DAY_S + 3600)
    await flood(sim, web)
    assert (await status(turn), await signals_in_log(web)) == ("running", 0)
    await turn.signal(Decision(text="later"))
    assert await texts(turn) == ["yes", "later"]


@pytest.mark.extended
@simulated
async def test_unread_signal_does_not_hold_the_signals_of_other_turns(sim):
    web, waiting = await started(sim, kind := reviewer(receiving()), durable=SMALL)
    await waiting.signal(Comment())
    for number in range(SMALL.max_messages + 20):
        turn = await web.submit(kind.review, Case(), to="review", id=str(number))
        await turn.signal(YES)
        assert await texts(turn) == ["yes"]
    await flood(sim, web)
    assert await signals_in_log(web) == 1
    assert sim.running("a").statistics().agents["review"].durables["signals-review-review"].retrying == 0


@pytest.mark.parametrize("end", ["completed", "cancelled"])
@simulated
async def test_end_of_a_turn_releases_its_unread_signals(sim, end):
    web, turn = await started(sim, reviewer(receiving()), durable=SMALL)
    await turn.signal(Comment())
    await (turn.cancel() if end == "cancelled" else turn.signal(YES))
    await flood(sim, web)
    assert (await status(turn), await signals_in_log(web)) == (end, 0)
    assert await web.dead_letters.ls() == []


@simulated
async def test_small_log_keeps_the_signals_of_a_failed_turn_for_its_retry(sim):
    async def body(ctx):
        await ctx.sleep(5)
        await ctx.step("check", lambda: 1 / len(fixes))
        return [await text_or_timeout(ctx, timeout_s=0)]

    fixes = []
    web, turn = await started(sim, reviewer(body), durable=SMALL)
    await turn.signal(YES)
    await sim.skip(7200)
    await flood(sim, web)
    fixes.append(1)
    await turn.retry()
    assert await texts(turn) == ["yes"]


@simulated
async def test_wake_up_is_repeated_if_its_host_dies_first(sim, monkeypatch):
    async def hang(ctx, turn):
        await asyncio.Event().wait()

    _, turn = await started(sim, kind := reviewer(receiving()))
    with monkeypatch.context() as patch:
        patch.setattr(_signal_keeper, "wake_turn", hang)
        await turn.signal(YES)
        await sim.sleep(1)
        sim.crash("a")
    await host(sim, kind, "b")
    await sim.sleep(15)
    assert await status(turn) == "completed"


@pytest.mark.parametrize("signed", [False, True])
def test_invalid_events_in_a_mailbox_are_ignored(signed):
    async def scenario(sim):
        web, turn = await started(sim, reviewer(receiving()), durable=SMALL)
        bus, topic = web._port().bus, mailbox_at(turn._address).topic(full_name(Decision))
        plain = TurnSignal(payload=Decision(text="from a plain client").SerializeToString()).SerializeToString()
        await bus.transport.store(bus.subjects.durable(full_name(TurnSignal), topic), plain, message_id="plain")
        await web.publish(TurnSignal(payload=b"\xff"), topic=topic, durable=True)
        await web.publish(TurnSignal(), topic="review.review.no-such-token.Decision", durable=True)
        await turn.signal(YES)
        assert await texts(turn) == ["yes"]
        await flood(sim, web)
        assert await signals_in_log(web) == 0

    Simulation(signed=signed).run(scenario)


# -- hosts -------------------------------------------------------------------------------------------------------------


class Singleton(Agent):
    singleton = True


class Keyed(Entity):
    state = Outcome


class SingletonEntity(Keyed):
    singleton = True


@pytest.mark.parametrize("base", [Singleton, SingletonEntity])
@simulated
async def test_singleton_takes_over_with_an_unread_signal(sim, base):
    async def body(ctx):
        text = await text_or_timeout(ctx)
        await ctx.caught_up()
        return [text]

    _, turn = await started(sim, kind := reviewer(body, base))
    await turn.signal(Comment())
    await host(sim, kind, "b")
    await sim.stop("a")
    await sim.sleep(5)
    await turn.signal(YES)
    await sim.sleep(1)
    assert await status(turn) == "completed"


# -- releases ----------------------------------------------------------------------------------------------------------


def echo(kind):
    async def body(ctx):
        await ctx.sleep(10)
        try:
            return [(await ctx.receive(kind)).SerializeToString().hex()]
        except SchemaMismatch:
            return ["the handler has continued without its signal"]

    return reviewer(body, signals=(kind,))


async def deploy_with_unread_signal(sim, change):
    _, turn = await started(sim, echo(change.old))
    await turn.signal(change.sent)
    await host(sim, echo(change.new), "b")
    await sim.stop("a")
    return turn


@pytest.mark.parametrize("fields", [{"text": str, "added": int}, {}], ids=["added", "removed"])
@simulated
async def test_release_reads_a_signal_with_other_fields(sim, fields):
    change = harmless({"text": str}, fields, {"text": "x"}, None if fields else {})
    [payload] = await texts(await deploy_with_unread_signal(sim, change))
    assert change.new.FromString(bytes.fromhex(payload)).id == "k"


@pytest.mark.parametrize("fields", [{"body": str}, {"text": (str, 1)}], ids=["renamed", "new number"])
@simulated
async def test_release_that_would_misread_a_signal_fails_the_turn_until_it_is_rolled_back(sim, fields):
    change = harmful({"text": str}, fields, {"text": "x"}, "")
    turn = await deploy_with_unread_signal(sim, change)
    with pytest.raises(SchemaMismatch, match=r"this release cannot read the sender's .* messages.*'text'"):
        await turn.result()
    await sim.sleep(5)
    assert len(await failed_turns(sim.running("web"))) == 1
    await host(sim, echo(change.old), "c")
    await sim.stop("b")
    await turn.retry()
    [payload] = await texts(turn)
    assert change.old.FromString(bytes.fromhex(payload)) == change.sent


@simulated
async def test_release_that_would_misread_a_received_signal_does_not_start(sim, monkeypatch):
    verdict = declare(text=str)
    _, turn = await started(sim, kind := reviewer(receiving(2, kind=verdict), signals=(verdict,)))
    await turn.signal(verdict(text="yes"))
    await sim.sleep(5)
    # One process cannot import two classes of one name, so the name leads to the descriptor of the new release.
    renamed = released_as(declare(label=str), verdict).DESCRIPTOR
    pools = SimpleNamespace(Default=lambda: SimpleNamespace(FindMessageTypeByName={renamed.full_name: renamed}.get))
    monkeypatch.setattr(_event_fields, "descriptor_pool", pools)
    with pytest.raises(ConfigurationError, match=r"stored the result of a step.*replaced their field 'text'"):
        await host(sim, kind, "b")


# -- programs without signals ------------------------------------------------------------------------------------------

WITHOUT_SIGNALS = """
import sys
from agentbus import Agent, Message, rpc
from agentbus.testing import Simulation

class Order(Message, package="shop"):
    pass

class Shop(Agent):
    @rpc(Order, Order, durable=True)
    async def sell(self, order, ctx):
        return order

async def scenario(sim):
    node = await sim.node("a", agents=[Shop()])
    await (await node.submit(Shop.sell, Order(), to="shop", id="1")).result()
    return await node.transport.consumer_positions("agentbus_default_log")

consumers = Simulation().run(scenario)
assert consumers
modules = [name for name in sys.modules if name.startswith(("agentbus._turns.", "agentbus.wire."))]
print([name for name in (*consumers, *modules) if any(word in name for word in ("signal", "receiving", "stored_jobs"))])
"""


@pytest.mark.slow
def test_program_without_signals_has_no_consumer_and_no_module_for_them():
    run = subprocess.run([sys.executable, "-c", WITHOUT_SIGNALS], capture_output=True, text=True, check=False)
    assert run.stdout == "[]\n", run.stderr
