"""`Model` with a server that accepts tools together with reasoning only in its Responses API."""

import json
from contextlib import asynccontextmanager

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer as LoopbackServer

from agentbus import Node
from agentbus.conversations import Model
from agentbus.conversations._chat_types import Image, Options, Said
from agentbus.conversations.models import _openai_client
from agentbus.conversations.models._responses_format import OUTLINE, responses_body
from agentbus.conversations.models._server_dialects import ChatRequest, Dialect
from agentbus.errors import AnswerBroken, AnswerCutOff, AnswerFiltered, DefinitionError, ModelRefused
from tests.conversations.world import Chat, Desk

USAGE = {"input_tokens": 9, "output_tokens": 4, "total_tokens": 13}
CREATED = {"type": "response.created", "response": {"status": "in_progress", "error": None}}
OVERLOAD = {"code": "server_is_overloaded", "message": "Try again."}


def reasoning(number):
    return {"type": "reasoning", "id": f"rs_{number}", "summary": [], "encrypted_content": f"secret {number}"}


def message(text, phase="final_answer"):
    content = [{"type": "output_text", "text": text, "annotations": []}]
    return {
        "type": "message",
        "id": text,
        "role": "assistant",
        "status": "completed",
        "phase": phase,
        "content": content,
    }


def call(item):
    arguments = json.dumps({"item": item})
    return {"type": "function_call", "id": f"fc_{item}", "call_id": item, "name": "price", "arguments": arguments}


def response(*items, deltas=True, incomplete=None):
    events = [CREATED]
    for index, item in enumerate(items):
        added = {name: item[name] for name in ("type", "phase") if name in item}
        events.append({"type": "response.output_item.added", "output_index": index, "item": added})
        if deltas and item["type"] != "reasoning":
            kind = "output_text" if item["type"] == "message" else "function_call_arguments"
            text = item.get("arguments") or item["content"][0]["text"]
            events += [{"type": f"response.{kind}.delta", "output_index": index, "delta": each} for each in text]
        events.append({"type": "response.output_item.done", "output_index": index, "item": item})
    end = {"output": items, "usage": USAGE, "incomplete_details": incomplete and {"reason": incomplete}}
    return [*events, {"type": "response.incomplete" if incomplete else "response.completed", "response": end}]


def stream(events):
    return web.Response(text="".join(f"data: {json.dumps(e)}\n\n" for e in events), content_type="text/event-stream")


def refusal(text, status=400):
    return web.json_response({"error": {"message": text, "code": None}}, status=status)


class Server:
    def __init__(self, answers):
        self.answers = iter(answers)
        self.chats = []
        self.requests = []

    async def chat(self, request):
        self.chats.append(body := await request.json())
        if body["model"] == "pro":
            return refusal("This model is only supported in v1/responses.", 404)
        if body["model"] == "codex":
            return refusal("This is not a chat model.", 404)
        if body["model"] == "azure":
            return web.json_response({"error": {"message": "No.", "code": "OperationNotSupported"}}, status=400)
        if body.get("tools") and body.get("reasoning_effort") != "none":
            return refusal("To use function tools, use /v1/responses.")
        return stream([{"choices": [{"delta": {"content": "chat"}, "finish_reason": "stop"}]}])

    async def respond(self, request):
        self.requests.append(await request.json())
        answer = next(self.answers, response(message("fine")))
        return stream(answer) if isinstance(answer, list) else answer


@asynccontextmanager
async def chatting(*answers, name="any", path="/v1", **options):
    server = Server(answers)
    app = web.Application()
    app.add_routes([web.post("/v1/chat/completions", server.chat), web.post("/v1/responses", server.respond)])
    async with LoopbackServer(app) as site, Node("memory://responses", agents=[desk := Desk()]):
        yield Chat(desk.ctx, Model(name, url=str(site.make_url(path)), key="none", **options), server, {})


async def price(item: str) -> int:
    """Finds a price."""
    return len(item)


