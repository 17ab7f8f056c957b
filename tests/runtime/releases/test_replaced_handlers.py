"""A handler that changes its durable name or its topic states where to begin, or its release does not start."""

import asyncio
from functools import partial

import pytest

from agentbus import Agent, Message, Node, on
from agentbus.errors import ConfigurationError, DefinitionError
from agentbus.storage import CheckpointedAgent
from agentbus.testing import Simulation
from tests.cli.conftest import server  # noqa: F401
from tests.entities.journal import simulated

from .changes import OLD, RENAMED


class Sale(Message, package="replaced_handlers"):
    number: int


class Purchase(Message, package="replaced_handlers"):
    number: int


def billing(seen, durable="billing", kind=Sale, *, is_singleton=False, is_failing=False, **options):
    class Billing(Agent):
        singleton = is_singleton

        @on(kind, durable=durable, **options)
        async def bill(self, sale, ctx):
            if is_failing:
                raise ConnectionError
            seen.append(getattr(sale, "number", None))

    return {"billing": Billing()}


async def sell(web, *numbers, topic="eu"):
    for number in numbers:
        await web.publish(Sale(number=number), topic=topic, durable=True)


async def first_release(sim, **options):
    """Let a release handle the sales 1 and 2, and leave the sale 3 waiting."""
    web = await sim.node("web")
    await sim.node("old", agents=billing([], **options))
    await sell(web, 1, 2)
    await sim.sleep(1)
    await sim.stop("old")
    await sell(web, 3)
    return web


@pytest.mark.parametrize(("signed", "is_singleton"), [(False, False), (True, False), (False, True)])
@pytest.mark.parametrize(("start", "expected"), [("billing", [3, 4]), ("oldest", [1, 2, 3, 4]), ("new", [4])])
def test_new_durable_name_starts_only_where_it_is_told(signed, is_singleton, start, expected):
    async def scenario(sim):
        web, seen = await first_release(sim, is_singleton=is_singleton), []
        with pytest.raises(ConfigurationError, match=r'would repeat events.*write `start_from="billing"`'):
            await sim.node("refused", agents=billing(seen, "invoices", is_singleton=is_singleton))
        await sim.node("new", agents=billing(seen, "invoices", is_singleton=is_singleton, start_from=start))
        await sim.sleep(1)
        await sim.stop("new")
        await sell(web, 4)
        await sim.node("again", agents=billing(seen, "invoices", is_singleton=is_singleton, start_from=start))
        await sim.sleep(1)
        assert seen == expected

    Simulation(signed=signed).run(scenario)


@pytest.mark.parametrize("start", ["oldest", "new"])
@pytest.mark.parametrize("change", [{"durable": "invoices"}, {"kind": Purchase}])
@simulated
async def test_option_that_is_left_from_the_previous_release_permits_no_rename(sim, start, change):
    await first_release(sim, start_from=start)
    with pytest.raises(ConfigurationError, match="first deploy the previous release without it"):
        await sim.node("refused", agents=billing([], start_from=start, **change))
    await sim.node("cleaned", agents=billing([], is_failing=True))
    await sim.stop("cleaned")
    await sim.node("new", agents=billing([], start_from=start, **change))


@pytest.mark.parametrize("start", ["oldest", "new"])
@simulated
async def test_option_of_an_existing_name_permits_no_rollback_that_repeats(sim, start):
    await first_release(sim, start_from=start)
    await sim.node("new", agents=billing([], "invoices", start_from="billing"))
    await sim.sleep(1)
    await sim.stop("new")
    with pytest.raises(ConfigurationError, match="has handled more events"):
        await sim.node("back", agents=billing([], start_from=start))


@simulated
async def test_new_topic_is_refused_with_the_line_that_continues(sim):
    web, seen = await first_release(sim, topic="eu"), []
    await sell(web, 4, topic="us")
    with pytest.raises(ConfigurationError, match='write `durable="billing-2", start_from="billing"`'):
        await sim.node("refused", agents=billing(seen))
    await sim.node("new", agents=billing(seen, "billing-2", start_from="billing"))
    await sim.sleep(1)
    assert seen == [3, 4]


