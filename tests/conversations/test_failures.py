"""No failure of a turn spoils its session."""

import asyncio
from typing import ClassVar

import pytest

from agentbus import Agent, rpc
from agentbus.conversations import Ask, Call, Model, Part, Said, SessionFull
from agentbus.conversations._history_repair import NO_ANSWER, WITHHELD
from agentbus.conversations.models._scripted_server import Fault
from agentbus.conversations.models._scripted_server import refusal as strict_refusal
from agentbus.conversations.sessions import read_session
from agentbus.conversations.sessions._history_trimming import NO_RESULT
from agentbus.errors import AnswerBroken, AnswerCutOff, AnswerFiltered, ModelRefused, ModelUnavailable
from agentbus.testing import Simulation
from harness.waiting import until

from .world import OUTAGE, call, chatting, in_order, refusal

both_ways = pytest.mark.parametrize("shared", [False, True], ids=["own", "shared"])


async def order(item: str) -> str:
    """Orders an item."""
    return f"ordered: {item}"


def refusing(word):
    return lambda messages, tools: refusal("not here") if word in str(messages) else "fine"


@both_ways
@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (refusal("no"), ModelRefused),
        (OUTAGE, ModelUnavailable),
        (Fault(), AnswerBroken),
        (["Well", Fault(finish="content_filter")], AnswerFiltered),
    ],
    ids=["refusal", "outage", "broken", "filtered"],
)
async def test_question_without_an_answer_is_not_sent_again(fault, error, shared):
    async with chatting(in_order("hi", fault), shared=shared) as chat:
        await chat.ask("hello")
        with pytest.raises(error):
            await chat.ask("trouble")
        assert await chat.ask("again") == "fine"
        assert chat.sent == ["hello", "hi", "again"]


@pytest.mark.parametrize("empty", ["", " \n"])
async def test_empty_answer_leaves_a_valid_history(empty):
    async with chatting(in_order(empty)) as chat:
        assert await chat.ask("thanks") == empty
        assert await chat.ask("more") == "fine"
        assert chat.sent == ["thanks", NO_ANSWER.text, "more"]


@both_ways
@pytest.mark.parametrize(("finish", "error"), [("length", AnswerCutOff), ("abort", AnswerBroken), ("", AnswerBroken)])
async def test_incomplete_answer_stays_in_the_history(finish, error, shared):
    async with chatting(in_order(["Once upon", Fault(finish=finish)]), shared=shared) as chat:
        with pytest.raises(error):
            await chat.ask("a story")
        await chat.ask("go on")
        assert chat.sent == ["a story", "Once upon", "go on"]


@pytest.mark.parametrize("fault", [OUTAGE, refusal("no")], ids=["outage", "refusal"])
async def test_tool_results_stay_after_a_failure(fault):
    async with chatting(in_order(call("order", item="boat"), fault)) as chat:
        with pytest.raises((ModelUnavailable, ModelRefused)):
            await chat.ask("a boat", tools=[order])
        await chat.ask("well?", tools=[order])
        assert chat.sent == ["a boat", None, "ordered: boat", NO_ANSWER.text, "well?"]


async def test_tool_result_that_the_server_refuses_is_stored_but_withheld():
    def script(messages, tools):
        return call("order", item="gun") if len(messages) == 1 else refusing("ordered: gun")(messages, tools)

    async with chatting(script) as chat:
        with pytest.raises(ModelRefused):
            await chat.ask("order it", tools=[order])
        assert await chat.ask("well?") == "fine"
        requests = len(chat.server.requests)
        await chat.ask("thanks")
        assert len(chat.server.requests) == requests + 1
        assert chat.sent[2] == WITHHELD
        assert "ordered: gun" in await chat.texts()


async def test_stop_keeps_the_words_that_were_read_and_closes_the_connection():
    async def script(messages, tools):
        yield "Once"
        if len(messages) == 1:
            await asyncio.Event().wait()

    async with chatting(script) as chat:
        async with chat.session() as session:
            parts = chat.model.talk(session, "a story")
            await anext(parts)
        await until(lambda: chat.server.left == 1)
        await chat.ask("go on")
        assert chat.sent == ["a story", "Once", "go on"]


