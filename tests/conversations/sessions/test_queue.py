"""The queue of a session: its order, its owner, its bound, and who frees it."""

from __future__ import annotations

import asyncio

import pytest

from agentbus import Agent, rpc
from agentbus.conversations import Ask, Part
from agentbus.conversations._chat_types import Said
from agentbus.conversations.sessions import _queue_store, list_sessions, session
from agentbus.conversations.sessions._queue_machine import QueuedTurn, with_turn
from agentbus.errors import Busy, DeadlineExceeded, HandlerFailed, TurnCancelled
from agentbus.storage import Bucket
from agentbus.testing import Simulation

from .test_session import clerk, history


def assistant(finished, *, durable=True, concurrency=64):
    """The question ``NAME SECONDS`` holds its session for that time."""

    class Assistant(Agent):
        reads_history = True

        @rpc(Ask, Part, durable=durable, concurrency=concurrency)
        async def chat(self, ask, ctx):
            name, seconds = ask.text.split()
            async with ctx.session(ask.session) as opened:
                await ctx.step("add", opened.add, Said("user", name * 5000 if name == "long" else name))
                await ctx.step("work", asyncio.sleep, float(seconds))
                if name == "bug":
                    raise ValueError("a bug")
                finished.append(name)
                yield Part(text=f"{len(opened.said)}")
            if name == "delegate":
                yield Part(text=await Question(ctx, "inner 0").answer)

    return Assistant()


class Question:
    def __init__(self, node, text, session="bert", timeout_s=None, **fields):
        self.reply = node.stream(Ask(text=text, session=session, **fields), Part, to="assistant", timeout_s=timeout_s)
        self.parts = []
        self.answer = asyncio.create_task(self._read())

    async def _read(self):
        async with self.reply:
            async for part in self.reply:
                self.parts.append(part)
        return "".join(part.text for part in self.parts)


async def ask_each(sim, node, *texts, gap_s=0.7):
    questions = []
    for text in texts:
        questions.append(Question(node, text))
        await sim.sleep(gap_s)
    return questions


async def answers(questions, within_s=200):
    return await asyncio.wait_for(asyncio.gather(*(each.answer for each in questions)), within_s)


async def stored_keys(node):
    return await (await Bucket.open(node, "checkpoints")).keys("assistant.sessions.>")


@pytest.mark.parametrize("durable", [True, False])
@pytest.mark.parametrize(("hosts", "gap_s"), [("a", 0.0), ("a", 0.7), ("abc", 0.3)])
def test_messages_are_answered_in_order(durable, hosts, gap_s):
    async def scenario(sim):
        for name in hosts:
            node = await sim.node(name, agents=[assistant([], durable=durable)])
        questions = await ask_each(sim, node, "first 5", *["next 0.4"] * 5, gap_s=gap_s)
        assert await answers(questions) == list("123456")
        await sim.sleep(70)
        assert len(await stored_keys(node)) == 1

    Simulation(1).run(scenario)


def test_durable_turns_are_sorted_by_the_log_behind_the_first():
    queue = ()
    for number in (3, 4, 1, 2, 4):
        queue = with_turn(queue, QueuedTurn(id=str(number), token=len(queue), durable=True, sequence=number))
    assert [each.sequence for each in queue] == [3, 1, 2, 4]


@pytest.mark.parametrize("fault", ["crash", "stop", "pause"])
def test_durable_turn_owns_its_session_without_a_process(fault):
    async def scenario(sim):
        finished = []
        web = await sim.node("web")
        await sim.node("old", agents=[assistant(finished)], drain_s=0.1)
        questions = await ask_each(sim, web, "first 8", "second 0")
        await sim.node("new", agents=[assistant(finished)])
        other = await clerk(sim, "other", "assistant")
        reading = asyncio.create_task(history(other, "bert"))
        if stopping := getattr(sim, fault)("old"):
            await stopping
        await reading
        assert finished == ["first", "second"]
        if fault == "pause":
            sim.resume("old")
        assert await answers(questions) == ["1", "2"]
        assert [part.status for part in questions[1].parts] == [f"waiting for turn {questions[0].reply.id}", ""]

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_queued_turns_wait_for_long_without_blocking_other_sessions():
    async def scenario(sim):
        node = await sim.node("shop", agents=[assistant([], concurrency=4)])
        questions = await ask_each(sim, node, "first 330", *["next 0"] * 5)
        assert await answers([Question(node, "other 0", "anna")], within_s=1) == ["1"]
        assert await answers(questions, within_s=330) == list("123456")

    Simulation(1).run(scenario)


