"""`Model.ask`, structured output, settings, timeouts, and the fields of answers that agentbus does not know."""

import asyncio
import json
from dataclasses import dataclass, replace

import pytest
from openai import AsyncAzureOpenAI, OpenAI
from pydantic import BaseModel, Field

from agentbus import Agent, Message, rpc
from agentbus.conversations import AnswerInvalid, Ask, Model, Part
from agentbus.conversations.models._scripted_server import Chunk
from agentbus.conversations.sharing._codec import AskModel, ModelPiece
from agentbus.errors import AnswerBroken, DefinitionError, ModelUnavailable, NotRecorded, SchemaMismatch
from agentbus.testing import Simulation

from .world import OUTAGE, Desk, call, chatting, in_order, refusal

both_ways = pytest.mark.parametrize("shared", [False, True], ids=["own", "shared"])


class Ticket(BaseModel):
    title: str
    urgency: int = Field(le=3)


@dataclass
class PlainTicket:
    title: str
    urgency: int


class TicketMessage(Message, package="tests.asking"):
    title: str
    urgency: int


VALID = '{"title": "Leak", "urgency": 2}'


async def weather() -> str:
    """Reports the weather."""
    return "sunny"


@both_ways
@pytest.mark.parametrize("kind", [Ticket, PlainTicket, TicketMessage])
async def test_ask_returns_a_value_of_the_output_type(kind, shared):
    async with chatting(in_order(VALID), shared=shared) as chat:
        assert await chat.ask("It drips", output=kind) == kind(title="Leak", urgency=2)
        assert "urgency" in chat.server.requests[0]["response_format"]["json_schema"]["schema"]["properties"]
        assert "urgency" in chat.sent[0]


@pytest.mark.parametrize("answer", [f"```json\n{VALID}\n```", f"<think>{{}}</think>Here: {VALID}."])
async def test_ask_finds_the_json_in_an_answer(answer):
    async with chatting(in_order(answer)) as chat:
        assert (await chat.ask("It drips", output=Ticket)).title == "Leak"


async def test_ask_shows_the_model_its_error_and_gives_it_two_more_attempts():
    wrong = '{"title": "Leak", "urgency": 9}'
    async with chatting(in_order("[" * 5000, wrong, VALID, "", "no", wrong)) as chat:
        assert (await chat.ask("It drips", output=Ticket)).urgency == 2
        assert "urgency: Input should be less than or equal to 3" in chat.sent[-1]
        with pytest.raises(AnswerInvalid, match=r"no valid Ticket in 3 attempts.*urgency"):
            await chat.ask("Again", output=Ticket)
        assert len(chat.server.requests) == 6


async def test_ask_calls_tools_before_the_structured_answer():
    async with chatting(in_order(["Let me see.", call("weather")], VALID)) as chat:
        assert (await chat.ask("It drips", output=Ticket, tools=iter([weather]))).title == "Leak"
        assert "sunny" in chat.sent


async def test_ask_does_without_a_response_format_that_the_server_refuses():
    async with chatting(in_order(refusal("This response_format type is unavailable now"), VALID, VALID)) as chat:
        for _ in range(2):
            await chat.ask("It drips", output=Ticket)
        assert ["response_format" in request for request in chat.server.requests] == [True, False, False]


async def test_ask_refuses_a_type_without_a_schema():
    async with chatting() as chat:
        with pytest.raises(DefinitionError, match="Pass a pydantic model"):
            await chat.ask("It drips", output=Desk)


def test_ask_repeats_no_attempt_in_another_process():
    asked, nodes = [], []

    async def script(messages, tools):
        asked.append(len(messages))
        yield "wrong" if len(messages) == 2 else VALID

    class Clerk(Agent):
        model = Model(to="model")

        @rpc(Ask, Part, durable=True)
        async def chat(self, ask, ctx):
            nodes.append(ctx.node)
            async with ctx.session("anna") as session:
                ticket = await self.model.ask(session, ask.text, output=Ticket)
                await asyncio.sleep(2.0)
                yield Part(text=f"{ticket.title} {len(session.said)}")

    async def scenario(sim):
        client = await sim.node("host", agents=[Model(script)])
        for name in ("one", "two"):
            await sim.node(name, agents=[Clerk()])
        async with client.stream(Ask(text="It drips"), Part, to="clerk") as parts:
            await sim.sleep(1.0)
            sim.crash(nodes[0])
            assert [part.text async for part in parts] == ["Leak 4"]

    Simulation(1).run(scenario)
    assert (asked, len(set(nodes))) == ([2, 4], 2)


