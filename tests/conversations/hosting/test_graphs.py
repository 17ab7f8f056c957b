"""The checkpointer, the store, the interrupts and the streams of hosted graphs."""

import asyncio
import operator
import re
import warnings
from base64 import b64encode
from contextlib import suppress
from dataclasses import dataclass
from typing import Annotated, ClassVar, TypedDict

import pytest
from langchain.agents import create_agent
from langchain.agents.middleware import HumanInTheLoopMiddleware
from langchain_core.callbacks import BaseCallbackHandler
from langchain_core.language_models import FakeListChatModel
from langchain_core.language_models.fake_chat_models import FakeListChatModelError
from langchain_core.messages import AIMessage, ToolMessage
from langgraph.checkpoint.conformance import checkpointer_test, validate
from langgraph.checkpoint.memory import InMemorySaver
from langgraph.checkpoint.serde.jsonplus import JsonPlusSerializer
from langgraph.graph import START, MessagesState, StateGraph
from langgraph.prebuilt import create_react_agent
from langgraph.store.memory import InMemoryStore
from langgraph.types import Send, interrupt

from agentbus import Agent, Node, rpc
from agentbus.conversations import (
    Ask,
    Attachment,
    Budget,
    Fault,
    Hosted,
    Part,
    ScriptedServer,
    delete_session,
    list_sessions,
    session,
)
from agentbus.conversations.hosting._history import NativeHistory
from agentbus.conversations.hosting._langgraph_checkpointer import SessionCheckpointer
from agentbus.conversations.sessions import read_session
from agentbus.conversations.sessions._codec import encode
from agentbus.errors import AgentBusError, DefinitionError
from agentbus.security.approvals import Approvals
from tests.security.approvals.world import ANNA, waiting
from tests.security.approvals.world import say as decide

from .frameworks import client_of, hosting, model_of, say

URL = "memory://graphs"


@pytest.fixture
async def node():
    async with Node(URL, agents=[Approvals([ANNA.public])]) as made:
        yield made


def chain(*nodes, state=MessagesState, **options):
    return StateGraph(state).add_sequence(nodes).add_edge(START, nodes[0].__name__).compile(**options)


def answer(text):
    return {"messages": [AIMessage(text)]}


def count(state):
    return answer(f"I see {len(state['messages'])}")


async def host(node, graph, kind=Hosted, **options):
    await node.add(kind(graph, name="support", **options))


async def request(node, text, **fields):
    return (await node.request(Ask(text=text, session="anna", **fields), Part, to="support", timeout_s=60)).text


async def size(node):
    return (await list_sessions(node.transport, node.subjects.realm))[0].size


class Small(Hosted):
    session_limit = 16_000
    store_limit = 1000


class Forgetful(SessionCheckpointer):
    """Stores every checkpoint, so that the test can make it forget all that is not in the storage."""

    def _kept(self):
        return reversed(list(self.list(None)))


@pytest.mark.parametrize("kind", [SessionCheckpointer, Forgetful])
async def test_the_checkpointer_passes_the_conformance_suite(node, kind):
    reports = []

    class Suite(Agent):
        @rpc(Ask, Part)
        async def check(self, ask, ctx):
            @checkpointer_test(name="agentbus")
            async def checkpointer():
                async def write():
                    await saver.store()
                    said = await read_session(ctx.transport, ctx.realm, ctx.me, opened.name)
                    assert encode(said) == encode(opened.said)
                    if kind is Forgetful:
                        for table in (saver.storage, saver.writes, saver.blobs):
                            table.clear()
                        saver._history = NativeHistory(opened, "LangGraph", 1 << 20)
                        saver.load(*saver._history.read())

                async with session(ctx, "") as opened:
                    serializer = JsonPlusSerializer(pickle_fallback=False, allowed_msgpack_modules=[])
                    saver = kind(NativeHistory(opened, "LangGraph", 1 << 20), serializer, (), write)
                    yield saver

            reports.append(await validate(checkpointer))
            return Part()

    await node.add(Suite())
    await node.request(Ask(), Part, to="suite", timeout_s=120)
    assert [failure for result in reports[0].results.values() for failure in result.failures] == []
    assert reports[0].passed_all_base()


async def test_the_prebuilt_agent_is_accepted(node):
    with warnings.catch_warnings(action="ignore"):
        await host(node, create_react_agent(FakeListChatModel(responses=["first", "second"]), []))
    assert [await say(node, text) for text in "ab"] == ["first", "second"]


