"""Conversations go on with the error formats and the rules of common servers."""

import asyncio
import json
import re

import pytest

from agentbus.conversations import Budget, Model
from agentbus.conversations._chat_types import Call, Said
from agentbus.conversations.models._openai_client import LARGEST_EVENT
from agentbus.conversations.models._scripted_server import Chunk, Fault
from agentbus.errors import AnswerCutOff, ModelRefused

from .test_budgeted_calls import BUDGET, limit_of
from .world import chatting, in_order, refusal

CONTEXT = 1000
TOO_LONG = "The input token count (1200) exceeds the maximum number of tokens allowed (1000)."


def words(messages):
    return sum(len(message["content"].split()) for message in messages)


@pytest.mark.parametrize(
    "body",
    [
        [{"error": {"code": 400, "message": TOO_LONG, "status": "INVALID_ARGUMENT"}}],
        {"object": "error", "message": TOO_LONG},
        {"error": TOO_LONG},
        {"detail": TOO_LONG},
        {"error": {"message": "Provider returned error", "metadata": {"raw": json.dumps({"message": TOO_LONG})}}},
        TOO_LONG,
    ],
    ids=["list", "flat", "string", "detail", "passed-on", "text"],
)
async def test_overflow_is_recognized_in_any_error_body(body):
    fault = Fault(status=400, body=body if isinstance(body, str) else json.dumps(body))
    async with chatting(lambda messages, tools: fault if words(messages) > CONTEXT else "fine") as chat:
        assert [await chat.ask("word " * 400) for _ in range(3)] == ["fine"] * 3
        with pytest.raises(ModelRefused, match="input token count"):
            await chat.ask("word " * 1200)


@pytest.mark.parametrize(
    "message",
    [
        "This model's maximum context length is 1000 tokens. However, you requested {limit} output tokens and your"
        " prompt contains at least {counted} input tokens, for a total of at least 1001 tokens.",
        "You passed {counted} input tokens and requested {limit} output tokens. However, the model's context length is"
        " only 1000 tokens.",
    ],
    ids=["at-least", "you-passed"],
)
@pytest.mark.parametrize("options", [{}, {"budget": Budget("all", tokens=10**6)}, {"longest": 900}])
async def test_server_that_stops_counting_at_its_context_answers(message, options):
    def script(messages, tools):
        limit = limit_of(chat.server.requests[-1])
        if limit > CONTEXT:
            return refusal(f"max_tokens={limit} cannot be greater than max_model_len={CONTEXT}.")
        if words(messages) + limit > CONTEXT:
            return refusal(message.format(limit=limit, counted=CONTEXT - limit + 1))
        return "fine"

    async with chatting(script, **options) as chat:
        assert await chat.ask("word " * 400) == "fine"
        assert len(chat.server.requests) <= 3
        assert [await chat.ask("word " * 400) for _ in range(2)] == ["fine"] * 2


async def test_exclusive_upper_bound_of_the_limit_is_remembered():
    def script(messages, tools):
        complaint = "maxOutputTokens: the supported range is from 1 (inclusive) to 8193 (exclusive)"
        return refusal(complaint) if limit_of(chat.server.requests[-1]) > 8192 else "fine"

    async with chatting(script, budget=BUDGET) as chat:
        await chat.ask("one")
        await chat.ask("two")
        assert list(map(limit_of, chat.server.requests)) == [16_384, 8192, 8192]


@pytest.mark.parametrize(
    "complaint", ["Tool call id must have a length of 9", "'messages[1].tool_calls[0].id': too long"]
)
async def test_ids_of_another_model_are_replaced_for_a_server_that_refuses_them(complaint):
    def script(messages, tools):
        ids = [call["id"] for message in messages for call in message.get("tool_calls", ())]
        return "fine" if all(re.fullmatch("[a-zA-Z0-9]{9}", each) for each in ids) else refusal(complaint)

    calls = (Call("call_0", "look", "{}"), Call("x" * 60, "look", "{}"))
    async with chatting(script) as chat:
        results = [Said("tool", "found", call_id=call.id) for call in calls]
        await chat.add(Said("user", "Look."), Said("assistant", "", calls), *results, Said("assistant", "Found."))
        assert [await chat.ask("And?") for _ in range(2)] == ["fine"] * 2
        assert len(chat.server.requests) == 3
        assert (await chat.stored())[1].calls == calls


@pytest.mark.parametrize(
    "complaint",
    [
        "Missing `reasoning_content` field in the assistant message at message index 1.",
        "The `reasoning_content` in the thinking mode must be passed back to the API.",
    ],
    ids=["missing", "passed-back"],
)
async def test_reasoning_is_added_to_answers_that_lack_it_if_the_server_demands_it(complaint):
    def reasoning(messages):
        return [message.get("reasoning_content") for message in messages if message["role"] == "assistant"]

    def script(messages, tools):
        return [Chunk(delta={"reasoning_content": "Hm."}), "fine"] if all(reasoning(messages)) else refusal(complaint)

    async with chatting(script) as chat:
        await chat.add(Said("user", "Hello."), Said("assistant", "An answer of another model."))
        assert [await chat.ask("And?") for _ in range(2)] == ["fine"] * 2
        assert reasoning(chat.server.requests[-1]["messages"]) == [" ", "Hm."]
        assert len(chat.server.requests) == 3


def forbidden(*place, value):
    detail = {"type": "extra_forbidden", "loc": ["body", *place], "msg": "Extra inputs are not permitted"}
    return Fault(status=422, body=json.dumps({"object": "error", "message": {"detail": [{**detail, "input": value}]}}))


async def test_reasoning_that_a_refusal_quotes_is_not_taken_for_an_overflow():
    thought = "The user asks about my context window."

    def script(messages, tools):
        if thought in str(messages):
            return forbidden("messages", 1, "assistant", "reasoning_content", value=thought)
        return [Chunk(delta={"reasoning_content": thought}), "fine"]

    async with chatting(script) as chat:
        await chat.ask("one")
        await chat.ask("two")
        assert chat.sent == ["one", "fine", "two"]


async def test_refused_setting_is_named_in_the_error():
    async with chatting(in_order(forbidden("top_k", value=5)), settings={"top_k": 5}) as chat:
        with pytest.raises(ModelRefused, match=r"top_k.*Extra inputs are not permitted"):
            await chat.ask("one")


async def test_unsupported_input_is_a_refusal_also_with_status_500():
    body = json.dumps({"error": {"code": 500, "message": "image input is not supported"}})
    async with chatting(in_order(Fault(status=500, body=body, headers={"x-should-retry": "false"}))) as chat:
        with pytest.raises(ModelRefused, match="image input"):
            await chat.ask("one")


@pytest.mark.parametrize("piece", [b"x", b"x" * 30_000 + b"\ndata: "], ids=["line", "event"])
async def test_endless_chunk_is_cut_off(piece):
    closed = asyncio.Event()

    async def serve(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        writer.write(b'data: {"choices": [{"delta": {"content": "Start"}}]}\n\ndata: ')
        try:
            for _ in range(8 * LARGEST_EVENT >> 16):
                writer.write(piece * ((1 << 16) // len(piece)))
                await writer.drain()
        except ConnectionError:
            closed.set()
        finally:
            writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server, chatting() as chat:
        endless = Model("any", url=f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1")
        async with chat.session() as session:
            with pytest.raises(AnswerCutOff, match="did not end within 8 MiB"):
                await endless.ask(session, "one")
        await closed.wait()
        await chat.ask("go on")
        assert chat.sent == ["one", "Start", "go on"]