async def test_turn_that_is_left_by_break_ends_before_the_next_one_begins():
    async with chatting(in_order("Once upon a time")) as chat, chat.session() as session:
        async for _ in chat.model.talk(session, "a story"):
            break
        await chat.model.ask(session, "go on")
        assert chat.sent == ["a story", "Once", "go on"]


async def test_stop_keeps_the_results_of_the_tools_that_have_finished():
    waiting = asyncio.Event()

    async def wait() -> str:
        """Never ends."""
        await until(lambda: ordered)
        await asyncio.sleep(0)
        waiting.set()
        await asyncio.Event().wait()
        return ""

    ordered = []

    async def buy() -> str:
        """Buys."""
        ordered.append(asyncio.current_task())
        return "bought"

    async with chatting(in_order([call("wait"), call("buy")])) as chat:
        turn = asyncio.create_task(chat.ask("both", tools=[wait, buy]))
        await waiting.wait()
        await until(lambda: not any("buy" in task.get_name() for task in asyncio.all_tasks()))
        turn.cancel()
        await asyncio.wait({turn})
        await chat.ask("well?")
        assert chat.sent[2:] == [NO_RESULT, "bought", NO_ANSWER.text, "well?"]


CALLS = Said("assistant", "", (Call("", "look up", '{"a": ' + "[" * 1200), Call("", "look", '{"a": NaN}')))


@pytest.mark.parametrize(
    "spoilt",
    [
        [Said("user", "one"), Said("user", "two")],
        [Said("user", "one"), Said("assistant", "")],
        [Said("user", ""), CALLS, Said("tool", "found"), Said("user", "two")],
        [Said("assistant", "Welcome"), Said("assistant", "Ask me"), Said("system", "Be kind")],
    ],
    ids=["two-questions", "empty-answer", "tools", "greeting"],
)
async def test_spoilt_session_works_again_and_keeps_what_it_had(spoilt):
    async with chatting(in_order()) as chat:
        await chat.add(*spoilt)
        assert await chat.ask("hello?", instructions="Be brief") == "fine"
        assert len(chat.server.requests) == 1
        assert all(each.text in str(chat.sent) for each in spoilt)


@pytest.mark.parametrize("overflow", ["summarize", "refuse"])
@pytest.mark.parametrize("question", ["forbidden", "word " * 500], ids=["policy", "too-long"])
async def test_spoilt_session_stops_sending_its_refused_question(question, overflow):
    async with chatting(refusing("forbidden"), takes=200, session={"overflow": overflow}) as chat:
        await chat.add(Said("user", "hi"), Said("assistant", "hello"), Said("user", question))
        assert await chat.ask("never mind") == "fine"
        assert chat.sent == ["hi", "hello", "never mind"]
        await chat.ask("thanks")
        assert len(chat.server.requests) == 3
        assert question in await chat.texts()


@pytest.mark.parametrize(
    "arguments", ['{"a": ' + "[" * 5000, '{"a": ' + "[" * 200 + "]" * 200 + "}", '{"a": "\\ud800"}']
)
async def test_arguments_that_parsers_refuse_are_sent_back_as_a_string(arguments):
    async with chatting(in_order(Call("a", "order", arguments))) as chat:
        assert await chat.ask("go", tools=[order]) == "fine"
        assert "not_an_object" in chat.server.requests[-1]["messages"][1]["tool_calls"][0]["function"]["arguments"]


# -- limits --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("overflow", ["summarize", "refuse"])
async def test_tool_results_of_a_round_share_the_room(overflow):
    async def read(size: int) -> str:
        """Reads a page."""
        return "页" * size

    script = in_order([call("read", size=size) for size in (9000, 10, 9000)])
    async with chatting(script, session={"limit": 8000, "overflow": overflow}) as chat:
        assert await chat.ask("compare", tools=[read]) == "fine"
        first, short, last = chat.sent[2:]
        assert short == "页" * 10
        assert first == last
        assert first.endswith("it had 9000 characters]")
        assert 5000 < len((first + last).encode()) < 6000