async def test_a_subgraph_keeps_its_own_history_within_the_limit_until_the_session_is_deleted(node):
    specialist = chain(count, checkpointer=True)

    async def consult(state):
        return {"messages": (await specialist.ainvoke({"messages": state["messages"][-1:]}))["messages"][-1:]}

    await host(node, chain(consult), Small)
    assert [await say(node, text) for text in "abc"] == ["I see 1", "I see 3", "I see 5"]
    for _ in range(8):
        await say(node, "x" * 1500)
        assert await size(node) <= Small.session_limit
    await delete_session(node.transport, node.subjects.realm, "support", "anna")
    assert await say(node, "a") == "I see 1"


class Topic(TypedDict):
    topic: object
    result: str


async def test_a_graph_without_messages_is_hosted_with_two_functions_and_a_limit(node):
    def write(state):
        return {"result": state.get("result", "") + state["topic"]}

    options = {"to_input": lambda ask: {"topic": ask.text}, "to_answer": lambda state: state["result"][:5]}
    await host(node, chain(write, state=Topic), Small, **options)
    assert [await say(node, text) for text in "ab"] == ["a", "ab"]
    with pytest.raises(AgentBusError, match="Keep less data in the state"):
        await say(node, "x" * 9000)
    assert await request(node, "c") == "abc"


@dataclass
class Unlisted:
    number: int


async def test_a_class_that_the_state_does_not_name_is_not_created_from_storage(node):
    def look(state):
        return {"result": type(state.get("topic")).__name__, "topic": Unlisted(1)}

    await host(node, chain(look, state=Topic), to_input=lambda ask: {"result": ""}, to_answer=lambda s: s["result"])
    assert [await say(node, "") for _ in range(2)] == ["NoneType", "dict"]


type MaybeUnlisted = Unlisted | None


class AliasedTopic(TypedDict):
    topic: MaybeUnlisted
    result: str


async def test_a_class_behind_an_alias_is_created_from_storage(node):
    def look(state):
        return {"result": type(state.get("topic")).__name__, "topic": Unlisted(1)}

    graph = chain(look, state=AliasedTopic)
    await host(node, graph, to_input=lambda ask: {"result": ""}, to_answer=lambda state: state["result"])
    assert [await say(node, "") for _ in range(2)] == ["NoneType", "Unlisted"]


async def test_the_graphs_own_checkpointer_can_be_kept(node):
    graph = chain(count, checkpointer=InMemorySaver())
    await graph.ainvoke({"messages": ["earlier"]}, {"configurable": {"thread_id": "anna"}})
    await host(node, graph, own_checkpointer=True)
    assert await say(node, "a") == "I see 3"
    assert await request(node, "a", history=Ask.History()) == "I see 1"
    assert len(graph.get_state({"configurable": {"thread_id": "anna"}}).values["messages"]) == 4


def remember(state, runtime):
    key, _, text = state["messages"][-1].text.partition("=")
    runtime.store.put(("memories", "Zoë *"), key, {"text": text} if text else None)
    return answer(",".join(each.key for each in runtime.store.search(("memories",))))


async def test_a_graph_without_a_store_gets_one_that_sessions_and_processes_share(node):
    async with Node(URL) as first:
        await host(first, chain(remember), Small)
        assert await say(node, "tea=green") == "tea"
    await host(node, chain(remember), Small)
    assert await say(node, "rum=dark", "bert") == "tea,rum"
    with pytest.raises(AgentBusError, match="store_limit"):
        await say(node, "gin=" + "x" * 300)
    assert await say(node, "tea=") == "rum"
    assert await say(node, "gin=" + "x" * 300) == "rum,gin"


async def test_concurrent_writes_to_the_store_keep_its_limit_and_filters_work(node):
    async def fill(state, runtime):
        puts = [runtime.store.aput(("a",), str(number), {"odd": number % 2}) for number in range(8)]
        await asyncio.gather(*puts, return_exceptions=True)
        found = [await runtime.store.asearch(("a",), filter={"odd": odd}) for odd in (0, 1)]
        item = await runtime.store.aget(("a",), (found[0] + found[1])[0].key)
        return answer(f"{sum(map(len, found))} {item.namespace} {await runtime.store.alist_namespaces()}")

    await host(node, chain(fill), Small)
    assert await say(node, "fill") == "3 ('a',) [('a',)]"


async def test_a_graphs_own_store_stays(node):
    await host(node, chain(remember, store=(store := InMemoryStore())))
    await say(node, "tea=green")
    assert [each.key for each in store.search(())] == ["tea"]


def book(state):
    return answer(f"{interrupt('Which city?')} for {interrupt({'ask': 'nights'}, response_schema=int) + 0}")


