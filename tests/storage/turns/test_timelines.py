"""`TurnHandle.timeline` shows what happened to one turn."""

import asyncio

import pytest

from agentbus import Node, Refused
from agentbus._inspection._timelines import turn_timeline
from agentbus._inspection._turns import TurnFinder
from agentbus._turns._codec import TurnAsked
from agentbus.agents._handler_context import bus_of
from agentbus.messaging._encoding._serialization import full_name
from agentbus.storage._timelines._messages import log_name
from agentbus.storage._timelines._model import redacted
from agentbus.storage.turns import TurnNotFound
from agentbus.testing import Simulation

from .documents import Classifier, Classify, Comment, Decision, Document, Documents, Label
from .test_middleware import Order, charge_and_sleep, shop
from .test_refused_callers import allowing

LETTER = Document(text="secret letter")


def run(scenario, documents=None, **options):
    async def main(sim):
        await sim.node("models", agents=[Classifier()])
        await sim.node("a", agents=[documents or Documents()])
        await scenario(sim, await sim.node("web"))

    Simulation(seed=1, **options).run(main)


async def submit(sim, node, document=LETTER):
    turn = await node.submit(Documents.process, document, to="documents", id="D3")
    await sim.sleep(60)
    return turn


def outline(timeline, *kinds):
    return [(each.kind, each.name, each.status) for each in timeline.entries if each.kind in kinds]


def only(timeline, kind):
    [entry] = [each for each in timeline.entries if each.kind == kind]
    return entry


@pytest.mark.parametrize("identities", [False, True])
def test_timeline_has_the_input_steps_attempts_waits_signals_nodes_and_winners(identities):
    async def scenario(sim, web):
        turn = await submit(sim, web)
        await sim.sleep(600)
        waiting = await turn.timeline()
        wait = only(waiting, "wait")
        assert (waiting.activity, wait.name, wait.status) == ("parked", "documents.Decision", "waiting")
        assert wait.due_s - wait.time_s == pytest.approx(86400, abs=1)

        sim.crash("a")
        await turn.signal(Comment(text="never read"))
        await sim.sleep(1)
        await turn.signal(Decision(label="invoice"))
        await sim.node("b", agents=[Documents(sleep_s=300)])
        await turn.result()
        await sim.stop("b")
        timeline = await turn.timeline()

        assert (timeline.status, timeline.method, timeline.input, timeline.gaps) == ("completed", "process", LETTER, ())
        assert outline(timeline, "request", "step", "sleep", "wait", "signal", "end") == [
            ("request", "process", "stored"),
            ("step", "classify", "done"),
            ("step", "enrich", "done"),
            ("sleep", "300 s", "done"),
            ("wait", "documents.Decision", "done"),
            ("signal", "documents.Comment", "unread"),
            ("signal", "documents.Decision", "received"),
            ("step", "file", "done"),
            ("end", "", "completed"),
        ]
        steps = [(each.node, each.winners) for each in timeline.entries if each.kind == "step"]
        assert steps == [("a", ("classifier",)), ("a", ()), ("b", ())]
        attempts = [(each.attempts, each.error) for each in timeline.entries if each.kind == "attempt"]
        assert attempts == [(1, "ConnectionError: secret host"), (2, "ConnectionError: secret host")]
        runs = [(each.node, each.status) for each in timeline.entries if each.kind == "run"]
        assert (runs[0], runs[-1]) == (("a", "started"), ("b", "resumed"))
        assert {each.node for each in timeline.entries if each.kind in ("request", "signal")} == {"web"}
        sleep = only(timeline, "sleep")
        assert sleep.ended_s - sleep.time_s == pytest.approx(300, abs=1)

    run(scenario, Documents(outages=2, sleep_s=300), signed=identities)


def test_results_are_hidden_unless_they_are_requested():
    async def scenario(sim, web):
        turn = await submit(sim, web)
        await turn.signal(Decision(label="invoice"))
        await turn.result()
        assert [each for each in (await turn.timeline()).entries if each.value is not None] == []
        assert [each.value for each in (await turn.timeline(results=True)).entries if each.value is not None] == [
            Label(name="secret label"),
            {"vendor": "secret vendor"},
            Decision(label="invoice"),
        ]

    run(scenario)


def test_request_without_a_host_is_queued_with_its_input_and_its_early_signals():
    async def scenario(sim, web):
        await sim.stop("a")
        turn = await submit(sim, web)
        await turn.signal(Decision())
        timeline = await turn.timeline()
        assert (timeline.status, timeline.input) == ("waiting", LETTER)
        assert [(each.kind, each.status) for each in timeline.entries] == [("request", "stored"), ("signal", "unread")]

    run(scenario)


@pytest.mark.parametrize("outcome", ["completed", "failed", "dropped"])
def test_submitted_request_has_the_time_of_its_storage_and_not_of_its_first_run(outcome):
    async def scenario(sim, web):
        await sim.stop("a")
        turn = await submit(sim, web)
        await turn.signal(Decision())
        stored_s = only(await turn.timeline(), "request").time_s
        await sim.sleep(15)
        documents = Documents()
        documents.is_broken = outcome == "failed"
        await sim.node("b", agents=[documents])
        await sim.sleep(60)
        if outcome == "dropped":
            bus = bus_of(web)
            await bus.transport.purge(
                log_name(bus), *bus.subjects.durables(full_name(TurnAsked), "documents.process.*")
            )
        request = only(await turn.timeline(), "request")
        expected = ("accepted", pytest.approx(75, abs=1)) if outcome == "dropped" else ("stored", 0)
        assert (request.status, request.time_s - stored_s) == expected

    run(scenario)