# -- settings ------------------------------------------------------------------------------------------------------


async def test_settings_of_a_call_override_those_of_the_model():
    async with chatting(settings={"temperature": 0, "top_k": 5, "stop": None}) as chat:
        await chat.ask("hi", settings={"temperature": 1})
        await chat.ask("hi")
    first, second = chat.server.requests
    assert (first["temperature"], first["top_k"], first["stop"], second["temperature"]) == (1, 5, None, 0)


async def test_settings_of_a_host_override_those_of_its_askers():
    asker = {"settings": {"temperature": 1, "seed": 1, "top_k": 1}}
    async with chatting(shared=True, settings={"temperature": 0}, asker=asker) as chat:
        await chat.ask("hi", settings={"temperature": 2, "seed": 2})
        assert [chat.server.requests[0][name] for name in ("temperature", "seed", "top_k")] == [0, 2, 1]
        with pytest.raises(SchemaMismatch, match="cannot contain 'n'"):
            async with chat.ctx.stream(AskModel(options={"settings": '{"n": 9}'}), ModelPiece, to="model") as pieces:
                await anext(pieces)


@pytest.mark.parametrize("name", ["model", "messages", "tools", "stream", "n", "max_tokens", "max_completion_tokens"])
async def test_settings_that_would_defeat_budgets_are_refused(name):
    remedy = "longest=" if "tokens" in name else r"\(.*\)"
    with pytest.raises(DefinitionError, match=f"cannot contain '{name}'.*{remedy}"):
        Model("any", settings={name: 1})
    async with chatting() as chat:
        with pytest.raises(DefinitionError, match=f"cannot contain '{name}'"):
            await chat.ask("hi", settings={name: 1})


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"settings": [1]}, "not a dictionary"),
        ({"settings": {"a": object()}}, "JSON"),
        ({"timeout_s": 0}, "timeout_s=0"),
        ({"context": "8k"}, "context='8k'"),
        ({"client": OpenAI(api_key="none")}, "Pass an AsyncOpenAI"),
    ],
)
def test_model_refuses_wrong_arguments(options, message):
    with pytest.raises(DefinitionError, match=message):
        Model("any", **options)


async def test_model_uses_a_given_client_and_leaves_it_open():
    async with chatting() as chat:
        client = AsyncAzureOpenAI(azure_endpoint=chat.server.url, api_key="none", api_version="2024-10-21")
        assert await replace(chat, model=Model("any", client=client)).ask("hi") == "You said: hi"
    assert not client.is_closed()
    await client.close()


async def test_model_sends_the_query_of_its_url():
    lines = []

    async def serve(reader, writer):
        lines.append(await reader.readline())
        writer.write(b"HTTP/1.1 503 Busy\r\nx-should-retry: false\r\ncontent-length: 0\r\n\r\n")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server, chatting() as chat:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/v1?api-version=7&code=secret"
        with pytest.raises(ModelUnavailable) as caught:
            await replace(chat, model=Model("any", url=url)).ask("hi")
    assert lines == [b"POST /v1/chat/completions?api-version=7&code=secret HTTP/1.1\r\n"]
    assert "secret" not in str(caught.value)


@both_ways
@pytest.mark.parametrize(("words", "error"), [(0, ModelUnavailable), (5, AnswerBroken)])
def test_timeout_limits_the_wait_for_each_chunk(words, error, shared):
    async def script(messages, tools):
        for _ in range(words):
            await asyncio.sleep(1.5)
            yield "on "
        await asyncio.Event().wait()

    async def scenario(sim):
        await sim.node("one", agents=[desk := Desk(), Model(script)])
        model = Model(to="model", timeout_s=2) if shared else Model(script, timeout_s=2)
        async with desk.ctx.session("anna") as session:
            with pytest.raises(error, match="sent nothing for 2 s"):
                await model.ask(session, "hi")
        assert sim.now() == pytest.approx(words * 1.5 + 2, abs=0.4)

    Simulation(1).run(scenario)


# -- unknown fields ------------------------------------------------------------------------------------------------

SIGNATURE = {"google": {"thought_signature": "c2ln"}}
THINKING = [
    Chunk(delta={"reasoning_content": "Hm"}),
    Chunk(delta={"reasoning_content": "Hm"}),
    Chunk(delta={"tool_calls": [{"function": {"name": "weather", "arguments": "{}"}, "extra_content": SIGNATURE}]}),
]


def returned(request):
    message = request["messages"][1]
    return message.get("reasoning_content"), message["tool_calls"][0].get("extra_content")


