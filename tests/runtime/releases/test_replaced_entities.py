"""An ordinary agent does not start if it would repeat the events of an entity or a checkpointed agent with its name."""

import asyncio

import pytest

from agentbus import Message, Node, on
from agentbus.entities import Entity
from agentbus.errors import ConfigurationError
from agentbus.runtime._durable import _release_check
from agentbus.runtime._durable._event_fields import HandlerRecorder
from agentbus.storage import CheckpointedAgent
from agentbus.storage.checkpoints._positions import StreamPosition
from agentbus.testing import Simulation
from tests.cli.commands import agentbus
from tests.cli.conftest import server  # noqa: F401
from tests.entities.journal import simulated
from tests.entities.singletons.test_import import store, with_fares
from tests.runtime.singletons.till import Fare

from .test_replaced_handlers import Inbox, Purchase, Sale, billing, first_release, sell


class Total(Message, package="replaced_entities"):
    sales: int


class Keyed(Entity):
    state = Total

    @on(Sale, key="number", topic="eu")
    async def bill(self, sale, ctx):
        ctx.state.sales += 1


class Successor(Keyed):
    start_from = "billing"


class Single(Entity):
    state = Total
    singleton = True

    @on(Sale, durable="billing", topic="eu")
    async def bill(self, sale, ctx):
        ctx.state.sales += 1


class Checkpointed(CheckpointedAgent):
    def snapshot(self):
        return b"state"

    def restore(self, state): ...

    @on(Sale, durable="billing", topic="eu")
    async def bill(self, sale, ctx): ...


class OwnBucket(Checkpointed):
    checkpoint_bucket = "own"


async def run_entity(sim, web, kind, *numbers):
    await sim.node("entity", agents={"billing": kind()})
    await sell(web, *numbers)
    await sim.sleep(3)
    await sim.stop("entity")


@pytest.mark.parametrize(
    ("kind", "signed", "start", "expected"),
    [
        (Keyed, False, "new", [3]),
        (Keyed, True, "oldest", [1, 2, 3]),
        (Single, False, "oldest", [1, 2, 3]),
        (Checkpointed, True, "new", [3]),
        (OwnBucket, False, "new", [3]),
    ],
)
def test_replacement_of_an_entity_starts_only_where_it_is_told(kind, signed, start, expected):
    async def scenario(sim):
        web = await sim.node("web")
        seen = []
        await run_entity(sim, web, kind, 1, 2)
        if kind is not OwnBucket:  # The log drops old markers.
            await web.transport.purge(web.streams.log, f"{web.bus.subjects.realm}.marker.>")
        for index, options in enumerate([{}, {"start_from": "billing"}, {"is_singleton": True}]):
            with pytest.raises(ConfigurationError, match=r'would repeat.*`start_from="new"`'):
                await sim.node(f"refused{index}", agents=billing(seen, **options))
        await sim.node("new", agents=billing(seen, start_from=start))
        await sell(web, 3)
        await sim.sleep(1)
        await sim.stop("new")
        await sim.node("again", agents=billing(seen))
        await sim.sleep(1)
        assert seen == expected

    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize("kind", [Successor, Checkpointed])
@pytest.mark.parametrize("start", [None, "new", "oldest"])
@simulated
async def test_rollback_from_an_entity_is_refused_once_it_would_repeat(sim, kind, start):
    web = await first_release(sim, topic="eu", start_from=start)
    await run_entity(sim, web, kind)
    with pytest.raises(ConfigurationError, match=r"would repeat.*durable rm billing"):
        await sim.node("back", agents=billing([], topic="eu", start_from=start))


@pytest.mark.parametrize("is_running", [False, True])
@simulated
async def test_agent_that_handles_the_events_again_may_restart_before_it_has_caught_up(sim, is_running, monkeypatch):
    web = await sim.node("web")
    await run_entity(sim, web, Keyed, 1)
    if is_running:  # The second copy starts before the first has stored its record.
        monkeypatch.setattr(HandlerRecorder, "_writes", lambda _: iter(()))
    position_of = _release_check.position_of

    async def position_at_start(*arguments):
        if (position := await position_of(*arguments)) is not None:
            pulls = position.pulls
            position = type(position)(*position._replace(reached=0))
            position.pulls = pulls
        return position

    monkeypatch.setattr(_release_check, "position_of", position_at_start)
    await sim.node("first", agents=billing([], start_from="oldest"))
    await sim.sleep(1)
    if not is_running:
        await sim.stop("first")
    await sim.node("second", agents=billing([], start_from="oldest"))