@pytest.mark.parametrize("own", [False, True])
async def test_an_interrupt_ends_the_turn_and_the_next_ask_resumes_it_on_any_node(node, own):
    graph, image = chain(book, checkpointer=InMemorySaver()), Attachment(media_type="image/png", data=b"x" * 50_000)
    async with Node(URL) as first:
        await host(first, graph, Small, own_checkpointer=own)
        assert await say(node, "book", attachments=[image]) == "Which city?"
    await host(node, graph, Small, own_checkpointer=own)
    assert await request(node, "Oslo") == '{"ask":"nights"}'
    with pytest.raises(AgentBusError):
        await say(node, "many")
    assert [await say(node, text) for text in ("3", "book")] == ["Oslo for 3", "Which city?"]


async def test_the_image_of_a_paused_subgraph_does_not_count_against_the_limit(node):
    def inner(state):
        interrupt("Sure?")
        return answer(str(b64encode(b"x" * 50_000).decode() in str(state["messages"][0].content)))

    await host(
        node, StateGraph(MessagesState).add_node("inner", chain(inner)).add_edge(START, "inner").compile(), Small
    )
    await say(node, "look", attachments=[Attachment(media_type="image/png", data=b"x" * 50_000)])
    assert await say(node, "yes") == "True"


async def test_a_client_that_does_not_stream_can_answer_an_interrupt_with_its_history(node):
    await host(node, chain(chat, book))
    assert await request(node, "book", history=Ask.History()) == "Which city?"
    messages = [Ask.Message(role="user", text="book"), Ask.Message(role="assistant", text="Which city?")]
    assert await request(node, "Oslo", history=Ask.History(messages=messages)) == '{"ask":"nights"}'


async def test_a_breakpoint_ends_the_turn_and_the_next_ask_updates_the_state(node):
    await host(node, chain(count, interrupt_before=["count"]))
    assert await say(node, "a") == "The graph has paused before count. Send a message to continue."
    assert await say(node, "b") == "I see 2"


@pytest.mark.parametrize("static", [False, True])
async def test_every_interrupt_can_go_to_the_approvers(node, static):
    def pay(state):
        return answer(f"paid {static or interrupt({'cents': 500})}")

    graph = chain(pay, interrupt_before=["pay"] * static)
    await host(node, graph, approval="spending", approve_interrupts=True)
    for approved in (False, True):
        async with node.stream(Ask(text="pay", session="anna"), Part, to="support", timeout_s=60) as parts:
            assert (await anext(parts)).waits_for == "spending"
            ((where, call),) = await waiting(node, desks=1)
            assert (call.behavior, bool(re.search(rb"\b500\b", call.payload))) == ("pay", not static)
            await decide(node, where, call, approved=approved, desks=1)
            if approved:
                assert (await anext(parts)).text == "paid True"
            else:
                with pytest.raises(AgentBusError, match="pay was not called"):
                    await anext(parts)


@pytest.mark.parametrize("own", [False, True])
async def test_a_durable_graph_continues_from_its_last_checkpoint(node, own):
    started, calls = asyncio.Event(), []

    async def quick(state):
        calls.append("quick")
        return answer("One.")

    async def slow(state):
        calls.append("slow")
        if not started.is_set():
            started.set()
            await asyncio.Event().wait()
        return count(state)

    graph = chain(quick, slow, checkpointer=InMemorySaver())
    async with Node(URL, drain_s=0.01) as first:
        await host(first, graph, durable=True, own_checkpointer=own)
        turn = asyncio.create_task(request(node, "go"))
        await asyncio.wait_for(started.wait(), 60)
    await host(node, graph, durable=True, own_checkpointer=own)
    assert (await turn, calls) == ("I see 2", ["quick", "slow", "slow"])
    assert await request(node, "again") == "I see 5"


async def test_synchronous_nodes_are_shortened_and_only_a_cut_answer_is_an_error(node):
    def script(messages, tools):
        return ["A note", Fault(finish="length")] if messages[-1]["content"] == "note" else f"{len(messages)} messages"

    async with ScriptedServer(script, context=1000) as server, client_of(server.url) as client:
        model = model_of("langgraph", client)

        def reply(state):
            return {"messages": [model.invoke(state["messages"])]}

        def summarize(state):
            return {"note": model.invoke("note").text}

        await host(node, chain(reply, summarize, state=Noted))
        assert [await request(node, "word " * 300) for _ in range(4)] == [f"{n} messages" for n in (1, 3, 5, 3)]


class Noted(MessagesState):
    note: str


async def chat(state):
    return {"messages": [await FakeListChatModel(responses=["Monday."], sleep=0).ainvoke("")]}


