"""The official OpenAI client and plain HTTP with the gateway."""

import asyncio
import json

import jsonschema
import openai
import pytest
from google.protobuf import descriptor_pb2, json_format, struct_pb2, wrappers_pb2
from hypothesis import given
from hypothesis import strategies as st

from agentbus.errors import SchemaMismatch
from agentbus.gateways._http_messages import _parse
from agentbus.gateways._json_schema import SchemaSet

from .shop import Till, events, served


def chat_client(gateway):
    return openai.AsyncOpenAI(base_url=f"{gateway.url}/v1", api_key="unused", max_retries=0)


async def test_models_answer_whole_and_streamed():
    async with served() as site, chat_client(site.gateway) as client:
        assert [model.id async for model in client.models.list()] == ["shop", "stall"]
        asked = {"model": "stall", "messages": [{"role": "user", "content": [{"type": "text", "text": "a b"}]}]}
        assert (await client.chat.completions.create(**asked)).choices[0].message.content == "a b "
        chunks = [chunk.choices[0] async for chunk in await client.chat.completions.create(**asked, stream=True)]
        assert [(each.delta.content, each.finish_reason) for each in chunks] == [
            ("a ", None),
            ("b ", None),
            (None, "stop"),
        ]


async def test_chat_errors_reach_the_client():
    async with served() as site, chat_client(site.gateway) as client:

        async def stream(content, model="stall", role="user"):
            messages = [{"role": role, "content": content}]
            return [_ async for _ in await client.chat.completions.create(model=model, messages=messages, stream=True)]

        for kind, arguments in (
            (openai.PermissionDeniedError, ["refuse"]),
            (openai.NotFoundError, ["hello", "till"]),
            (openai.NotFoundError, ["hello", "approvals"]),
            (openai.BadRequestError, ["hello", "stall", "assistant"]),
            (openai.BadRequestError, [[{"type": "image_url"}]]),
            (openai.BadRequestError, [5]),
        ):
            with pytest.raises(kind):
                await stream(*arguments)
        with pytest.raises(openai.APIError, match="we are closed"):
            await stream("late refuse")


async def test_behavior_takes_and_returns_the_json_that_openapi_describes():
    item = {"item_name": "boat", "cents": 5, "weight": "NaN", "size": "LARGE", "photo": "AAE=", "stock": {"-1": "a"}}
    async with served() as site:
        answer = (await site.http.post("/agents/till/echo", json={**item, "made": "2026-01-01T00:00:00Z"})).json()
        document = (await site.http.get("/openapi.json")).json()
    assert (answer["itemName"], answer["cents"]) == ("boat", "5")
    assert list(document["paths"]) == ["/agents/shop/chat", "/agents/stall/chat", "/agents/till/echo"]
    operation = document["paths"]["/agents/till/echo"]["post"]
    assert operation["description"] == "Returns the item."
    assert set(answer) <= set(document["components"]["schemas"]["till.gateway_test.Item"]["properties"])
    for part in (operation["requestBody"], operation["responses"]["200"]):
        jsonschema.validate(answer, {**part["content"]["application/json"]["schema"], **document})


async def test_http_errors_have_their_code_as_status():
    async with served(["stall", "till", "late"]) as site:
        for path, body, status in (
            ("till/echo", "{", 400),
            ("till/echo", b"\xff", 400),
            ("till/echo", "[]", 400),
            ("till/echo", '{"colour": 1}', 400),
            ("till/echo", '{"weight": true}', 400),
            ("till/echo", '{"itemName": "\\ud800"}', 400),
            ("stall/chat", '{"text": "refuse"}', 403),
            ("stall/chat", '{"attachments": [{"cid": "bafy"}]}', 403),
            ("stall/call_tool", "{}", 404),
            ("shop/chat", "{}", 404),
            ("late/echo", "{}", 503),
        ):
            response = await site.http.post(f"/agents/{path}", content=body)
            assert (response.status_code, response.json()["error"]["code"]) == (status, status), body
        assert (await site.http.get("/agents/till/echo")).status_code == 405
        await site.node.add(Till(), name="late")
        assert (await site.http.post("/agents/late/echo", json={"itemName": "x" * 99_999})).status_code == 200


async def test_parts_are_events_and_a_late_error_ends_them():
    async with served() as site:
        response = await site.http.post("/agents/stall/chat", json={"text": "one refuse"})
    assert "event: error\n" in response.text
    first, last = events(response)
    assert (first, last["error"]["type"]) == ({"text": "one "}, "Refused")


async def test_events_have_no_unicode_line_breaks():
    session = "a\u2028b\u2029c\x85d"
    ask = {"text": "who", "session": session}
    call = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "ask_stall", "arguments": ask}}
    message = {"messageId": "1", "contextId": session, "role": "ROLE_USER", "parts": [{"text": "who"}]}
    bodies = {"/agents/stall/chat": ask, "/mcp": call, "/a2a/stall/message:stream": {"message": message}}
    async with served() as site:
        for path, body in bodies.items():
            response = await site.http.post(path, json=body, headers={"A2A-Version": "1.0"})
            assert f"gateway/{session}" in json.dumps(events(response), ensure_ascii=False)


async def test_unknown_path_names_the_known_ones():
    async with served() as site:
        response = await site.http.post("/chat/completions", json={})
    assert response.status_code == 404
    assert "/v1/chat/completions" in response.json()["error"]["message"]


@pytest.mark.parametrize("stream", [False, True])
async def test_client_that_leaves_cancels_the_turn(stream):
    body = {"model": "stall", "stream": stream, "messages": [{"role": "user", "content": "hang"}]}
    async with served() as site:
        call = asyncio.create_task(site.http.post("/v1/chat/completions", json=body))
        await site.stall.hanging.wait()
        call.cancel()
        await asyncio.wait([call])
        assert await site.stall.cancelled.wait()


@given(st.sampled_from([-(2**63), 0, 2**63, 2**64]), st.integers(-(10**19), 10**19) | st.integers(-20, 20))
def test_schema_accepts_exactly_the_64_bit_integers(base, offset):
    for kind, valid in ((wrappers_pb2.Int64Value, range(-(2**63), 2**63)), (wrappers_pb2.UInt64Value, range(2**64))):
        schema = SchemaSet("a", request=False).message(kind.DESCRIPTOR)
        assert jsonschema.Draft202012Validator(schema).is_valid(str(base + offset)) is (base + offset in valid)


def test_well_known_and_recursive_types_are_read():
    assert _parse(wrappers_pb2.StringValue, b'"Ada"').value == "Ada"
    assert json_format.MessageToDict(_parse(struct_pb2.Struct, b'{"a": [null]}')) == {"a": [None]}
    assert _parse(descriptor_pb2.DescriptorProto, b'{"nestedType": [{"name": "a"}]}').nested_type[0].name == "a"
    with pytest.raises(SchemaMismatch, match="required field"):
        _parse(descriptor_pb2.UninterpretedOption.NamePart, b"{}")
