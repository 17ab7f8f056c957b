"""The state, the pauses and the large values of hosted agents on the branches of a named chat."""

import asyncio
import json
import operator
import os
from base64 import b64encode
from typing import Annotated

import agents
import pydantic_ai
import pytest
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.types import interrupt

from agentbus import Node
from agentbus.conversations import Ask, Attachment, Budget, Hosted, Part, ScriptedServer
from agentbus.conversations.sessions import _image_attachments, delete_session
from agentbus.conversations.sessions._chat_tree import ENDS
from agentbus.errors import AgentBusError, BudgetExceeded
from agentbus.testing import Cluster
from tests.conversations.sessions.test_chat_tree import head_of, stored
from tests.storage.backup.conftest import back_up, restore

from .frameworks import every_framework, hosting, model_of, say, skip
from .test_pauses import world  # noqa: F401

pytestmark = pytest.mark.slow
either_way = pytest.mark.parametrize("durable", [False, True])
SCREENSHOT = b"\x89PNG\r\n\x1a\n" + os.urandom(300_000)
DOCUMENT = os.urandom(200_000).hex()


@pytest.fixture(autouse=True)
def own_store(tmp_path, monkeypatch):
    monkeypatch.setenv("AGENTBUS_CONTENT", str(tmp_path / "store"))


def history_of(*texts):
    return Ask.History(messages=[{"role": ("user", "assistant")[at % 2], "text": it} for at, it in enumerate(texts)])


async def ask(node, *texts):
    asked = Ask(text=texts[-1], session="anna", history=history_of(*texts[:-1]))
    return (await node.request(asked, Part, to="support", timeout_s=60)).text


class Cart(MessagesState):
    cart: Annotated[list[str], operator.add]
    document: str


async def serve(state: Cart):
    verb, _, item = state["messages"][-1].text.partition(" ")
    if verb == "read":
        return {"document": DOCUMENT, "messages": [("ai", "Read.")]}
    if verb in ("add", "some"):
        count = f"{interrupt('How many?')} " if verb == "some" else ""
        return {"cart": [count + item], "messages": [("ai", "Added.")]}
    return {"messages": [("ai", ", ".join(state["cart"] + ["document"] * (state.get("document") == DOCUMENT)) or "-")]}


def shop(url="memory://", **options):
    graph = StateGraph(Cart).add_node(serve).add_edge(START, "serve").compile()
    return Node(url, agents=[Hosted(graph, name="support", **options)])


@either_way
async def test_graph_keeps_its_state_and_its_interrupt_on_each_branch(durable):
    async with shop(durable=durable) as node:
        chat = ["add tea", await ask(node, "add tea"), "some jam"]
        chat.append(await ask(node, *chat))
        assert await ask(node, "title") == "-"
        for count in ("Suggest questions", "2", "3"):
            assert await ask(node, *chat, count) == "Added."
        assert await ask(node, *chat, "2", "Added.", "show") == "tea, 2 jam"
        assert await ask(node, *chat, "3", "Add", "show") == "tea, 3 jam"
        assert await ask(node, *chat, "never arrived", "", "4") == "Added."
        assert await ask(node, *chat[:2], "never arrived", "", "show") == "tea"


@either_way
async def test_large_state_is_stored_once_for_all_turns_and_is_deleted_with_the_session(durable):
    async with shop(durable=durable) as node:
        chat = []
        for text in ("add tea", "read", "add jam", "add oil", "show"):
            chat += text, await ask(node, *chat, text)
        assert chat[-1] == "tea, jam, oil, document"
        assert [await ask(node, *chat[:end], "show") for end in (2, 4)] == ["tea", "tea, document"]
        assert len(DOCUMENT) < sum(map(len, await stored(node))) < 1.5 * len(DOCUMENT)
        await delete_session(node.transport, "default", "support", "anna")
        assert await stored(node) == []


async def test_large_value_is_restored_from_a_backup(tmp_path, tmp_path_factory):
    async with Cluster(1, folder=tmp_path_factory.mktemp("old")) as server, shop(server.url) as node:
        chat = ["read", await ask(node, "read")]
        await back_up(server.url, "default", tmp_path / "backup")
    async with Cluster(1, folder=tmp_path_factory.mktemp("new")) as server:
        await restore(server.url, tmp_path / "backup")
        async with shop(server.url) as node:
            assert await ask(node, *chat, "show") == "document"


async def test_large_value_is_deleted_with_its_last_branch():
    async with shop() as node:
        chat = ["add tea", await ask(node, "add tea")]
        await ask(node, *chat, "read")
        chat += "add jam", await ask(node, *chat, "add jam")  # The user edits the question, and continues from there.
        assert sum(map(len, await stored(node))) > len(DOCUMENT)
        for _ in range(ENDS):
            await ask(node, *chat, "show")
        assert sum(map(len, await stored(node))) < 20_000


def recording(requests):
    def script(messages, tools):
        requests.append(json.dumps(messages))
        return [{"name": "look", "arguments": {}}] if messages[-1]["content"] == "look" else "Fine."

    return script