@pytest.mark.parametrize("deltas", [True, False])
async def test_responses_get_their_own_output_back_with_the_results_of_tools(deltas):
    output = [reasoning(1), reasoning(2), message("Wait.", "commentary"), call("tea"), message("More."), call("milk")]
    async with chatting(response(*output, deltas=deltas), longest=500) as chat:
        assert await chat.ask("hi", tools=[price], instructions="Be brief.") == "fine"
        assert await chat.texts() == ["hi", "More.", "3", "4", "fine"]
        assert (await chat.stored())[-1].counted[1] == USAGE["input_tokens"]
    last = chat.server.requests[-1]
    assert last.pop("input") == [
        {"role": "system", "content": "Be brief."},
        {"role": "user", "content": "hi"},
        *output,
        {"type": "function_call_output", "call_id": "tea", "output": "3"},
        {"type": "function_call_output", "call_id": "milk", "output": "4"},
    ]
    assert last == {
        "model": "any",
        "stream": True,
        "store": False,
        "include": ["reasoning.encrypted_content"],
        "max_output_tokens": 500,
        "tools": [{"type": "function", "strict": False, **chat.server.chats[0]["tools"][0]["function"]}],
    }


async def test_responses_are_used_only_for_the_kind_of_request_that_needs_them():
    async with chatting(response(reasoning(1), message("fine"))) as chat:
        assert [await chat.ask("hi", tools=[price]) for _ in range(2)] == ["fine", "fine"]
        assert len(chat.server.chats) == 1
        assert await chat.ask("hi") == "chat"
        assert await chat.ask("hi", tools=[price], settings={"reasoning_effort": "none"}) == "chat"
    assert "secret" not in str(chat.server.chats)


async def test_responses_need_no_output_index():
    events = response(message("Wait."), call("tea"), call("milk"))
    unnumbered = [{name: value for name, value in event.items() if name != "output_index"} for event in events]
    async with chatting(unnumbered, api="responses") as chat:
        await chat.ask("hi", tools=[price])
        assert await chat.texts() == ["hi", "Wait.", "3", "4", "fine"]


async def test_api_setting_chooses_the_only_endpoint():
    async with chatting(api="responses") as chat:
        assert await chat.ask("hi") == "fine"
    assert chat.server.chats == []
    async with chatting(api="chat") as chat:
        with pytest.raises(ModelRefused, match="To use function tools"):
            await chat.ask("hi", tools=[price])
    assert chat.server.requests == []
    with pytest.raises(DefinitionError, match="api='completions' is invalid"):
        Model("any", api="completions")


@pytest.mark.parametrize("name", ["pro", "codex", "azure"])
async def test_responses_are_used_for_a_model_without_chat_completions(name):
    async with chatting(name=name) as chat:
        assert await chat.ask("hi") == "fine"


@pytest.mark.parametrize("deltas", [True, False])
async def test_responses_return_only_the_final_answer_and_send_the_commentary_back(deltas):
    output = [message("25000", "commentary"), message("250")]
    async with chatting(response(*output, deltas=deltas), api="responses") as chat:
        assert await chat.ask("hi") == "250"
        await chat.ask("sure?")
    assert chat.server.requests[-1]["input"][1:3] == output


@pytest.mark.parametrize("settings", [{"stop": ["."]}, {"seed": 0}, {"presence_penalty": 1}], ids=str)
async def test_responses_refuse_a_setting_that_they_lack(settings):
    async with chatting(api="responses", settings=settings) as chat:
        with pytest.raises(ModelRefused, match=f"has no setting '{next(iter(settings))}'"):
            await chat.ask("hi")
    assert chat.server.requests == []


async def test_responses_name_the_right_url_for_an_azure_deployment():
    async with chatting(path="/openai/deployments/mine?api-version=1", api="responses") as chat:
        with pytest.raises(ModelRefused, match=r"Use the URL http://127.0.0.1:\d+/openai/v1,"):
            await chat.ask("hi")


