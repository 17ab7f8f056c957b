"""The scripted server, as other clients and the shell see it."""

from __future__ import annotations

import asyncio
import json
import sys

import pytest
from openai import AsyncOpenAI

from agentbus.conversations._chat_types import Call, Said, Usage
from agentbus.conversations.models import Model
from agentbus.conversations.models import _scripted_server as scripted_server
from agentbus.conversations.models._scripted_server import Chunk, Fault, ScriptedServer
from agentbus.errors import AnswerBroken, ModelUnavailable

from .asking import LOOKUP, answer, served


async def sent(url: str, request: bytes) -> tuple[int, str]:
    """The status and the body of the answer to these bytes."""
    port = int(url.split(":")[2].partition("/")[0])
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    head, _, body = (await reader.read()).decode().partition("\r\n\r\n")
    writer.close()
    await writer.wait_closed()
    return int(head.split()[1]), body


async def test_scripted_server_answers_without_a_stream() -> None:
    async with ScriptedServer(
        lambda messages, tools: ["Hello you", Call("a", "f", "{}"), Usage(2, 3)], strict=True
    ) as server:
        async with AsyncOpenAI(base_url=server.url, api_key="none") as client:
            whole = await client.chat.completions.create(model="any", messages=[{"role": "user", "content": "Hi"}])
        assert whole.usage is not None
        assert (whole.choices[0].message.content, whole.usage.total_tokens) == ("Hello you", 5)
        assert whole.choices[0].finish_reason == "tool_calls"


async def test_scripted_server_repeats_what_it_is_told_and_calls_tools() -> None:
    async with served() as (_, model):
        asked = Said("user", 'lookup {"query": "tea"}\nlookup {"query": "milk"}')
        calls = [piece for piece in await answer(model, [asked], [LOOKUP]) if isinstance(piece, Call)]
        assert [call.arguments for call in calls] == ['{"query": "tea"}', '{"query": "milk"}']
        results = [Said("tool", "hot", call_id=call.id) for call in calls]
        told = await answer(model, [asked, Said("assistant", "", tuple(calls)), *results])
        assert "".join(piece for piece in told if isinstance(piece, str)) == "The tool said: hot"


async def test_scripted_server_fails_on_request_once() -> None:
    async with served() as (_, model):
        cut = [Said("user", "cut")]
        with pytest.raises(AnswerBroken):
            await answer(model, cut)
        assert (await answer(model, cut))[:2] == ["You", " said:"]


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET /v1/models HTTP/1.1\r\n\r\n", 404),
        (b"POST /v1/chat/completions HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", 411),
        (b"POST /v1/chat/completions HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n", 413),
        (b"POST /v1/chat/completions HTTP/1.1\r\nContent-Length: 2\r\n\r\n{}", 400),
        (b"POST /v1/chat/completions HTTP/1.1\r\nContent-Length: 2\r\n\r\nhi", 400),
    ],
)
async def test_scripted_server_says_what_it_does_not_take(request_: bytes, status: int) -> None:
    async with ScriptedServer(strict=True) as server:
        answered, body = await sent(server.url, request_)
    assert answered == status
    assert json.loads(body)["error"]["message"]


