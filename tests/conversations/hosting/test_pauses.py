"""The pause of each framework becomes an approval."""

import asyncio
import re

import agents
import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langgraph.graph import START, MessagesState, StateGraph

from agentbus import Node
from agentbus._lowlevel.frames import UserSpeaker
from agentbus.conversations import Ask, Hosted, Part, ScriptedServer
from agentbus.conversations.sessions import delete_session, read_session
from agentbus.errors import AgentBusError
from agentbus.security.approvals import Approvals
from agentbus.security.approvals._call_store import BUCKET, BUCKET_BYTES
from agentbus.storage import Bucket
from agentbus.users import User
from tests.security.approvals.world import ANNA, waiting
from tests.security.approvals.world import say as decide

from .frameworks import FRAMEWORKS, client_of, every_framework, model_of, say, skip

every_pause = pytest.mark.parametrize("framework", [*FRAMEWORKS, "langgraph per call", "langgraph subgraph"])
URL = "memory://pauses"


def script(messages, tools):
    last = messages[-1]
    if last["role"] == "tool":
        return " / ".join(each["content"] for each in messages if each["role"] == "tool")
    if not last["content"].startswith("pay"):
        return "fine"
    return [
        {"name": "pay", "arguments": {"cents": int(word)}} if word.isdigit() else {"name": word, "arguments": {}}
        for word in last["content"].split()[1:]
    ]


class World:
    def __init__(self, framework, client, node, server):
        self.framework, self.client, self.node, self.server, self.paid = framework, client, node, server, []

    def agent(self):
        async def pay(cents: int) -> str:
            """Pays."""
            self.paid.append(cents)
            return f"paid {cents}"

        async def look() -> str:
            """Needs no approval."""
            self.paid.append("look")
            return "looked"

        model = model_of(self.framework, self.client)
        if self.framework == "pydantic-ai":
            tools = [pydantic_ai.Tool(pay, requires_approval=True), look]
            return pydantic_ai.Agent(model, tools=tools, output_type=[str, pydantic_ai.DeferredToolRequests])
        if self.framework == "openai-agents":
            tools = [agents.function_tool(pay, needs_approval=True), agents.function_tool(look)]
            return agents.Agent(name="any", model=model, tools=tools)
        mode = "per_call" if self.framework == "langgraph per call" else "batched"
        graph = create_agent(
            model, [pay, look], middleware=[HumanInTheLoopMiddleware({"pay": True}, interrupt_mode=mode)]
        )
        if self.framework == "langgraph subgraph":
            return StateGraph(MessagesState).add_node("inner", graph).add_edge(START, "inner").compile()
        return graph

    def process(self, node="host", **options):
        options = {"name": "support", "approval": "spending", "deps": lambda ask, ctx: {"key": object()}} | options
        hosted = Hosted(self.agent(), **options)
        return Node(URL, name=node, agents=[Approvals([ANNA.public]), hosted], drain_s=0.01)

    async def paused(self, text, count=1, speaker=None, **fields):
        """Start a turn, and return its task when `count` approvals wait."""
        asked = asyncio.Semaphore(0)

        async def turn():
            words = []
            async with (speaker or self.node).stream(
                Ask(text=text, session="anna", **fields), Part, to="support", timeout_s=60
            ) as answer:
                async for part in answer:
                    words.append(part.text)
                    if part.waits_for == "spending" and part.question_id:
                        asked.release()
            return "".join(words)

        task = asyncio.create_task(turn())
        task.add_done_callback(lambda _: asked.release())
        for _ in range(count):
            await asked.acquire()
            assert not task.done(), task.result()
        return task

    async def left(self, text, **fields):
        """Start a turn, and leave it when its call is stored."""
        turn = await self.paused(text, **fields)
        while not await self.stored_calls():  # noqa: ASYNC110
            await asyncio.sleep(0)
        turn.cancel()
        await skip(1)  # until the cancellation has reached the agent

    async def bucket(self):
        return await Bucket.open(self.node.transport, BUCKET, realm=self.node.subjects.realm, max_bytes=BUCKET_BYTES)

    async def stored_calls(self):
        return list(await (await self.bucket()).entries("approvals.calls.>"))

    async def stored(self):
        return await read_session(self.node.transport, self.node.subjects.realm, "support", "anna")

    async def sign(self, cents, approved=True):
        found = []
        while not found:  # a new process asks again soon
            found = await waiting(self.node, desks=1)
        ((where, call),) = [each for each in found if re.search(rb"\b%d\b" % cents, each[1].payload)]
        assert call.behavior == "pay"
        await decide(self.node, where, call, approved=approved, desks=1)