def test_retry_starts_with_the_failed_turn_and_repeats_none_of_its_steps():
    async def scenario(sim, web):
        documents.is_broken = True
        turn = await submit(sim, web)
        await turn.signal(Decision())
        await sim.sleep(10)
        failed = await turn.timeline()
        assert (failed.status, failed.error) == ("failed", "HandlerFailed: KeyError: 'secret folder'")
        assert "secret" not in repr(redacted(await turn.timeline(results=True)))
        assert (redacted(failed).error, only(redacted(failed), "attempt").error) == ("HandlerFailed", "ConnectionError")

        documents.is_broken = False
        await turn.retry()
        await turn.result()
        timeline = await turn.timeline()
        assert (timeline.status, timeline.error, timeline.input) == ("completed", "", LETTER)
        assert outline(timeline, "request", "step", "wait", "signal", "end") == [
            *outline(failed, "request", "step", "wait", "signal", "end"),
            ("request", "process", "retried"),
            ("step", "file", "done"),
            ("end", "", "completed"),
        ]

    run(scenario, documents := Documents(outages=1))


def test_listed_turn_keeps_its_input_steps_and_winners_without_its_journal():
    async def scenario(sim, web):
        documents.is_broken = True
        await (await submit(sim, web)).signal(Decision())
        await sim.sleep(10)
        finder = await TurnFinder.open(web)
        for key in await finder.bucket.keys("*.turns.>"):
            await finder.bucket.purge(key)
        [turn] = await finder.find("D3")
        timeline = await turn_timeline(web, finder.bucket, turn)
        assert (timeline.input.text, timeline.entries[0].winners) == (LETTER.text, ("classifier",))
        assert outline(timeline, "step", "end")[-2:] == [("step", "file", "failed"), ("end", "", "failed")]
        assert ["journal was removed" in each for each in timeline.gaps] == [True]

    run(scenario, documents := Documents())


def test_cancelled_turn_leaves_its_wait_unfinished():
    async def scenario(sim, web):
        turn = await submit(sim, web)
        await turn.cancel()
        timeline = await turn.timeline()
        assert (timeline.status, only(timeline, "wait").status) == ("cancelled", "unfinished")

    run(scenario)


def test_each_of_many_requests_has_its_own_input_and_the_winner_of_its_direct_job():
    async def request(web, number):
        await asyncio.sleep(number // 3)
        await web.request(Classify(text=str(number)), Label, to="documents", id=f"r{number}", timeout_s=60)

    async def scenario(sim, web):
        await asyncio.gather(*(request(web, number) for number in range(9)))
        for number in range(9):
            timeline = await web.turn(Documents.label, to="documents", id=f"r{number}").timeline()
            assert (timeline.input, only(timeline, "step").winners) == (Classify(text=str(number)), ("classifier",))

    run(scenario)


async def test_input_above_the_brokers_limit_is_shown():
    async with Node("memory://large-timeline") as node:
        large = Document(text="x" * (node.transport.max_payload + 1))
        turn = await node.submit(Documents.process, large, to="documents")
        assert (await turn.timeline()).input == large


def test_event_of_another_member_is_not_shown_as_the_input():
    async def scenario(sim, web):
        async with web.stream(Classify(), Label, to="documents") as answer:
            await anext(answer)
        sender, _, number = answer.id.rpartition(":")
        wrong = TurnAsked(
            format=1, id=f"{sender}:{int(number) + 1}", request=Classify(text="wrong").SerializeToString()
        )
        await (await sim.node("other")).publish(wrong, topic="documents.label", durable=True)
        async with web.stream(Classify(text="real"), Label, to="documents", id="r") as answer:
            await anext(answer)
        assert answer.id == wrong.id
        assert (await web.turn(Documents.label, to="documents", id="r").timeline()).input == Classify(text="real")

    run(scenario)


def test_unknown_id_is_an_error():
    async def scenario(sim, web):
        with pytest.raises(TurnNotFound, match=r"turn 'D4' of documents\.process does not exist"):
            await web.turn(Documents.process, to="documents", id="D4").timeline()

    run(scenario)


def test_middleware_refuses_the_timeline_to_a_caller_that_it_does_not_admit():
    async def scenario(sim):
        kind = shop(charge_and_sleep([], 0), allowing("web"))
        await sim.node("a", agents={"shop": kind()})
        web, other = await sim.node("web"), await sim.node("other")
        turn = await web.submit(kind.sell, Order(text="boat"), to="shop", id="7")
        await turn.result()
        assert (await turn.timeline()).input == Order(text="boat")
        with pytest.raises(Refused):
            await other.turn(kind.sell, to="shop", id="7").timeline()

    Simulation(seed=1).run(scenario)
