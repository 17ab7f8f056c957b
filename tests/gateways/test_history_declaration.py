"""An agent must declare `reads_history` before a gateway passes a client's history to it, and only then."""

import pytest

from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Part, Said
from agentbus.conversations.sessions import list_sessions
from agentbus.storage import Bucket

from .desk import office

OPENAI_ROUTES = ("chat", "chat stream", "responses", "responses stream")


class Diary(Agent):
    def __init__(self):
        self.questions = []

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        self.questions.append(ask.text)
        async with ctx.session(ask.session) as session:
            await session.add(Said("user", ask.text), Said("assistant", "Noted."))
        yield Part(text="Noted.")


class Vague(Diary):
    reads_history = "yes"


def assert_refused(response):
    error = response.json()["error"]
    assert (response.status_code, response.headers["x-should-retry"], error["ending"]) == (400, "false", "not_started")
    assert all(each in error["message"] for each in ("'diary'", "reads_history = True", "reads_history = False"))


@pytest.mark.parametrize("kind", [Diary, Vague])
async def test_question_with_a_history_is_refused_before_anything_runs_or_is_stored(kind):
    diary = kind()
    async with office(agents=["diary"]) as (site, door), Node(site.url, agents={"diary": diary}) as node:
        assert (await node.describe("diary")).behavior_for(Ask).history is None
        for route in OPENAI_ROUTES:
            assert_refused(await door.post(route, "hello", {"X-Chat-Id": "7"}, agent="diary"))
        for fields in ({"history": {}}, {"systemMessages": ["Be brief."]}):
            assert_refused(await door.http.post("/agents/diary/chat", json={"text": "hi", "session": "7", **fields}))
        assert_refused(await door.http.get("/v1/models/diary"))
        assert (diary.questions, await list_sessions(node.transport, node.subjects.realm)) == ([], ())
        assert await (await Bucket.open(node, "agentbus-gateway")).entries(">") == ()


async def test_refused_idempotency_key_works_after_the_declaration():
    diary, key = Diary(), {"Idempotency-Key": "1"}
    async with office(agents=["diary"]) as (site, door), Node(site.url, agents=[diary]):
        assert_refused(await door.post("chat", "hello", key, agent="diary"))
        diary.reads_history = True
        await door.http.get("/v1/models")  # This refreshes the gateway's description of the agent.
        assert "Noted." in (await door.post("chat", "hello", key, agent="diary")).text
    assert diary.questions == ["hello"]


@pytest.mark.parametrize("route", ["http stream", "mcp", "a2a", "a2a stream"])
async def test_protocol_without_a_history_needs_no_declaration(route):
    diary = Diary()
    async with office(agents=["diary"]) as (site, door), Node(site.url, agents=[diary]):
        assert "Noted." in (await door.post(route, "hello", agent="diary", session="7")).text
    assert diary.questions == ["hello"]


async def test_question_without_a_session_name_stores_no_session():
    async with office(agents=["diary"]) as (site, door), Node(site.url, agents=[Diary()]) as node:
        assert "Noted." in (await door.post("mcp", "hello", agent="diary")).text
        assert await list_sessions(node.transport, node.subjects.realm) == ()