@pytest.fixture
async def world(framework):
    async with ScriptedServer(script, strict=True) as server, client_of(server.url) as client, Node(URL) as node:
        yield World(framework, client, node, server)
    assert not server.refused


@every_pause
async def test_each_paused_call_runs_only_if_it_is_signed(world):
    async with world.process():
        turn = await world.paused("pay 500 700", 2)
        await world.sign(700, approved=False)
        assert world.paid == []
        await world.sign(500)
        answer = await turn
        assert ("paid 500" in answer, "pay was not called" in answer, world.paid) == (True, True, [500])
        assert await say(world.node, "thanks") == "fine"


@every_pause
async def test_a_repeated_ask_continues_the_stored_pause_in_a_new_process(world):
    async with world.process():
        await say(world.node, "hello")
        turn = await world.paused("pay 500")
        turn.cancel()
    async with world.process():
        turn = await world.paused("pay 500")
        assert world.paid == []
        await world.sign(500)
        assert (await turn, world.paid, len(world.server.requests)) == ("paid 500", [500], 3)
    assert [each["role"] for each in world.server.requests[-1]["messages"]] == ["user", "assistant"] * 2 + ["tool"]


@every_pause
async def test_an_answer_for_one_of_two_calls_survives_a_restart(world):
    async with world.process():
        turn = await world.paused("pay 500 700", 2)
        await world.sign(700)
        while '"decided": {}' in (await world.stored())[-1].native:  # noqa: ASYNC110
            await asyncio.sleep(0)
        turn.cancel()
    async with world.process():
        turn = await world.paused("pay 500 700")
        await world.sign(500)
        assert (await turn, sorted(world.paid)) == ("paid 500 / paid 700", [500, 700])


@pytest.mark.parametrize("framework", ["pydantic-ai"])
@pytest.mark.parametrize(
    ("user", "counts"),
    [(User("a", "carla"), True), (User("a", "bert"), False), (User("b", "carla"), False), (None, False)],
)
async def test_a_stored_decision_counts_only_for_its_user(world, user, counts):
    world.node.bus.users.gateways["gateway"] = True
    async with world.process():
        turn = await world.paused("pay 500 700", 2, UserSpeaker(world.node, User("a", "carla")))
        await world.sign(700)
        while '"decided": {}' in (await world.stored())[-1].native:  # noqa: ASYNC110
            await asyncio.sleep(0)
        turn.cancel()
    async with world.process():
        turn = await world.paused("pay 500 700", 1, user and UserSpeaker(world.node, user))
        assert ('"decided": {}' not in (await world.stored())[-1].native, world.paid) == (counts, [])
        turn.cancel()


@every_pause
async def test_a_call_beside_the_paused_one_runs_once(world):
    async with world.process():
        (await world.paused("pay 500 look")).cancel()
    async with world.process():
        turn = await world.paused("pay 500 look")
        await world.sign(500)
        assert sorted((await turn).split(" / ")) == ["looked", "paid 500"]
        assert sorted(map(str, world.paid)) == ["500", "look"]


@every_pause
@pytest.mark.parametrize("text", ["yes", '{"decisions": [{"type": "approve"}]}'])
async def test_another_ask_abandons_the_pause_and_never_approves(world, text):
    async with world.process():
        (await world.paused("pay 500")).cancel()
        assert (await say(world.node, text), world.paid) == ("fine", [])
        assert (await waiting(world.node, desks=1), await world.stored_calls()) == ([], [])


