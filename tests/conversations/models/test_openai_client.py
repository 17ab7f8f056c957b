"""Models behind an OpenAI-compatible server: the official client and a real server."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from agentbus._support._retry_after import retry_after_of
from agentbus.conversations._chat_types import Call, Said, Usage
from agentbus.conversations.models import Model
from agentbus.conversations.models import _openai_client as openai
from agentbus.conversations.models._function_model import Function
from agentbus.conversations.models._scripted_server import Fault, ScriptedServer
from agentbus.errors import (
    AnswerBroken,
    AnswerCutOff,
    AnswerFiltered,
    ConfigurationError,
    ModelRefused,
    ModelUnavailable,
)
from harness.waiting import until

from .asking import HELLO, KEY, LOOKUP, answer, served

AT_ONCE = {"retry-after-ms": "1"}


def first_failing(*faults: Fault) -> Function:
    """A script whose first answers are these."""
    left = iter(faults)

    def script(messages: list[Any], tools: list[Any]) -> object:
        return next(left, "Well")

    return script


async def test_openai_streams_text_and_then_tells_the_usage() -> None:
    async with served(lambda messages, tools: ["Hello", " to you", Usage(7, 3)]) as (server, model):
        assert await answer(model) == ["Hello", " to", " you", Usage(7, 3)]
    request = server.requests[0]
    assert request["messages"] == [{"role": "system", "content": "Be brief."}, {"role": "user", "content": "Hello"}]
    assert request["model"] == "any"
    assert "tools" not in request


async def test_openai_puts_the_pieces_of_several_calls_together() -> None:
    calls = [Call("a", "lookup", '{"query": "tea"}'), Call("b", "lookup", '{"query": "milk"}')]
    async with served(lambda messages, tools: ["Let me see.", *calls]) as (server, model):
        heard = await answer(model, offers=[LOOKUP])
        assert heard[-2:] == calls
        said = (*HELLO, Said("assistant", "", tuple(calls)), *(Said("tool", "hot", call_id=name) for name in "ba"))
        await answer(model, said, [LOOKUP])
    assert server.requests[0]["tools"][0]["function"]["name"] == "lookup"
    asked, _, result = server.requests[1]["messages"][-3:]
    assert [call["id"] for call in asked["tool_calls"]] == ["a", "b"]
    assert result == {"role": "tool", "tool_call_id": "a", "content": "hot"}


async def test_openai_gives_back_wrong_arguments_in_a_form_that_servers_accept() -> None:
    async with served() as (server, model):
        await answer(
            model, (*HELLO, Said("assistant", "", (Call("a", "lookup", '{"query": '),)), Said("tool", "", call_id="a"))
        )
    function = server.requests[0]["messages"][-2]["tool_calls"][0]["function"]
    assert function["arguments"] == '{"not_an_object": "{\\"query\\": "}'


@pytest.mark.parametrize(
    "fault",
    [
        Fault(status=429, headers=AT_ONCE),
        Fault(status=500, headers={"Retry-After": "0.001"}),
        Fault(status=400, headers={"x-should-retry": "true", **AT_ONCE}),
    ],
    ids=lambda fault: str(fault.status),
)
async def test_openai_asks_again_as_the_response_says(fault: Fault) -> None:
    async with served(first_failing(fault, fault)) as (server, model):
        assert (await answer(model))[0] == "Well"
        assert len(server.requests) == 3


async def test_openai_gives_up_after_some_attempts() -> None:
    async with served(lambda messages, tools: Fault(status=503, headers=AT_ONCE)) as (server, model):
        with pytest.raises(ModelUnavailable, match=r"Error code: 503 - .*a scripted fault"):
            await answer(model)
        assert len(server.requests) == 1 + openai.RETRIES


async def test_openai_does_not_wait_for_longer_than_two_minutes() -> None:
    async with served(lambda messages, tools: Fault(status=429, headers={"Retry-After": "3600"})) as (server, model):
        with pytest.raises(ModelUnavailable, match=r"asks clients to wait \(Retry-After: 3600\)") as caught:
            await answer(model)
        assert retry_after_of(caught.value).delay_s == 3600
        assert len(server.requests) in (1, 1 + openai.RETRIES)  # openai 2.0 ignores the header, and retries soon


@pytest.mark.parametrize(
    ("status", "told"),
    [(401, "401"), (404, "the server has a model 'any', and that the URL"), (400, "a scripted fault")],
)
async def test_openai_reports_a_refusal_at_once(status: int, told: str) -> None:
    async with served(lambda messages, tools: Fault(status=status)) as (server, model):
        with pytest.raises(ModelRefused, match=told):
            await answer(model)
        assert len(server.requests) == 1


async def test_openai_shows_no_key_that_the_server_repeats() -> None:
    body = f'{{"error": {{"message": "Incorrect API key: {KEY}"}}}}'
    async with served(lambda messages, tools: Fault(status=401, body=body)) as (_, model):
        with pytest.raises(ModelRefused, match=r"Incorrect API key: \*\*\*") as caught:
            await answer(model)
    assert caught.value.__cause__ is None
    assert caught.value.__suppress_context__


async def test_openai_does_without_the_usage_where_a_server_does_not_know_the_option() -> None:
    refusal = Fault(status=422, body='{"detail": [{"loc": ["body", "stream_options"], "msg": "extra"}]}')
    async with served(first_failing(refusal)) as (server, model):
        await answer(model)
        await answer(model)
    assert ["stream_options" in request for request in server.requests] == [True, False, False]


async def broken_off(messages: list[Any], tools: list[Any]) -> AsyncIterator[object]:
    yield "Half of"
    yield Fault()


PAGE = Fault(status=200, headers={"Content-Type": "text/html; charset=utf-8"}, body="<html>Log in</html>")
NOTHING = Fault(status=200, headers={"Content-Type": "text/event-stream"}, body='data: {"id": "a"}\n\ndata: [DONE]\n\n')
NO_JSON = Fault(status=200, headers={"Content-Type": "text/event-stream"}, body='data: {"id": \n\n')
OVERLOADED = Fault(
    status=200, headers={"Content-Type": "text/event-stream"}, body='data: {"error": {"message": "too busy"}}\n\n'
)


@pytest.mark.parametrize(
    ("script", "kind", "told"),
    [
        (broken_off, AnswerBroken, "broke off after 7 characters"),
        (lambda messages, tools: PAGE, AnswerBroken, "text/html in place of a stream of events: <html>Log in"),
        (lambda messages, tools: NOTHING, AnswerBroken, "no `choices`"),
        (lambda messages, tools: NO_JSON, AnswerBroken, "broke off after 0 characters"),
        (lambda messages, tools: OVERLOADED, AnswerBroken, "too busy"),
        (lambda messages, tools: [Call("a", "", "{}")], AnswerBroken, "without saying which"),
        (lambda messages, tools: ["Long", Fault(finish="length")], AnswerCutOff, "limit of tokens after 4 characters"),
        (lambda messages, tools: [Fault(finish="content_filter")], AnswerFiltered, "content filter"),
    ],
    ids=["broken-off", "html", "no-choices", "no-json", "error", "nameless-call", "length", "filter"],
)
async def test_openai_reports_what_is_wrong_with_an_answer(script: Function, kind: type[Exception], told: str) -> None:
    async with served(script) as (server, model):
        with pytest.raises(kind, match=told):
            await answer(model)
        assert len(server.requests) == 1


async def endless(messages: list[Any], tools: list[Any]) -> AsyncIterator[str]:
    yield "One"
    await asyncio.Event().wait()


async def test_openai_leaves_the_server_when_its_reader_is_cancelled() -> None:
    async with served(endless) as (server, model):
        begun = asyncio.Event()

        async def read() -> None:
            async for _ in model.chat(HELLO, ()):
                begun.set()

        reader = asyncio.create_task(read())
        await begun.wait()
        reader.cancel()
        await until(lambda: server.left == 1)


async def test_openai_leaves_the_server_when_its_reader_has_heard_enough() -> None:
    async with served(endless) as (server, model):
        async with aclosing(model.chat(HELLO, ())) as pieces:
            assert await anext(pieces) == "One"
        await until(lambda: server.left == 1)


async def test_openai_says_where_nobody_answers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openai, "RETRIES", 0)
    async with served() as (server, model):
        await server.__aexit__()
        with pytest.raises(ModelUnavailable, match=f"no answer from {server.url}: Connection error"):
            await answer(model)


async def test_openai_takes_url_and_key_of_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    async with ScriptedServer(strict=True) as server:
        monkeypatch.setenv("OPENAI_BASE_URL", server.url)
        monkeypatch.delenv("OPENAI_API_KEY", raising=False)  # one's own server needs none
        model = Model("any").open()
        assert "".join(piece for piece in await answer(model) if isinstance(piece, str)) == "You said: Hello"
        await model.aclose()


@pytest.mark.parametrize(
    ("name", "key", "told"),
    [("gpt-x", "", "Set OPENAI_API_KEY"), ("", KEY, "has no name"), ("gpt-x", "sk-“1”", "invalid characters")],
)
async def test_openai_says_what_to_set_before_anything_is_sent(
    name: str, key: str, told: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("OPENAI_BASE_URL", raising=False)
    monkeypatch.setenv("OPENAI_API_KEY", key)
    with pytest.raises(ConfigurationError, match=told):
        Model(name).open()


@pytest.mark.parametrize(
    ("url", "told"),
    [("http://h:99999/v1", "the port of the model's URL"), ("http://h:x/v1", "the port of"), ("h:1", "URL is invalid")],
)
async def test_a_url_that_cannot_be_is_refused_at_once(url: str, told: str) -> None:
    with pytest.raises(ConfigurationError, match=f"{told}.* Use a URL such as http://localhost:11434/v1"):
        Model("any", url=url, key=KEY)


def failing_stream(error: object, text: str = "") -> Fault:
    events = [{"choices": [{"delta": {"role": "assistant", "content": text}}]}, {"error": error}]
    body = "".join(f"data: {json.dumps(event)}\n\n" for event in events)
    return Fault(status=200, headers={"Content-Type": "text/event-stream"}, body=body)


async def test_openai_retries_an_overload_at_the_start_of_a_stream(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(openai, "FIRST_DELAY_S", 0.0)
    errors = [{"type": "overloaded_error"}, {"code": 429}, "The model is overloaded"]
    async with served(first_failing(*map(failing_stream, errors))) as (server, model):
        assert (await answer(model))[0] == "Well"
        assert len(server.requests) == 4


@pytest.mark.parametrize(
    ("fault", "kind", "requests"),
    [
        (failing_stream({"code": "server_is_overloaded"}), ModelUnavailable, 1 + openai.RETRIES),
        (failing_stream({"code": "server_is_overloaded"}, "Half"), AnswerBroken, 1),
        (failing_stream({"code": 429, "type": "insufficient_quota"}), AnswerBroken, 1),
        (failing_stream({"code": 500, "message": "context size exceeded"}), ModelRefused, 1),
    ],
)
async def test_openai_limits_the_retries_of_a_stream(
    fault: Fault, kind: type[Exception], requests: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(openai, "FIRST_DELAY_S", 0.0)
    async with served(lambda messages, tools: fault) as (server, model):
        with pytest.raises(kind):
            await answer(model)
        assert len(server.requests) == requests