@both_ways
@pytest.mark.parametrize(("overflow", "error"), [("summarize", AnswerCutOff), ("refuse", SessionFull)])
async def test_endless_answer_is_cut_off_and_stays(overflow, error, shared):
    async def script(messages, tools):
        while True:
            yield "andsoon" * 20

    async with chatting(script, shared=shared, session={"limit": 4000, "overflow": overflow}) as chat:
        with pytest.raises(error, match=r"cut off at \d+ bytes"):
            await chat.ask("go")
        await until(lambda: chat.server.left == 1)
        assert 2800 < len((await chat.texts())[1]) < 4000


# -- durable turns -------------------------------------------------------------------------------------------------


class Lasting(Agent):
    nodes: ClassVar[list[str]] = []

    def __init__(self, model, limit=None):
        self.model, self.limit = model, limit

    async def page(self, number: int) -> str:
        """Reads a page."""
        await asyncio.sleep(0.3)
        return "\x01" * 30_000

    @rpc(Ask, Part, durable=True)
    async def chat(self, ask, ctx):
        self.nodes.append(ctx.node)
        async with ctx.session(ask.session, limit=self.limit) as session:
            try:
                async for part in self.model.talk(session, ask.text, tools=[self.page]):
                    yield part
            except AnswerCutOff:
                await asyncio.sleep(1.0)
                yield Part(text="[cut]")


async def words(node, text="go"):
    async with node.stream(Ask(text=text, session="anna"), Part, to="lasting") as parts:
        return "".join([part.text async for part in parts])


async def stored(node):
    return await read_session(node.transport, node.subjects.realm, "lasting", "anna")


def test_durable_turn_replays_a_cut_off_answer_with_its_words():
    def script(messages, tools):
        yield from ("Once", " upon")
        raise AnswerCutOff("the limit")

    async def scenario(sim):
        for name in ("one", "two"):
            await sim.node(name, agents=[Lasting(Model(script))])
        client = await sim.node("client")
        reading = asyncio.create_task(words(client))
        await sim.sleep(0.5)
        sim.crash(Lasting.nodes[-1])
        assert await reading == "Once upon[cut]"
        assert [each.text for each in await stored(client)] == ["go", "Once upon"]

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_durable_turn_that_is_cancelled_keeps_its_words():
    async def script(messages, tools):
        yield "Once"
        await asyncio.Event().wait()

    async def scenario(sim):
        node = await sim.node("one", agents=[Lasting(Model(script))])
        async with node.stream(Ask(text="go", session="anna"), Part, to="lasting") as parts:
            await anext(parts)
        await node.cancel(parts.id)
        await sim.sleep(5.0)
        assert [each.text for each in await stored(node)] == ["go", "Once"]

    Simulation(1).run(scenario)


@pytest.mark.slow
def test_durable_turn_fits_results_and_answers_into_its_journal():
    def script(messages, tools):
        if messages[-1]["role"] == "user":
            yield from (call("page", number=number) for number in range(12))
        while messages[-1]["role"] == "tool":
            yield "\x01" * 10_000

    async def scenario(sim):
        node = await sim.node("one", agents=[Lasting(Model(script), limit=16 << 20)])
        assert (await words(node)).endswith("\x01[cut]")
        assert [each.role for each in await stored(node)] == ["user", "assistant", *["tool"] * 12, "assistant"]

    Simulation(1).run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize("after_s", [0.1, 0.4, 0.7, 1.0, 1.3])
def test_durable_turn_that_shortens_its_history_stores_each_round_once(after_s):
    rounds = []

    def script(messages, tools):
        assert not strict_refusal(messages)
        if not tools:
            return "a summary"
        rounds.append(len(rounds))
        return call("page", number=len(rounds)) if len(rounds) <= 5 else "done"

    async def scenario(sim):
        for name in ("one", "two"):
            await sim.node(name, agents=[Lasting(Model(script, context=2000))])
        client = await sim.node("client")
        reading = asyncio.create_task(words(client))
        await sim.sleep(after_s)
        sim.crash(Lasting.nodes[-1])
        assert (await reading).endswith("done")
        said = await stored(client)
        made = [each.calls[0].arguments for each in said if each.calls]
        assert made == sorted(set(made))
        assert [each.text for each in said if each.role == "user"].count("go") == 1

    Simulation(1).run(scenario)