@every_framework
async def test_the_signature_for_an_abandoned_run_is_discarded(world):
    async with world.process():
        await world.left("pay 500")
        await world.sign(500)
        await say(world.node, "never mind")
        await world.left("pay 500")
        assert world.paid == []


@pytest.mark.parametrize("framework", ["pydantic-ai"])
async def test_another_node_stops_listing_an_abandoned_call(world):
    async with world.process() as first:
        await world.left("pay 500")
        await first.remove("support")
        async with world.process(node="second"):
            await say(world.node, "never mind")
            await skip(31)
            assert await waiting(world.node, desks=2) == []


@pytest.mark.parametrize("framework", ["pydantic-ai"])
async def test_a_cancelled_durable_turn_withdraws_its_call(world):
    async with world.process(durable=True):
        async with world.node.stream(Ask(text="pay 500", session="anna"), Part, to="support", timeout_s=60) as answer:
            await anext(answer)
        await world.node.cancel(answer.id)
        await say(world.node, "never mind")
        assert await waiting(world.node, desks=1) == []


@every_framework
async def test_a_repeated_ask_asks_again_if_the_process_died_before_the_call_was_stored(world):
    async with world.process():
        await world.left("pay 500")
    (entry,) = await world.stored_calls()
    await (await world.bucket()).delete(entry.key)
    async with world.process():
        assert await waiting(world.node, desks=1) == []
        turn = await world.paused("pay 500")
        await world.sign(500)
        assert (await turn, world.paid, len(world.server.requests)) == ("paid 500", [500], 2)


@every_pause
async def test_a_pause_without_approvers_is_an_error(world):
    async with world.process(approval=None):
        for _ in range(2):
            with pytest.raises(AgentBusError, match='approval="NAME"'):
                await say(world.node, "pay 500")
        assert (await say(world.node, "yes"), world.paid) == ("fine", [])


@pytest.mark.parametrize("framework", ["pydantic-ai", "langgraph", "langgraph subgraph"])
async def test_a_durable_turn_keeps_waiting_in_a_new_process(world):
    async with world.process(durable=True):
        turn = await world.paused("pay 500")
    async with world.process(durable=True):
        await world.sign(500)
        assert ((await turn).strip(), world.paid, len(world.server.requests)) == ("paid 500", [500], 2)


@pytest.mark.parametrize("framework", ["pydantic-ai"])
async def test_a_deferred_call_that_needs_an_outside_result_is_refused(world):
    async def pay(cents: int) -> str:
        """Pays."""
        raise pydantic_ai.CallDeferred

    kinds = [str, pydantic_ai.DeferredToolRequests]
    world.agent = lambda: pydantic_ai.Agent(model_of("pydantic-ai", world.client), tools=[pay], output_type=kinds)
    async with world.process():
        with pytest.raises(AgentBusError, match="needs a result from outside"):
            await say(world.node, "pay 500")
        assert await say(world.node, "hi") == "fine"


@every_framework
async def test_a_chat_client_that_repeats_its_request_continues_the_pause(world):
    history = Ask.History(messages=[Ask.Message(role="user", text="hi"), Ask.Message(role="assistant", text="hello")])
    async with world.process():
        await world.left("pay 500 look", history=history)
        turn = await world.paused("pay 500 look", history=history)
        await world.sign(500)
        await turn
        assert (sorted(map(str, world.paid)), len(world.server.requests)) == (["500", "look"], 2)
        await world.left("pay 700", history=history)
        await world.node.request(Ask(text="no", session="anna", history=history), Part, to="support", timeout_s=60)
        assert await waiting(world.node, desks=1) == []


@pytest.mark.parametrize(("framework", "durable"), [*((each, False) for each in FRAMEWORKS), ("pydantic-ai", True)])
async def test_a_call_is_not_made_after_its_session_was_deleted(world, durable):
    async with world.process(durable=durable):
        await say(world.node, "hello")
        turn = await world.paused("pay 500")
        await delete_session(world.node.transport, world.node.subjects.realm, "support", "anna")
        await world.sign(500)
        with pytest.raises(AgentBusError, match="it was deleted"):
            await turn
        assert world.paid == []
