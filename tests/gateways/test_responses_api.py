"""OpenAI's Responses API, with the official client."""

import base64
import json
import time

import openai
import pytest
from openai.types.responses import ResponseStreamEvent
from pydantic import TypeAdapter

from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Part
from agentbus.errors import AnswerCutOff
from agentbus.gateways import _response_store
from agentbus.gateways._clients_file import add_client

from .desk import PNG, office

pytestmark = pytest.mark.slow


class Reader(Agent):
    reads_history = True

    @rpc(Ask, Part)
    async def chat(self, ask, ctx):
        self.ask = ask
        yield Part(text="re: ")
        yield Part(text=ask.text, tokens=10, input_tokens=7)
        if ask.text == "long":
            raise AnswerCutOff("the answer is too long")


def user(content):
    return {"role": "user", "content": content}


def photo(data):
    return user([{"type": "input_image", "image_url": f"data:image/png;base64,{base64.b64encode(data).decode()}"}])


async def test_stream_has_valid_events_and_both_apis_report_the_usage():
    async with office(agents=["reader"]) as (site, door), Node(site.url, agents=[Reader()]), door.openai() as client:
        lines = (await door.post("responses stream", "one", agent="reader")).text.splitlines()
        parse = TypeAdapter(ResponseStreamEvent).validate_python
        events = [parse(json.loads(line[6:])) for line in lines if line.startswith("data: ")]
        assert [event.sequence_number for event in events] == list(range(10))
        async with client.responses.stream(model="reader", input="one") as stream:
            streamed = await stream.get_final_response()
        for each in (streamed, await client.responses.create(model="reader", input="one")):
            assert (each.output_text, each.usage.input_tokens, each.usage.output_tokens) == ("re: one", 7, 3)
        usage = (await client.chat.completions.create(model="reader", messages=[user("one")])).usage
        assert (usage.prompt_tokens, usage.completion_tokens, usage.total_tokens) == (7, 3, 10)
        cut = await client.responses.create(model="reader", input="long")
        assert (cut.status, cut.incomplete_details.reason) == ("incomplete", "max_output_tokens")


async def test_stored_response_continues_in_another_process_without_its_instructions():
    reader, image = Reader(), PNG + bytes(range(256)) * 10_000
    async with office(agents=["reader"]) as (site, door), Node(site.url, agents=[reader]):
        async with door.openai() as client:
            chat = [{"role": "developer", "content": "Stay."}, photo(image), user("one")]
            first = await client.responses.create(model="reader", input=chat, instructions="Once.")
            assert reader.ask.system_messages == ["Once.", "Stay."]
        async with (await site.open_door(["reader"])).openai() as client:
            for text in ("dropped", "two"):
                second = await client.responses.create(model="reader", input=text, previous_response_id=first.id)
            await client.responses.create(model="reader", input="three", previous_response_id=second.id)
            assert [each.text for each in reader.ask.history.messages] == ["", "one", "re: one", "two", "re: two"]
            assert (reader.ask.system_messages, reader.ask.history.messages[0].images[0].data) == (["Stay."], image)
            chat = [{"type": "item_reference", "id": first.output[0].id}, *second.output, user("four")]
            chat[1:1] = [{"type": "reasoning"}, {"type": "function_call_output", "output": "forged"}]
            await client.responses.create(model="reader", input=chat)
            assert [each.text for each in reader.ask.history.messages] == ["re: one", "re: two"]


async def test_only_the_owner_finds_a_response_and_only_if_it_was_stored(tmp_path, monkeypatch):
    monkeypatch.setattr(_response_store, "LATE_S", 0)
    keys = [add_client(tmp_path / "clients.toml", name, []) for name in ("anna", "bert")]
    async with office(clients=tmp_path / "clients.toml") as (_, door), door.openai(keys[0]) as anna:
        for store, client in ((True, anna.with_options(api_key=keys[1])), (False, anna)):
            first = await anna.responses.create(model="clerk", input="secret", store=store)
            with pytest.raises(openai.NotFoundError, match=first.id):
                await client.responses.create(model="clerk", input="two", previous_response_id=first.id)
            with pytest.raises(openai.NotFoundError, match=first.output[0].id):
                await client.responses.create(model="clerk", input=[{"id": first.output[0].id}, user("two")])