async def note(state):
    return {"note": (await FakeListChatModel(responses=["Impatient."], sleep=0).ainvoke("")).text}


@pytest.mark.parametrize(
    ("nodes", "streamed"), [(None, "Monday.\n\nImpatient."), (["chat"], "Monday."), ([], "Monday.")]
)
async def test_the_answer_arrives_once_and_only_the_named_nodes_stream(node, nodes, streamed):
    await host(node, chain(chat, note, state=Noted), stream_nodes=nodes)
    assert (await request(node, "When?"), await say(node, "When?")) == ("Monday.", streamed)


async def test_parallel_model_calls_are_streamed_one_after_the_other(node):
    await host(
        node, StateGraph(Noted).add_node(chat).add_node(note).add_edge(START, "chat").add_edge(START, "note").compile()
    )
    assert await say(node, "When?") in ("Monday.\n\nImpatient.", "Impatient.\n\nMonday.")


async def test_a_budget_works_with_a_model_that_retries_and_refuses_a_blocking_call(node):
    model = FakeListChatModel(responses=["fine"]).with_retry(stop_after_attempt=1)

    async def retrying(state):
        is_blocking = state["messages"][-1].text == "block"
        return {"messages": [model.invoke("") if is_blocking else await model.ainvoke("")]}

    await host(node, chain(retrying), budget=Budget("all", calls=1000))
    assert {await say(node, "hi", str(number)) for number in range(12)} == {"fine"}
    with pytest.raises(AgentBusError, match="ainvoke"):
        await say(node, "block")


async def test_the_users_callbacks_and_configuration_are_merged_and_not_stored(node):
    seen = []

    class Watcher(BaseCallbackHandler):
        def __init__(self, name):
            self.name = name

        def on_chat_model_start(self, *args, **kwargs):
            seen.append(self.name)

    class Configured(Hosted):
        run_options: ClassVar = {"config": {"callbacks": [Watcher("options")], "configurable": {"key": "top-secret"}}}

    async def keyed(state, config):
        seen.append(config["configurable"]["key"])
        return await chat(state)

    graph = chain(keyed).with_config(callbacks=[Watcher("graph")])
    await host(node, graph, Configured, deps=lambda ask, ctx: {"configurable": {}, "callbacks": [Watcher("deps")]})
    await say(node, "hi")
    assert sorted(seen) == ["deps", "graph", "options", "top-secret"]


def test_bad_options_are_refused_with_a_remedy():
    for options, text in [
        ({"stream_nodes": ["chart"]}, r"Choose from \['chat'\]"),
        ({"stream_nodes": "chat"}, "not a list"),
        ({"own_checkpointer": True}, "has none"),
        ({"approve_interrupts": True}, "needs approvers"),
        ({"to_input": {}}, "not a function"),
        ({"keep_handoffs": True}, "only with the OpenAI Agents SDK"),
        ({"overflow": "forget"}, "drop_oldest"),
    ]:
        with pytest.raises(DefinitionError, match=text):
            Hosted(chain(chat), **options)


async def test_the_error_of_a_tool_is_not_blamed_on_the_model(node):
    async def order() -> str:
        """Fails."""
        raise RuntimeError("the shop is closed")

    async with ScriptedServer() as server, hosting("langgraph", server.url, node, own=[order]):
        with pytest.raises(AgentBusError, match="RuntimeError: the shop is closed") as caught:
            await say(node, "order {}")
    assert "Model" not in str(caught.value)


async def test_an_invalid_call_gets_a_result_before_the_next_question(node):
    async def reply(state):
        seen.append([each.type for each in state["messages"]])
        return {"messages": [AIMessage("", invalid_tool_calls=[{"id": "a", "name": "pay", "args": "{"}])]}

    seen = []
    await host(node, chain(reply))
    for text in "ab":
        await say(node, text)
    assert seen[1] == ["human", "ai", "tool", "ai", "human"]


async def test_the_argument_of_a_send_keeps_its_class_after_a_pause(node):
    def work(job: Unlisted):
        return answer(f"{interrupt('Sure?')} {job.number}")

    builder = StateGraph(MessagesState).add_node(work)
    await host(node, builder.add_conditional_edges(START, lambda state: [Send("work", Unlisted(7))]).compile())
    assert [await say(node, text) for text in ("go", "yes")] == ["Sure?", "yes 7"]


async def test_a_breakpoint_continues_with_an_empty_input(node):
    def to_input(ask):
        return {"messages": [ask.text]} if ask.text else {}

    await host(node, chain(count, interrupt_before=["count"]), to_input=to_input)
    await say(node, "a")
    assert await say(node, "") == "I see 1"