@pytest.mark.parametrize(("kind", "signed"), [(Keyed, False), (Keyed, True), (Single, False), (Checkpointed, False)])
def test_entity_does_not_return_after_an_agent_that_has_handled_its_events(kind, signed):
    async def scenario(sim):
        web = await sim.node("web")
        await run_entity(sim, web, kind, 1)
        await sim.node("agent", agents=billing([], start_from="new"))
        await sim.sleep(1)
        with pytest.raises(ConfigurationError, match="an agent still reads"):
            await sim.node("beside", agents={"billing": kind()})
        await sell(web, 2)
        await sim.sleep(1)
        await sim.stop("agent")
        with pytest.raises(ConfigurationError, match=r"has handled events.*durable rm billing"):
            await sim.node("back", agents={"billing": kind()})

    Simulation(signed=signed).run(scenario)


@simulated
async def test_entity_returns_after_an_agent_that_has_handled_none_of_its_events(sim):
    web = await sim.node("web")
    await run_entity(sim, web, Keyed, 1)
    await sim.node("agent", agents=billing([], start_from="new"))
    await sell(web, 2, topic="us")
    await sim.sleep(1)
    await sim.stop("agent")
    await sell(web, 3)
    await sim.node("back", agents={"billing": Keyed()})


@simulated
async def test_rollback_from_an_entity_that_has_handled_nothing_continues(sim):
    web = await sim.node("web")
    seen = []
    await sim.node("old", agents=billing(seen))
    await sell(web, 1)
    await sim.sleep(1)
    await sim.stop("old")
    await run_entity(sim, web, Successor)
    await sell(web, 2)
    await sim.node("back", agents=billing(seen))
    await sim.sleep(1)
    assert seen == [1, 2]


@pytest.mark.parametrize("kind", [Keyed, Checkpointed])
@simulated
async def test_agent_is_refused_beside_an_entity_that_runs_or_has_crashed(sim, kind):
    await sim.node("entity", agents={"billing": kind()})
    with pytest.raises(ConfigurationError, match="is running or has crashed"):
        await sim.node("beside", agents=billing([]))
    sim.crash("entity")
    with pytest.raises(ConfigurationError, match="is running or has crashed"):
        await sim.node("after", agents=billing([]))
    await sim.node("new", agents=billing([], start_from="new"))


@pytest.mark.parametrize("options", [{"topic": "us"}, {"kind": Purchase}])
@simulated
async def test_agent_starts_with_events_that_the_entity_has_not_read(sim, options):
    web = await sim.node("web")
    seen = []
    await sell(web, 1, topic="us")
    await web.publish(Purchase(number=1), durable=True)
    await run_entity(sim, web, Keyed, 2)
    await sim.node("new", agents=billing(seen, **options))
    await sim.sleep(1)
    assert seen == [1]


@simulated
async def test_entity_may_add_an_ordinary_handler_beside_its_method(sim):
    seen = []

    class Audited(Keyed):
        @on(Sale, durable="audit")
        async def audit(self, sale, ctx):
            seen.append(sale.number)

    await run_entity(sim, await sim.node("web"), Keyed, 1)
    await sim.node("new", agents={"billing": Audited()})
    await sim.sleep(1)
    assert seen == [1]


@simulated
async def test_replacement_of_a_singleton_of_an_earlier_agentbus_is_refused(sim):
    await store(await with_fares(sim, 2), [1], key="billing.0", billing=StreamPosition(1))
    with pytest.raises(ConfigurationError, match="would repeat"):
        await sim.node("new", agents=billing([], kind=Fare))


@pytest.mark.slow
async def test_replacement_of_an_entity_is_refused_on_a_real_server(server):  # noqa: F811
    seen = Inbox()

    class Reporting(Keyed):
        @on(Sale, key="number")
        async def bill(self, sale, ctx):
            seen.append(sale.number)

    async with asyncio.timeout(120), Node(server.url, realm="kinds") as web:
        async with Node(server.url, realm="kinds", agents={"billing": Reporting()}):
            await sell(web, 1)
            assert await seen.get() == 1
        with pytest.raises(ConfigurationError, match="would repeat"):
            await Node(server.url, realm="kinds", agents=billing(seen)).start()
        async with Node(server.url, realm="kinds", agents=billing(seen, start_from="new")):
            await sell(web, 2)
            assert await seen.get() == 2
        with pytest.raises(ConfigurationError, match="durable rm billing"):
            await Node(server.url, realm="kinds", agents={"billing": Reporting()}).start()
        await agentbus("durable", "rm", "billing", "--yes", "--url", server.url, "--realm", "kinds")
        async with Node(server.url, realm="kinds", agents={"billing": Reporting()}):
            assert await seen.get() == 2
