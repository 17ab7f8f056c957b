"""Property: after any sequence of questions, tool calls, failures, stops and restarts, a strict server accepts the
session.

Each seed makes one sequence. It runs against a real `ScriptedServer`, or in the simulation, where processes can also be
killed and the model is a function that applies the same rules.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from contextlib import aclosing, suppress

import pytest

from agentbus import Agent, Context, Node, rpc
from agentbus.conversations import Ask, Model, Part
from agentbus.conversations._tool_loop import SUMMARIZE
from agentbus.conversations.models._scripted_server import Chunk, Fault, ScriptedServer, refusal
from agentbus.conversations.sessions import read_session
from agentbus.errors import (
    AgentBusError,
    AnswerBroken,
    AnswerCutOff,
    AnswerFiltered,
    ModelRefused,
    ModelUnavailable,
)
from agentbus.testing import Simulation

pytestmark = pytest.mark.slow

QUESTIONS = 8
HANG = object()
"""In an answer: the model writes nothing more until the turn is interrupted."""
OUTAGE = Fault(status=503, headers={"X-Should-Retry": "false"})
CALL = {"name": "work", "arguments": {"how": "quick"}}
ENDINGS = [
    ["an answer"],
    ["an answer"],
    [Chunk(delta={"reasoning_content": "a thought"}), "an answer"],
    [],
    [" \n"],
    [OUTAGE],
    [Fault(status=400)],
    [Fault()],
    ["half an", Fault()],
    ["half an", Fault(finish="length")],
    [Fault(finish="length")],
    [CALL, Fault(finish="length")],
    ["half an", Fault(finish="abort")],
    ["half an", Fault(finish="content_filter")],
    [HANG],
    ["half an", HANG],
    [CALL, HANG],
]
CALLS = [
    CALL,
    {**CALL, "id": "the same id"},
    {**CALL, "id": "the same id"},
    {"name": "work", "arguments": {"how": "fail"}},
    {"name": "work", "arguments": {"how": "long"}},
    {"name": "work", "arguments": {"how": "hang"}},
    {"name": "work", "arguments": "no JSON"},
    {"name": "work", "arguments": "[1]"},
    {"name": "work", "arguments": '{"how": ' + "[" * 1200},
    {"name": "unknown", "arguments": {}},
]


class World:
    """One random sequence: what the model and the tool do, and what they have seen.

    Attributes:
        small: whether the history has so little room that it must be shortened.
        hangs: set while the model or the tool waits for an interruption.
        restarted: ends that wait, too, because a shared model goes on when the agent's process is replaced.
        results: of the tool calls that have finished.
    """

    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.durable, self.shared, self.small = (rng.random() < 0.4 for _ in range(3))
        self.overflow = rng.choice(["summarize", "drop_oldest"])
        self.hangs = asyncio.Event()
        self.restarted = asyncio.Event()
        self.results = []
        self.resent = []
        self._answers = deque()
        self._may_hang = False

    def next_question(self, number):
        """Plans the model's answers, and returns the question."""
        rng = self.rng
        self.hangs.clear()
        self.restarted = asyncio.Event()
        self._may_hang = True
        rounds = [[rng.choice(["", "I look."]), *rng.choices(CALLS, k=rng.randint(1, 3))] for _ in range(2)]
        self._answers = deque([*rounds[: rng.randint(0, 2)], rng.choice(ENDINGS)])
        return f"question {number} " + rng.choice(["", "", "", "word " * 40, "word " * 400, "forbidden"])

    def calm(self):
        """From now on, the model answers and nothing hangs."""
        self._answers.clear()
        self._may_hang = False

    async def script(self, messages, tools):
        last = str(messages[-1]["content"])
        if SUMMARIZE in last:
            yield OUTAGE if self._answers and self.rng.random() < 0.2 else "a summary"
        elif any("forbidden" in str(message["content"]) for message in messages):
            self.resent += [] if "forbidden" in last else [last]
            yield Fault(status=400)
        else:
            for piece in self._answers.popleft() if self._answers else ["fine"]:
                if piece is HANG:
                    await self._hang()
                else:
                    yield piece

    async def work(self, how: str) -> str:
        """Works."""
        if how == "fail":
            raise ValueError("no")
        if how == "hang":
            await self._hang()
        self.results.append(result := f"result {len(self.results)};")
        return result + " word" * 1000 * (how == "long")

    async def _hang(self):
        if self._may_hang:
            self.hangs.set()
            await self.restarted.wait()

    def assistant(self, model):
        world, limit = self, 3000 if self.small else None

        class Assistant(Agent):
            @rpc(Ask, Part, durable=self.durable)
            async def chat(self, ask: Ask, ctx: Context):
                async with ctx.session("anna", limit=limit, overflow=world.overflow) as session:
                    async for part in model.talk(session, ask.text, tools=[world.work], instructions="Be brief."):
                        yield part

        return Assistant()