@simulated
async def test_new_name_and_topic_do_not_skip_waiting_events(sim):
    await first_release(sim, topic="eu")
    with pytest.raises(ConfigurationError, match="would skip events"):
        await sim.node("new", agents=billing([], "invoices", topic="us"))


@simulated
async def test_new_name_starts_if_nothing_would_be_repeated(sim):
    web, seen = await sim.node("web"), []
    await sim.node("old", agents=billing([]))
    with pytest.raises(ConfigurationError, match="would repeat"):
        await sim.node("beside", agents=billing(seen, "invoices"))
    await sim.stop("old")
    await sell(web, 1)
    await sim.node("new", agents=billing(seen, "invoices"))
    await sim.sleep(1)
    assert seen == [1]


@simulated
async def test_new_subscribers_start_with_the_oldest_event(sim):
    await first_release(sim)
    added, other = [], []

    class Extended(type(billing([])["billing"])):
        @on(Sale, durable="audit")
        async def audit(self, sale, ctx):
            added.append(sale.number)

    await sim.node("new", agents={"billing": Extended(), "mail": billing(other, "mail", start_from="gone")["billing"]})
    await sim.sleep(1)
    assert added == other == [1, 2, 3]


@simulated
async def test_position_is_not_taken_from_a_handler_that_runs_or_has_begun_an_event(sim):
    web = await sim.node("web")
    await sim.node("old", agents=billing([], is_failing=True))
    await sell(web, 1)
    await sim.sleep(1)
    with pytest.raises(ConfigurationError, match="Stop all copies"):
        await sim.node("beside", agents=billing([], "invoices", start_from="billing"))
    await sim.stop("old")
    with pytest.raises(ConfigurationError, match="without finishing them"):
        await sim.node("new", agents=billing([], "invoices", start_from="billing"))


@simulated
async def test_rollback_to_the_former_name_is_refused_once_it_would_repeat(sim):
    await first_release(sim)
    await sim.node("new", agents=billing([], "invoices", start_from="billing"))
    await sim.sleep(1)
    await sim.stop("new")
    with pytest.raises(ConfigurationError, match='Keep `durable="invoices"`') as refusal:
        await sim.node("back", agents=billing([]))
    assert 'durable rm billing`, and write `start_from="invoices"`' in str(refusal.value)


@simulated
async def test_fields_are_compared_across_a_new_name(sim):
    web = await sim.node("web")
    await sim.node("old", agents=billing([], kind=OLD))
    await sim.stop("old")
    await web.publish(OLD(cents=5), durable=True)
    with pytest.raises(ConfigurationError, match="number=1"):
        await sim.node("new", agents=billing([], "invoices", RENAMED, start_from="billing"))


@simulated
async def test_name_of_an_earlier_agentbus_is_found_without_a_record(sim, monkeypatch):
    with monkeypatch.context() as earlier:
        earlier.setattr("agentbus.runtime._durable._event_fields.HandlerRecorder._writes", lambda _: ())
        await first_release(sim)
    monkeypatch.setattr("agentbus.runtime._durable._replaced_handlers.migration_time_s", lambda _: 1.0)
    with pytest.raises(ConfigurationError, match='start_from="billing"'):
        await sim.node("new", agents=billing([], "invoices"))


@pytest.mark.parametrize(("signed", "is_singleton"), [(False, False), (True, False), (False, True)])
def test_new_type_does_not_strand_the_waiting_events_of_the_old_type(signed, is_singleton):
    async def scenario(sim):
        web, seen = await first_release(sim, is_singleton=is_singleton), []
        release = partial(billing, seen, kind=Purchase, is_singleton=is_singleton)
        with pytest.raises(ConfigurationError, match=r'events of replaced_handlers.Sale are waiting.*"oldest"'):
            await sim.node("refused", agents=release())
        await sim.node("new", agents=release(start_from="oldest"))
        await web.publish(Purchase(number=4), durable=True)
        await sim.sleep(1)
        assert seen == [4]

    Simulation(signed=signed).run(scenario)


@simulated
async def test_new_type_under_a_new_name_does_not_strand_the_events_of_the_name_that_it_continues(sim):
    await first_release(sim)
    with pytest.raises(ConfigurationError, match="Sale are waiting"):
        await sim.node("new", agents=billing([], "purchases", Purchase, start_from="billing"))