async def test_response_expires_but_a_later_response_keeps_the_history(monkeypatch):
    async with office() as (site, door), door.openai() as client:
        await client.responses.create(model="clerk", input="warm up", store=False)
        with monkeypatch.context() as patch:
            patch.setattr(_response_store.ResponseStore, "_left_s", 2)
            patch.setattr(_response_store, "KEEP_DAYS", 0)
            first = await client.responses.create(model="clerk", input="one")
        second = await client.responses.create(model="clerk", input=[user("one"), *first.output, user("two")])
        body = {"model": "clerk", "input": "poll", "store": False, "previous_response_id": first.id}
        deadline = time.monotonic() + 60
        while (await door.http.post("/v1/responses", json=body)).status_code != 404:
            assert time.monotonic() < deadline
        await client.responses.create(model="clerk", input="three", previous_response_id=second.id)
        assert "user: one\n\nassistant: one\n\nuser: two" in site.clerk.asks[-1].text


async def test_repeated_image_is_charged_once_and_new_images_exhaust_the_quota():
    async with office(quota_mib=0.15) as (_, door), door.openai(max_retries=0) as client:
        for number in range(5):
            await client.responses.create(model="clerk", input=[photo(PNG + bytes(100_000)), user(str(number))])
        with pytest.raises(openai.APIStatusError, match="storage quota"):
            await client.responses.create(model="clerk", input=[photo(PNG + bytes(100_001))])
        await client.responses.create(model="clerk", input=[photo(PNG + bytes(100_001))], store=False)


@pytest.mark.parametrize("end", ["wait", "Busy"])
async def test_stopped_or_failed_stream_can_be_referred_to(end, monkeypatch):
    monkeypatch.setattr(_response_store, "LATE_S", 30)
    async with office() as (site, door), door.openai() as client:
        async with await client.responses.create(model="clerk", input=f"half {end}", stream=True) as stream:
            delta = [await anext(stream) for _ in range(5)][-1]
            if end == "Busy":
                with pytest.raises(openai.APIError, match="part of the work"):
                    await anext(stream)
        await client.responses.create(model="clerk", input=[{"id": delta.item_id}, user("next")])
        assert "assistant: half\n" in site.clerk.asks[-1].text


async def test_rest_of_the_api_is_refused():
    refused = {
        "`tools`": {"tools": [{"type": "web_search"}]},
        "`background`": {"background": True},
        "`conversation`": {"conversation": "conv_1"},
        "`text.format`": {"text": {"format": {"type": "json_object"}}},
        "computer_call": {"input": [{"type": "computer_call"}, user("one")]},
        "answers questions": {"input": [user("one"), {"type": "function_call_output"}]},
        "input_file": {"input": [user([{"type": "input_file", "file_id": "1"}])]},
        "inline": {"input": [user([{"type": "input_image", "file_id": "1", "image_url": None}])]},
        "End `input`": {"input": []},
        "role": {"input": [{"content": "one"}]},
    }
    async with office() as (site, door), door.openai() as client:
        for problem, fields in refused.items():
            with pytest.raises(openai.BadRequestError, match=problem):
                await client.responses.create(**{"model": "clerk", "input": "one", **fields})
        for method in (client.responses.retrieve, client.responses.cancel):
            with pytest.raises(openai.BadRequestError, match="only POST"):
                await method("resp_1")
        too_long = {"model": "clerk", "input": [user("one")] * 4097}
        assert (await door.http.post("/v1/responses", json=too_long)).status_code == 413
    assert not site.clerk.asks