async def read(answer):
    with suppress(AgentBusError):
        async for _ in answer:
            pass


async def play(world, client, restarts):
    """Asks the questions. `restarts` are the ways in which the agent's process can be replaced."""
    rng = world.rng
    for number in range(QUESTIONS):
        async with client.stream(Ask(text=world.next_question(number)), Part, to="assistant") as answer:
            reading, hanging = asyncio.create_task(read(answer)), asyncio.create_task(world.hangs.wait())
            await asyncio.wait([reading, hanging], return_when=asyncio.FIRST_COMPLETED)
            hanging.cancel()
            if not reading.done():
                world.calm()
                if restart := rng.choice([None, *restarts]):
                    await restart()
                    world.restarted.set()
                elif world.durable:
                    await client.cancel(answer.id)
                else:
                    reading.cancel()
            await asyncio.wait([reading])
        if rng.random() < 0.15:
            await rng.choice(restarts)()
    world.calm()
    async with client.stream(Ask(text="the last question"), Part, to="assistant") as answer:
        assert "".join([part.text async for part in answer]) == "fine"
    assert not world.resent, "a refused question was sent again with a later one"
    return await read_session(client.transport, client.subjects.realm, "assistant", "anna")


def lost_results(world, history):
    stored = "".join(said.text for said in history if said.role == "tool")
    return [result for result in world.results if result not in stored]


@pytest.mark.parametrize("seed", range(12))
async def test_a_strict_server_accepts_the_session_after_any_sequence(seed):
    world, url = World(seed), f"memory://sequences-{seed}"
    async with ScriptedServer(world.script, strict=True, context=300 if world.small else 0) as server:
        model, nodes = Model("any", url=server.url, key="none"), []

        async def restart():
            if nodes:
                await nodes.pop().stop()
            assistant = world.assistant(Model(to="model") if world.shared else model)
            nodes.append(Node(url, agents=[assistant], drain_s=0.01))
            await nodes[0].start()

        async with Node(url, agents=[model] if world.shared else []) as client:
            await restart()
            try:
                history = await play(world, client, [restart])
            finally:
                await nodes.pop().stop()
    assert not server.refused
    assert world.small or not lost_results(world, history)


def error_of(fault):
    """The error that a server's fault becomes."""
    by_finish = {"length": AnswerCutOff, "content_filter": AnswerFiltered}
    by_status = {400: ModelRefused, 503: ModelUnavailable}
    return (by_status.get(fault.status) or by_finish.get(fault.finish, AnswerBroken))("a scripted fault")


@pytest.mark.parametrize("seed", range(100, 200))
def test_the_strict_rules_accept_the_session_after_any_sequence_with_kills(seed):
    world, refused, kills = World(seed), [], []

    async def strict(messages, tools):
        if reason := refusal(messages):
            refused.append(reason)
            raise ModelRefused(reason)
        async with aclosing(world.script(messages, tools)) as pieces:
            async for piece in pieces:
                if isinstance(piece, Fault):
                    raise error_of(piece)
                if isinstance(piece, dict):
                    yield {**piece, "id": None}  # only requests to servers get distinct ids
                elif not isinstance(piece, Chunk):
                    yield piece

    async def scenario(sim):
        async def stop():
            await sim.stop("host")
            await sim.restart("host")

        async def kill():
            kills.append(sim.now())
            sim.crash("host")
            await sim.restart("host")

        model = Model(strict)
        client = await sim.node("client", agents=[model] if world.shared else [])
        await sim.node("host", agents=[world.assistant(Model(to="model") if world.shared else model)], drain_s=0.01)
        history = await play(world, client, [stop, kill])
        await sim.sleep(10.0)  # the `finally` blocks of a killed node wait for the broker until their timeouts
        return history

    history = Simulation(seed).run(scenario)
    assert not refused
    assert world.small or kills or not lost_results(world, history)