async def test_responses_omit_unreadable_reasoning_only_in_its_session():
    thought = response(reasoning(1), message("fine"))
    async with chatting(thought, thought, refusal("The encrypted content could not be verified."), name="pro") as chat:
        for session in ("anna", "ben", "anna", "ben"):
            assert await chat.ask("hi", session) == "fine"
    assert ["secret" in str(each) for each in chat.server.requests] == [False, False, True, False, True]


async def test_responses_retry_each_form_of_an_overload(monkeypatch):
    monkeypatch.setattr(_openai_client, "FIRST_DELAY_S", 0.0)
    failed = {"type": "response.failed", "response": {"error": OVERLOAD}}
    errors = [{"type": "error", **OVERLOAD}, {"type": "error", "error": OVERLOAD}, failed]
    async with chatting(*([CREATED, each] for each in errors), name="pro") as chat:
        assert await chat.ask("hi") == "fine"
    assert len(chat.server.requests) == 4


@pytest.mark.parametrize(
    ("answer", "kind", "text"),
    [
        (response(message("Long"), incomplete="max_output_tokens"), AnswerCutOff, "after 4 characters"),
        (response(incomplete="content_filter"), AnswerFiltered, "content filter"),
        (response(call("tea"))[:-1], AnswerBroken, "broke off"),
        ([*response(reasoning(1))[:2], {"type": "error", **OVERLOAD}], AnswerBroken, "Try again"),
        ([{"type": "error", "code": "invalid_prompt", "message": "No."}], ModelRefused, "invalid_prompt"),
        ([*response(reasoning(1))[:2], {"type": "error", "code": "bio_policy"}], ModelRefused, "bio_policy"),
        ([*response(message("So"))[:3], {"type": "error", "code": "invalid_prompt"}], ModelRefused, "invalid_prompt"),
        ([{"type": "response.output_text.delta"}], AnswerBroken, "broke off"),
        (refusal("no such path", 404), ModelRefused, "no such path.*because.*To use function tools"),
    ],
)
async def test_responses_report_an_incomplete_answer(answer, kind, text):
    async with chatting(answer) as chat:
        with pytest.raises(kind, match=text):
            await chat.ask("hi", tools=[price])
    assert len(chat.server.requests) == 1


def test_responses_body_translates_images_schemas_and_settings():
    choice = {"type": "function", "function": {"name": "price"}}
    settings = {"reasoning_effort": "low", "verbosity": "high", "tool_choice": choice, "max_output_tokens": 10**6}
    question = Said("user", "What?", images=(Image("image/png", data=b"abc"),))
    request = ChatRequest([question], (), Options(settings=settings, schema={"type": "object"}), "")
    body = responses_body(request.body(Dialect(longest=5)))
    assert body["input"][0]["content"] == [
        {"type": "input_text", "text": "What?"},
        {"type": "input_image", "image_url": "data:image/png;base64,YWJj", "detail": "auto"},
    ]
    schema = {"type": "json_schema", "name": "answer", "schema": {"type": "object"}, "strict": False}
    assert body["text"] == {"verbosity": "high", "format": schema}
    assert body["reasoning"] == {"effort": "low"}
    assert body["tool_choice"] == {"type": "function", "name": "price"}
    assert body["max_output_tokens"] == 16


TEXT = {"type": "message", "start": 0, "end": 4}


@pytest.mark.parametrize(
    "outline",
    [[{"type": "reasoning"}, TEXT], [TEXT, reasoning(1)], [TEXT, {"type": "function_call"}], [{**TEXT, "end": 9}]],
    ids=["not encrypted", "ends with reasoning", "call removed", "text shortened"],
)
def test_responses_body_ignores_an_unusable_outline(outline):
    answer = {"role": "assistant", "content": "fine"}
    assert responses_body({"messages": [{**answer, OUTLINE: outline}]})["input"] == [{"type": "message", **answer}]