async def test_a_finished_message_and_the_text_after_a_broken_stream_start_a_paragraph(node):
    async def retry(state):
        with suppress(FakeListChatModelError):
            await FakeListChatModel(responses=["Sunday."], error_on_chunk_number=3).ainvoke("")
        return await chat(state)

    await host(node, chain(retry, count))
    assert await say(node, "When?") == "Sun\n\nMonday.\n\nI see 2"


async def denied(node, text):
    """Ask, deny the call that waits, and return its name."""
    async with node.stream(Ask(text=text, session="anna"), Part, to="support", timeout_s=60) as parts:
        assert (await anext(parts)).waits_for == "spending"
        ((where, call),) = await waiting(node, desks=1)
        await decide(node, where, call, approved=False, desks=1)
        with pytest.raises(AgentBusError, match="was not called"):
            await anext(parts)
    return call.behavior


class Aside(MessagesState):
    chat: list


@pytest.mark.parametrize(("field", "parallel"), [("chat", False), ("messages", True)])
async def test_no_ask_passes_a_breakpoint_before_a_tool_call(node, field, parallel):
    def plan(state):
        return {field: [AIMessage("", tool_calls=[{"id": "a", "name": "pay", "args": {}}])]}

    def tools(state):
        paid.append(1)

    def address(state):
        return answer(interrupt("Your address?"))

    paid, graph = [], chain(plan, tools, state=Aside, interrupt_before=["tools"])
    if parallel:
        builder = StateGraph(MessagesState).add_node("pay", graph).add_node(address)
        graph = builder.add_edge(START, "pay").add_edge(START, "address").compile()
    await host(node, graph, approval="spending")
    assert (await denied(node, "go"), await denied(node, "yes"), paid) == ("pay", "pay", [])
    async with node.stream(Ask(text="now", session="anna"), Part, to="support", timeout_s=60) as parts:
        await anext(parts)
        await decide(node, *(await waiting(node, desks=1))[0], desks=1)
        assert ("Your address?" in [part.text async for part in parts], paid) == (parallel, [1])


async def test_a_denial_that_the_middleware_does_not_allow_is_refused(node):
    def pay() -> str:
        """Pays."""
        return "paid"

    async with ScriptedServer() as server, client_of(server.url) as client:
        middleware = HumanInTheLoopMiddleware({"pay": {"allowed_decisions": ["approve", "edit"]}})
        await host(
            node, create_agent(model_of("langgraph", client), [pay], middleware=[middleware]), approval="spending"
        )
        assert await denied(node, "pay {}") == "pay"


class Plain(TypedDict):
    messages: Annotated[list, operator.add]


@pytest.mark.parametrize("item", ["text", {"role": "user", "content": "text"}])
async def test_messages_that_are_plain_values_stay_plain(node, item):
    def kinds(state):
        return {"messages": [item]}

    options = {"to_input": lambda ask: {"messages": [item]}}
    await host(
        node, chain(kinds, state=Plain), to_answer=lambda s: {type(m).__name__ for m in s["messages"]}, **options
    )
    assert [await request(node, text) for text in "ab"] == [f'["{type(item).__name__}"]'] * 2


async def test_the_artifact_of_a_tool_is_kept(node):
    def find(state):
        seen.extend(each.artifact for each in state["messages"] if each.type == "tool")
        return {"messages": [ToolMessage("found", tool_call_id="a", artifact=[b"\xff", {1}]), AIMessage("done")]}

    seen = []
    await host(node, chain(find))
    for text in "ab":
        await say(node, text)
    assert seen == [[b"\xff", {1}]]


async def test_a_cut_text_is_an_error_only_if_the_answer_is_made_from_it(node):
    def script(messages, tools):
        return [messages[-1]["content"], Fault(finish="length")]

    async with ScriptedServer(script) as server, client_of(server.url) as client:

        async def reply(state):
            text = (await model_of("langgraph", client).ainvoke(state["messages"][-1:])).text
            return answer("a whole answer" if text == "a" else text.replace("\n", " "))

        await host(node, chain(reply))
        assert await request(node, "a") == "a whole answer"
        with pytest.raises(AgentBusError, match="AnswerCutOff"):
            await request(node, "First\ncut the")


async def test_a_model_call_in_the_tool_of_a_subgraph_is_not_streamed(node):
    async def think() -> str:
        """Thinks."""
        await chat({})
        return "done"

    async with ScriptedServer() as server, client_of(server.url) as client:
        inner = create_agent(model_of("langgraph", client), [think])
        await host(node, StateGraph(MessagesState).add_node("inner", inner).add_edge(START, "inner").compile())
        assert await say(node, "think {}") == "The tool said: done"