@both_ways
async def test_unknown_fields_go_back_to_the_same_model_only(shared):
    async with chatting(in_order(THINKING), shared=shared) as chat:
        await chat.ask("Weather?", tools=[weather])
        await replace(chat, model=Model("other", url=chat.server.url)).ask("And you?")
        await chat.ask("Sure?")
        signed = ("HmHm", SIGNATURE)
        assert list(map(returned, list(chat.server.requests)[1:])) == [signed, (None, None), signed]


@pytest.mark.parametrize(
    ("complaint", "left"),
    [("reasoning_content is not allowed", SIGNATURE), ("bad request", None)],
    ids=["named", "not"],
)
async def test_unknown_field_that_the_server_refuses_is_left_out_from_then_on(complaint, left):
    def script(messages, tools):
        if any("reasoning_content" in each for each in messages):
            return refusal(complaint)
        return THINKING if len(messages) == 1 else "fine"

    async with chatting(script) as chat:
        await chat.ask("Weather?", tools=[weather])
        await chat.ask("Sure?")
        assert list(map(returned, list(chat.server.requests)[2:])) == [(None, left)] * 2


async def test_reasoning_that_exceeds_the_session_is_shortened_and_its_signature_stays():
    script = in_order([Chunk(delta={"reasoning_content": "Hm" * 5000}), THINKING[-1]])
    async with chatting(script, session={"limit": 4000}) as chat:
        await chat.ask("Weather?", tools=[weather])
        assert returned(chat.server.requests[-1]) == ("Hm" * 100, SIGNATURE)


async def test_typed_parts_give_their_text_and_go_back_whole():
    def thought(text):
        return {"type": "thinking", "thinking": [{"type": "text", "text": text}]}

    parts = [thought("A "), thought("greeting."), {"type": "text", "text": "Good"}]
    async with chatting(in_order([*(Chunk(delta={"content": [part]}) for part in parts), " day"])) as chat:
        assert await chat.ask("hi") == "Good day"
        await chat.ask("bye")
        assert chat.sent[1] == [thought("A greeting."), {"type": "text", "text": "Good day"}]


async def test_calls_without_ids_get_different_ones_in_each_round():
    async with chatting(in_order([THINKING[-1]] * 2, [THINKING[-1]])) as chat:
        await chat.ask("Weather?", tools=[weather])
        results = [each["tool_call_id"] for each in chat.server.requests[-1]["messages"] if each["role"] == "tool"]
        assert len(set(results)) == len(results) == 3


# -- recordings ----------------------------------------------------------------------------------------------------


async def test_recording_replays_output_settings_and_unknown_fields(tmp_path):
    file, options = tmp_path / "said.jsonl", {"output": Ticket, "tools": [weather], "settings": {"seed": 1}}
    async with chatting(in_order(OUTAGE, THINKING, "wrong", VALID), record=file) as chat:
        replay = replace(chat, model=Model("any", replay=file))
        for each, name in ((chat, "recorded"), (replay, "replayed")):
            with pytest.raises(ModelUnavailable):
                await each.ask("hello", name)
            assert (await each.ask("It drips", name, **options)).title == "Leak"
        assert (await chat.stored("replayed"))[1].extra == (await chat.stored("recorded"))[1].extra != ""
        with pytest.raises(NotRecorded, match=r"settings\.seed: recorded 1, asked 2"):
            await replay.ask("It drips", "other", **{**options, "settings": {"seed": 2}})


async def test_recording_of_an_earlier_release_replays_its_failed_turns(tmp_path):
    turns = [
        ("busy", [{"error": ["ModelUnavailable", "later"]}]),
        ("story", ["Once", {"error": ["AnswerBroken", "broke off"]}]),
        ("thanks", []),
        ("bye", ["Bye"]),
    ]
    messages, lines = [], []
    for text, pieces in turns:
        messages.append({"role": "user", "content": text})
        answer = [[0, piece] for piece in pieces]
        lines.append(json.dumps({"messages": messages, "model": "any", "tools": [], "answer": answer}))
        messages += [] if pieces else [{"role": "assistant", "content": ""}]
    (tmp_path / "old.jsonl").write_text("\n".join(lines))
    async with chatting(replay=tmp_path / "old.jsonl") as chat:
        for text, error in (("busy", ModelUnavailable), ("story", AnswerBroken)):
            with pytest.raises(error):
                await chat.ask(text)
        assert [await chat.ask("thanks"), await chat.ask("bye")] == ["", "Bye"]