@pytest.mark.sampled
@every_framework
@pytest.mark.parametrize("kind", ["image", "text", "rows"])
async def test_large_tool_result_drops_no_turn(framework, kind, monkeypatch):
    url, requests = f"data:image/png;base64,{b64encode(SCREENSHOT).decode()}", []
    image = {
        "pydantic-ai": pydantic_ai.BinaryContent(SCREENSHOT, media_type="image/png"),
        "openai-agents": [agents.ToolOutputText(text="The page"), agents.ToolOutputImage(image_url=url)],
        "langgraph": [{"type": "image_url", "image_url": {"url": url}}],
    }[framework]
    rows = [{"row": DOCUMENT[at : at + 100]} for at in range(0, len(DOCUMENT), 100)]

    async def look():
        """Looks at the page."""
        return {"image": image, "text": DOCUMENT, "rows": rows}[kind]

    async with (
        ScriptedServer(recording(requests)) as server,
        Node("memory://") as node,
        hosting(framework, server.url, node, own=[look]),
    ):
        for text in ("I am Anna", "look", "thanks", "Who am I?"):
            await say(node, text)
        assert requests[-1].startswith(requests[2][:-1])
        (file,) = (await head_of(node)).files
        assert (file.size == len(SCREENSHOT)) == (kind == "image")
        if kind == "image":
            _image_attachments._remove(node.content._station.store(), [file.id])
            with monkeypatch.context() as patch:
                patch.setattr(_image_attachments, "FETCH_S", 0.01)
                with pytest.raises(AgentBusError, match="an image of this session cannot be fetched"):
                    await say(node, "And without the image?")
            await say(node, "Here it is", attachments=[Attachment(media_type="image/png", data=SCREENSHOT)])
            await say(node, "Who am I?")
            assert requests[-1].startswith(requests[2][:-1])


@every_framework
async def test_stop_during_a_tool_leaves_a_valid_history_with_that_call(framework):
    started, requests = asyncio.Event(), []

    async def look() -> str:
        """Never ends."""
        started.set()
        return await asyncio.Future()

    async with (
        ScriptedServer(recording(requests), strict=True) as server,
        Node("memory://") as node,
        hosting(framework, server.url, node, own=[look]),
    ):
        chat = ["hi", await ask(node, "hi")]
        turn = asyncio.create_task(ask(node, *chat, "look"))
        await started.wait()
        turn.cancel()
        for kept in (["look"], [], ["look", "", "lost", "An ans"]):
            assert await ask(node, *chat, *kept, "next") == "Fine."
            assert ('"tool"' in requests[-1], "An ans" in requests[-1]) == (bool(kept), "lost" in kept)
        assert not server.refused


async def test_budget_of_a_session_counts_all_branches():
    async with (
        ScriptedServer(recording([])) as server,
        Node("memory://") as node,
        hosting("pydantic-ai", server.url, node, budget=Budget("chat", calls=2, per="session")),
    ):
        await ask(node, "hi")
        await ask(node, "hi")
        with pytest.raises(BudgetExceeded):
            await ask(node, "hi")


@every_framework
async def test_pause_survives_a_title_and_its_approvals_count_on_one_branch(world):  # noqa: F811
    async with world.process():
        turn = await world.paused("pay 500 700", 2, history=history_of())
        await world.sign(500)
        while '"decided": {"' not in (await world.stored())[-1].native:  # noqa: ASYNC110
            await asyncio.sleep(0)
        turn.cancel()
        await skip(1)
        assert await ask(world.node, "A title") == "fine"
        turn = await world.paused("pay 500 700", history=history_of())
        await world.sign(700)
        await turn
        again = await world.paused("pay 500 700", 2, history=history_of())
        await world.sign(500, approved=False)
        await world.sign(700, approved=False)
        await again
        assert sorted(world.paid) == [500, 700]


@every_framework
async def test_signature_for_a_stopped_branch_does_not_count_on_another_branch(world):  # noqa: F811
    async with world.process():
        await world.left("pay 500", history=history_of())
        await world.sign(500)
        turn = await world.paused("pay 500", history=history_of("hello", "fine"))
        await world.sign(500, approved=False)
        await turn
        assert world.paid == []


@pytest.mark.parametrize("framework", ["langgraph"])
async def test_question_of_an_approved_tool_is_answered_on_only_one_branch(world):  # noqa: F811
    async def pay(cents: int) -> str:
        """Pays."""
        world.paid.append(interrupt("To whom?"))
        return "paid"

    asking = HumanInTheLoopMiddleware({"pay": True})
    world.agent = lambda: create_agent(model_of("langgraph", world.client), [pay], middleware=[asking])
    async with world.process():
        turn = await world.paused("pay 500", history=history_of())
        await world.sign(500)
        chat = ["pay 500", await turn]
        assert [await ask(world.node, *chat, name) for name in ("Bert", "Carl")] == ["paid", "fine"]
        assert world.paid == ["Bert"]
