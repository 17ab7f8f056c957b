"""A conversation goes on when it outgrows the model's context."""

import pytest

from agentbus.conversations import Said, SessionFull, Usage
from agentbus.conversations._tool_loop import SUMMARIZE
from agentbus.conversations.models._scripted_server import Fault
from agentbus.errors import AnswerCutOff, ModelRefused

from .world import call, chatting, in_order, refusal

PAGE = "ab " * 100  # 100 tokens for the scripted server, but 75 by bytes


def summarizing(messages, tools):
    return "the gist" if messages[-1]["content"] == SUMMARIZE else "fine"


def tokens(request):
    return sum(len((message["content"] or "").split()) for message in request["messages"])


async def talk_long(chat, pages=15):
    for page in range(pages):
        assert await chat.ask(f"{page} {PAGE}") == "fine"


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("overflow", ["summarize", "drop_oldest"])
async def test_context_is_learned_from_one_overflow(overflow, shared):
    async with chatting(summarizing, takes=600, shared=shared, session={"overflow": overflow}) as chat:
        await talk_long(chat)
        assert sum(tokens(request) > 600 for request in chat.server.requests) == 1
        assert f"13 {PAGE}" in chat.sent
        assert ("the gist" in await chat.texts()) == (overflow == "summarize")
        assert len(await chat.texts()) < 14


@pytest.mark.parametrize(
    "options",
    [{"context": 600}, {"context": 600, "shared": True}, {"asker": {"context": 600}, "shared": True}],
    ids=["own", "host", "asker"],
)
async def test_stated_context_is_never_exceeded(options):
    async with chatting(summarizing, **options) as chat:
        await talk_long(chat)
        assert 300 < max(map(tokens, chat.server.requests)) <= 600
        assert "the gist" in chat.sent


async def test_context_is_measured_by_the_counts_of_the_server():
    def dense(messages, tools):  # a token for each byte
        return [summarizing(messages, tools), Usage(sum(len(each["content"]) for each in messages), 1)]

    async with chatting(dense, context=2000) as chat:
        await talk_long(chat)
        sizes = [sum(len(each["content"]) for each in request["messages"]) for request in chat.server.requests]
        assert max(sizes) <= 2000


@pytest.mark.parametrize("options", [{"takes": 600}, {"context": 600}])
async def test_answer_that_fills_the_context_can_be_continued(options):
    async with chatting(in_order([f"{PAGE * 6}and then", Fault(finish="length")]), **options) as chat:
        with pytest.raises(AnswerCutOff):
            await chat.ask("a story")
        assert await chat.ask("go on") == "fine"
        assert chat.sent[0] == "a story"
        assert chat.sent[1].endswith("ab and then")


async def test_absurd_count_does_not_end_a_conversation():
    async with chatting(in_order(["hi", Usage(10**11, 1)]), context=600) as chat:
        await chat.ask("hello")
        assert await chat.ask("well?") == "fine"
        assert chat.sent == ["hello", "hi", "well?"]


async def test_overflow_without_numbers_is_answered_with_a_shorter_history():
    def terse(messages, tools):
        too_long = tokens({"messages": messages}) > 600
        return refusal("no", code="context_length_exceeded") if too_long else summarizing(messages, tools)

    async with chatting(terse) as chat:
        await talk_long(chat)
        assert "the gist" in chat.sent


async def test_history_far_beyond_the_context_is_summarized_in_portions():
    async with chatting(summarizing, takes=600) as chat:
        for page in range(20):
            await chat.add(Said("user", f"page-{page} {PAGE}"), Said("assistant", "read"))
        assert await chat.ask("well?") == "fine"
        accepted = str([request for request in chat.server.requests if tokens(request) <= 600])
        assert all(f"page-{page} " in accepted for page in range(20))
        assert chat.sent[1] == "the gist"


@pytest.mark.parametrize("options", [{}, {"context": 600}, {"context": 600, "shared": True}])
@pytest.mark.parametrize("pages", [7, 40])
async def test_question_that_does_not_fit_leaves_the_history_unchanged(pages, options):
    async with chatting(summarizing, takes=600, **options) as chat:
        await talk_long(chat, 3)
        before = await chat.stored()
        with pytest.raises(ModelRefused, match="600"):
            await chat.ask(PAGE * pages)
        assert await chat.stored() == before
        assert await chat.ask("never mind") == "fine"
        assert f"0 {PAGE}" in chat.sent


@pytest.mark.parametrize("options", [{"takes": 600}, {"context": 600}])
async def test_session_that_refuses_to_overflow_loses_nothing(options):
    async with chatting(summarizing, session={"overflow": "refuse"}, **options) as chat:
        await talk_long(chat, 5)
        with pytest.raises(SessionFull, match="exceeds the model's context"):
            await chat.ask(PAGE * 2)
        assert len(await chat.stored()) == 10


@pytest.mark.parametrize("overflow", ["summarize", "refuse"])
async def test_tool_results_are_cut_to_the_context_and_stay_whole_in_the_session(overflow):
    async def read() -> str:
        """Reads a book."""
        return PAGE * 30

    script = in_order("hi", [call("read"), call("read")])
    async with chatting(script, takes=600, session={"overflow": overflow}) as chat:
        await chat.ask("hello")
        assert await chat.ask("read", tools=[read]) == "fine"
        assert await chat.ask("thanks") == "fine"
        assert chat.sent[0] == "hello"
        assert "cut here" in chat.sent[4]
        assert (await chat.texts()).count(PAGE * 30) == 2