@simulated
async def test_new_type_is_refused_beside_an_old_copy_that_has_not_finished_an_event(sim):
    web = await sim.node("web")
    await sim.node("old", agents=billing([], is_failing=True))
    await sell(web, 1)
    await sim.sleep(1)
    with pytest.raises(ConfigurationError, match="Sale are waiting"):
        await sim.node("new", agents=billing([], kind=Purchase))


@simulated
async def test_new_type_starts_without_waiting_events_and_its_rollback_is_checked(sim):
    web = await sim.node("web")
    await sim.node("old", agents=billing([]))
    await sim.stop("old")
    await sim.node("new", agents=billing([], kind=Purchase))
    await sim.stop("new")
    await web.publish(Purchase(number=1), durable=True)
    with pytest.raises(ConfigurationError, match="Purchase are waiting"):
        await sim.node("back", agents=billing([]))


@simulated
async def test_type_may_be_added_to_a_name_or_removed_while_its_events_wait(sim):
    web, seen = await first_release(sim), []

    class Both(type(billing(seen)["billing"])):
        @on(Purchase, durable="billing")
        async def buy(self, purchase, ctx): ...

    await sim.node("both", agents={"billing": Both()})
    await sim.sleep(1)
    await sim.stop("both")
    await sell(web, 4)
    await sim.node("removed", agents=billing(seen, kind=Purchase))
    assert seen == [3]


@pytest.mark.parametrize("signed", [False, True])
@pytest.mark.parametrize("place", ["the same node", "another node"])
def test_type_may_move_to_another_agent_with_the_same_durable_name(signed, place):
    async def scenario(sim):
        web, seen = await first_release(sim), []
        heir = {"sales": billing(seen)["billing"]}
        if place == "another node":
            await sim.node("heir", agents=heir)
            await sim.sleep(1)
            await sim.stop("heir")
            await sell(web, 4)
        await sim.node("new", agents=billing([], kind=Purchase) | (heir if place == "the same node" else {}))
        await sim.sleep(1)
        assert seen == [3]

    Simulation(signed=signed).run(scenario)


@simulated
async def test_new_agent_may_share_a_durable_name_for_another_type(sim):
    web, seen = await first_release(sim), []
    await sim.node("new", agents={"buying": billing(seen, kind=Purchase)["billing"]})
    await web.publish(Purchase(number=4), durable=True)
    await sim.sleep(1)
    assert seen == [4]


def test_start_from_needs_a_consumer():
    with pytest.raises(DefinitionError, match="start_from= needs durable="):
        billing([], None, start_from="new")
    with pytest.raises(DefinitionError, match="start_from="):

        class Till(CheckpointedAgent):
            @on(Sale, durable="till", start_from="new")
            async def book(self, sale, ctx): ...


class Inbox(asyncio.Queue):
    append = asyncio.Queue.put_nowait


@pytest.mark.slow
async def test_new_name_continues_on_a_real_server(server):  # noqa: F811
    seen = Inbox()
    async with asyncio.timeout(120), Node(server.url, realm="names") as web:
        async with Node(server.url, realm="names", agents=billing(seen)):
            await sell(web, 1)
            assert await seen.get() == 1
        await sell(web, 2)
        with pytest.raises(ConfigurationError, match="would repeat"):
            await Node(server.url, realm="names", agents=billing(seen, "invoices")).start()
        for number in 2, 3:
            async with Node(server.url, realm="names", agents=billing(seen, "invoices", start_from="billing")):
                assert await seen.get() == number
            await sell(web, number + 1)


@pytest.mark.slow
async def test_large_waiting_event_refuses_a_rename(server):  # noqa: F811
    async with Node(server.url, realm="large", agents=billing([], kind=OLD)):
        pass
    async with Node(server.url, realm="large") as web:
        await web.publish(OLD(cents=5, note="x" * 2 * web.transport.max_payload), durable=True)
        with pytest.raises(ConfigurationError, match="number=1"):
            await Node(server.url, realm="large", agents=billing([], kind=RENAMED)).start()