async def test_scripted_server_reports_a_script_that_raises() -> None:
    async with served(lambda messages, tools: str(1 // 0)) as (server, model):
        with pytest.raises(ModelUnavailable, match="the script failed: ZeroDivisionError"):
            await answer(model)
        assert len(server.requests) == 1


async def test_scripted_server_breaks_off_where_nothing_was_streamed() -> None:
    async with ScriptedServer(lambda messages, tools: Fault(), strict=True) as server:
        body = b'{"messages": [{"role": "user", "content": "Hi"}]}'
        head = b"POST /v1/chat/completions HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % len(body)
        with pytest.raises(IndexError):  # no answer at all
            await sent(server.url, head + body)


@pytest.mark.slow
async def test_scripted_server_runs_from_the_shell() -> None:
    process = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        scripted_server.__name__,
        "--port",
        "0",
        "--pause",
        "0",
        "--strict",
        stdout=asyncio.subprocess.PIPE,
    )
    assert process.stdout is not None
    url = (await process.stdout.readline()).decode().strip()
    model = Model("any", url=url, key="none").open()
    assert "".join(piece for piece in await answer(model) if isinstance(piece, str)) == "You said: Hello"
    await model.aclose()
    process.terminate()
    await process.communicate()


async def posted(server, messages):
    body = json.dumps({"messages": messages, "stream": True}).encode()
    return await sent(
        server.url, b"POST /v1/chat/completions HTTP/1.1\r\nContent-Length: %d\r\n\r\n" % len(body) + body
    )


def calling(*ids, name="lookup", arguments="{}"):
    calls = [{"id": id_, "type": "function", "function": {"name": name, "arguments": arguments}} for id_ in ids]
    return {"role": "assistant", "content": None, "tool_calls": calls}


def result(id_):
    return {"role": "tool", "tool_call_id": id_, "content": ""}


SYSTEM = {"role": "system", "content": "Be brief."}
USER = {"role": "user", "content": "Hello you"}
ASSISTANT = {"role": "assistant", "content": "Hello"}
IMAGE = {"role": "user", "content": [{"type": "image_url", "image_url": {"url": "data:image/png;base64,AA=="}}]}


@pytest.mark.parametrize(
    "messages",
    [
        [USER],
        [SYSTEM, USER, ASSISTANT, IMAGE],
        [USER, calling("a", "b"), result("b"), result("a"), calling("a"), result("a")],
        [USER, calling("a"), result("a"), ASSISTANT, USER],
    ],
)
async def test_strict_server_accepts_a_valid_history(messages):
    async with ScriptedServer(strict=True) as server:
        assert (await posted(server, messages))[0] == 200
    assert not server.refused


@pytest.mark.parametrize(
    ("messages", "reason"),
    [
        ([], "the last message must"),
        ([USER, ASSISTANT], "the last message must"),
        ([ASSISTANT, USER], "cannot come first"),
        ([USER, USER], "must alternate"),
        ([USER, ASSISTANT, ASSISTANT, USER], "must alternate"),
        ([USER, calling("a"), result("a"), USER], "'user' cannot follow the role 'tool'"),
        ([SYSTEM, SYSTEM, USER], "'system' cannot follow"),
        ([USER, ASSISTANT, SYSTEM, USER], "'system' cannot follow"),
        ([USER, {"role": "assistant", "content": " "}, USER], "must not be empty"),
        ([{"role": "user", "content": [{"type": "text", "text": ""}]}], "must not be empty"),
        ([USER, {**ASSISTANT, "tool_calls": []}, USER], "empty list"),
        ([USER, calling("a"), USER], "'a' has no result"),
        ([USER, calling("a", "b"), result("a")], "'b' has no result"),
        ([USER, ASSISTANT, result("a")], "answers no open tool call"),
        ([USER, calling("a"), result("a"), result("a")], "answers no open tool call"),
        ([USER, calling("a"), {**result("a"), "content": None}], "needs content"),
        ([USER, calling("a", "a"), result("a"), result("a")], "an id of its own"),
        ([USER, calling(""), result("")], "an id of its own"),
        ([USER, calling("a", name=""), result("a")], "has no name"),
        ([USER, calling("a", arguments="[]"), result("a")], "not a JSON object"),
        ([USER, calling("a", arguments="[" * 100_000), result("a")], "not a JSON object"),
        ([{"role": "user", "content": "\ud83d"}], "surrogate"),
        ([{"content": "Hello"}], "not in the form"),
    ],
)
async def test_strict_server_refuses_what_real_servers_refuse(messages, reason):
    async with ScriptedServer(strict=True) as server:
        status, body = await posted(server, messages)
    assert status == 400
    assert list(server.refused) == [json.loads(body)["error"]["message"]]
    assert reason in server.refused[0]


async def test_scripted_server_accepts_any_history_by_default():
    async with ScriptedServer() as server:
        assert (await posted(server, [USER, USER]))[0] == 200


async def test_scripted_server_refuses_more_than_its_context():
    async with ScriptedServer(strict=True, context=2) as server:
        assert (await posted(server, [USER]))[0] == 200
        status, body = await posted(server, [SYSTEM, USER])
    assert (status, json.loads(body)["error"]["code"]) == (400, "context_length_exceeded")
    assert not server.refused


@pytest.mark.parametrize("usage", [{}, {"total_tokens": 9, "completion_tokens_details": {"reasoning_tokens": 7}}])
async def test_scripted_server_sends_a_chunk_as_it_is(usage):
    delta = {"reasoning_content": "Let me think."}
    async with ScriptedServer(lambda messages, tools: Chunk(delta=delta, usage=usage), strict=True) as server:
        _, body = await posted(server, [USER])
    first, *_, last = [json.loads(line[6:]) for line in body.splitlines() if line.startswith("data: {")]
    assert (first["choices"][0]["delta"], last["usage"]) == (delta, usage or None)
