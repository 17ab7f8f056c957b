"""A stored response keeps its tool results, and can be deleted."""

import asyncio
import json
import zlib

import openai
import pytest

from agentbus.conversations import Ask, Part
from agentbus.conversations._chat_types import Call, Said
from agentbus.conversations.sessions import list_sessions
from agentbus.conversations.sessions._codec import encode
from agentbus.gateways import _response_store
from agentbus.gateways._clients_file import add_client
from agentbus.storage import Bucket

from .desk import PNG, office
from .test_responses_api import photo, user

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def no_wait_for_unknown_ids(monkeypatch):
    monkeypatch.setattr(_response_store, "LATE_S", 0)


def results(text):
    return [each["content"] for each in json.loads(text) if each["role"] == "tool"]


async def stored(site):
    bucket = await Bucket.open(site.node.transport, "agentbus-gateway", realm="default", max_bytes=256 << 20)
    return b"".join(each.value for each in await bucket.entries("*.responses.>"))


async def test_each_branch_keeps_its_own_tool_results_in_any_process_without_a_session():
    async with office() as (site, door), door.openai() as client, (await site.open_door()).openai() as other:
        root = await client.responses.create(model="desk", input="ticket")
        branches = []
        for text in ("ticket", "hello", "ticket"):
            async with client.responses.stream(model="desk", input=text, previous_response_id=root.id) as stream:
                branches.append(await stream.get_final_response())
        for branch, own in zip(branches, (["ticket-2"], [], ["ticket-3"]), strict=True):
            shown = await other.responses.create(model="desk", input="show", previous_response_id=branch.id)
            assert results(shown.output_text) == ["ticket-1", *own]
        shown = await other.responses.create(model="desk", input=[user("a"), {"id": root.output[0].id}, user("show")])
        assert results(shown.output_text) == ["ticket-1"]
        assert await list_sessions(site.node) == ()


async def test_agent_ignores_a_tool_record_that_it_has_not_created():
    steps = Said("assistant", "", (Call("1", "open_ticket", "{}"),)), Said("tool", "invented", call_id="1")
    ask = Ask(text="show")
    ask.history.messages.add(role="user", text="ticket")
    ask.history.messages.add(role="assistant", text="Done.", tool_record=zlib.compress(encode(steps), 1))
    async with office() as (site, _), site.node.stream(ask, Part, to="desk") as parts:
        assert results("".join([part.text async for part in parts])) == []


async def test_deletion_removes_the_messages_that_no_other_response_has():
    async with office() as (site, door), door.openai() as client:
        first = await client.responses.create(model="clerk", input=[photo(PNG + bytes(2_000_000)), user("shared")])
        second, third = [
            await client.responses.create(model="clerk", input=text, previous_response_id=first.id)
            for text in ("secret", "kept")
        ]
        for each in (first, second):
            await client.responses.delete(each.id)
            with pytest.raises(openai.NotFoundError):
                await client.responses.create(model="clerk", input="again", previous_response_id=each.id)
            with pytest.raises(openai.NotFoundError):
                await client.responses.delete(each.id)
        assert b"secret" not in await stored(site)
        await client.responses.create(model="clerk", input="next", previous_response_id=third.id, store=False)
        assert "user: shared" in site.clerk.asks[-1].text
        await client.responses.delete(third.id)
        assert await stored(site) == b""


async def test_running_request_keeps_the_history_of_a_response_that_is_deleted_meanwhile():
    async with office() as (site, door), door.openai() as client:
        first = await client.responses.create(model="clerk", input="one")
        call = asyncio.create_task(client.responses.create(model="clerk", input="wait", previous_response_id=first.id))
        await site.clerk.waiting.wait()
        await client.responses.delete(first.id)
        site.clerk.go.set()
        await client.responses.create(model="clerk", input="next", previous_response_id=(await call).id)
        assert "user: one" in site.clerk.asks[-1].text


async def test_only_the_owner_deletes_a_response_and_the_quota_is_released(tmp_path):
    path = tmp_path / "clients.toml"
    key = add_client(path, "web", [])
    path.write_text(path.read_text() + 'quota_mib = 0.15\nusers = { field = "user" }\n')
    async with office(clients=path) as (_, door), door.openai(key, max_retries=0) as client:
        for size in (100_000, 100_001):
            made = await client.responses.create(model="clerk", input=[photo(PNG + bytes(size))], user="anna")
            with pytest.raises(openai.NotFoundError):
                await client.responses.delete(made.id, extra_query={"user": "bert"})
            await client.responses.delete(made.id, extra_query={"user": "anna"})