@pytest.mark.parametrize("ending", ["failure", "cancellation", "cancellation after a crash"])
def test_ended_turn_frees_its_session_at_once(ending):
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("old", agents=[assistant([])])
        first, *others = await ask_each(sim, web, "bug 50", "second 0", "third 0")
        await web.cancel(others[0].reply.id)
        await sim.sleep(45)
        if ending == "cancellation after a crash":
            sim.crash("old")
            await sim.restart("old")
            await web.cancel(others[1].reply.id)
            others.append(Question(web, "fourth 0"))
            await sim.sleep(0.5)
        if ending == "failure":
            await asyncio.wait([first.answer])
        else:
            await web.cancel(first.reply.id)
        assert await answers([others.pop()], within_s=1) == ["2"]
        for each in (first, *others):
            with pytest.raises((TurnCancelled, HandlerFailed)):
                await each.answer

    Simulation(1).run(scenario)


def test_turn_that_has_ended_without_leaving_is_removed(monkeypatch):
    async def as_in_earlier_releases(*_):
        pass

    monkeypatch.setattr("agentbus._upward.release_session", as_in_earlier_releases)

    async def scenario(sim):
        node = await sim.node("shop", agents=[assistant([])])
        first, second = await ask_each(sim, node, "first 99", "second 0")
        await node.cancel(first.reply.id)
        assert await answers([second], within_s=11) == ["2"]
        assert isinstance(first.answer.exception(), TurnCancelled)

    Simulation(1).run(scenario)


def test_full_queue_refuses_a_turn_and_names_the_first(monkeypatch):
    monkeypatch.setattr(_queue_store, "MAX_TURNS", 2)

    async def scenario(sim):
        node = await sim.node("shop", agents=[assistant([])])
        *questions, refused = await ask_each(sim, node, "first 5", "second 0", "third 0")
        with pytest.raises(Busy, match=f"turn {questions[0].reply.id} blocks"):
            await refused.answer
        assert await answers(questions) == ["1", "2"]

    Simulation(1).run(scenario)


def test_ordinary_turn_names_the_blocking_turn_and_leaves_at_its_deadline():
    async def scenario(sim):
        node = await sim.node("shop", agents=[assistant([], durable=False)])
        (first,) = await ask_each(sim, node, "first 4")
        with pytest.raises(DeadlineExceeded, match=f"blocking turn is {first.reply.id}"):
            await Question(node, "second 0", timeout_s=2).answer
        assert await answers([first, Question(node, "third 0")], within_s=3) == ["1", "2"]

    Simulation(1).run(scenario)


@pytest.mark.parametrize(("fault", "within_s"), [("crash", 5), ("freeze", 17)])
def test_waiting_turns_of_a_lost_process_are_skipped(fault, within_s):
    async def scenario(sim):
        other = await clerk(sim, "other", "assistant")
        await sim.node("lost", agents=[assistant([], durable=False)])
        async with session(other, "bert"):
            questions = await ask_each(sim, other, *["lost 0"] * 3)
            getattr(sim, fault)("lost")
        assert await asyncio.wait_for(history(other, "bert"), within_s) == []
        await asyncio.gather(*(each.answer for each in questions), return_exceptions=True)

    Simulation(1).run(scenario)


def test_durable_turn_can_wait_for_the_next_turn_of_a_closed_session():
    async def scenario(sim):
        node = await sim.node("shop", agents=[assistant([])])
        assert await answers([Question(node, "delegate 0")], within_s=5) == ["12"]

    Simulation(1).run(scenario)


def test_unnamed_session_lasts_as_long_as_its_turn():
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("shop", agents=[assistant([])], drain_s=0.1)
        async with web.stream(Ask(text="long 5"), Part, to="assistant") as reply:
            await sim.sleep(1)
        await sim.stop("shop")
        await sim.sleep(4000)
        await sim.restart("shop")
        async with web.follow(reply.id, Part) as parts:
            assert [part.text async for part in parts] == ["1"]
        await sim.stop("shop")
        assert len(await list_sessions(web)) == 1
        await sim.sleep(7300)
        assert await stored_keys(web) == ()

    Simulation(1, limit_s=12_000).run(scenario)


def test_temporary_session_is_deleted_if_its_turn_ends_without_a_process():
    async def scenario(sim):
        web = await sim.node("web")
        await sim.node("shop", agents=[assistant([])])
        question = Question(web, "first 99", history={"temporary": True})
        await sim.sleep(1)
        sim.crash("shop")
        await sim.restart("shop")
        assert len(await list_sessions(web)) == 1
        await web.cancel(question.reply.id)
        assert await list_sessions(web) == ()
        with pytest.raises(TurnCancelled):
            await question.answer

    Simulation(1).run(scenario)
