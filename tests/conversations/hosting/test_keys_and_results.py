"""The keys of a graph's nodes, and the results and token counts of hosted turns."""

import asyncio
from random import Random

import pytest
from langchain_core.tools import tool
from langgraph.graph import END, START, MessagesState, StateGraph
from langgraph.types import RetryPolicy, Send, interrupt

from agentbus import Agent, Node, rpc
from agentbus.conversations import Ask, Fault, Hosted, Model, Part, ScriptedServer
from agentbus.errors import AgentBusError, Busy
from agentbus.security.approvals import Approvals
from agentbus.testing import Simulation
from tests.security.approvals.world import ANNA

from .frameworks import every_framework, hosting, say
from .test_approved_drafts import converse
from .test_graphs import answer, chain
from .test_inner_agents import agent_with


def hosted(agent, durable=True, **options):
    return Hosted(agent, name="support", durable=durable, deps=lambda ask, ctx: ctx, **options)


@pytest.mark.parametrize("durable", [False, True])
async def test_keys_differ_between_turns_rounds_parallel_nodes_subgraphs_and_equal_calls(durable):
    keys = []

    async def inner(state, runtime):
        def pay() -> None:
            """Pays."""
            keys.append(runtime.context.idempotency_key)

        pay()
        await tool(pay).abatch([{}, {}])

    async def work(state):
        for _ in range(2):
            await chain(inner).ainvoke(state)

    async def plan(state):
        return answer("again")

    async def route(state):
        return END if len(state["messages"]) % 4 == 0 else [Send("work", state)] * 2

    graph = StateGraph(MessagesState).add_sequence([work, plan]).add_edge(START, "plan")
    async with Node(
        "memory://", agents=[hosted(graph.add_conditional_edges("plan", route).compile(), durable)]
    ) as node:
        await say(node, "pay")
        await say(node, "pay")
    assert len({*keys}) == len(keys) == 48


async def test_node_keeps_its_key_and_its_finished_steps_after_a_retry_and_an_approval():
    keys, paid, failures = set(), [], [Busy("the bank is closed")]

    def pay(order):
        if order == 8 and failures:
            raise failures.pop()
        paid.append(order)

    async def work(state, runtime):
        keys.add(runtime.context.idempotency_key)
        for order in (7, 8):
            await runtime.context.step("pay", pay, order)
            interrupt(order)

    retry = RetryPolicy(initial_interval=0, jitter=False, retry_on=Busy)
    graph = StateGraph(MessagesState).add_node(work, retry_policy=retry).add_edge(START, "work").compile()
    agent = hosted(graph, approval="spending", approve_interrupts=True)
    async with Node("memory://", agents=[agent, Approvals([ANNA.public])]) as node:
        await converse(node)
    assert (len(keys), paid) == (1, [7, 8])


@pytest.mark.slow
@pytest.mark.parametrize("form", ["compressible", "random", "inner agent", "graph"])
def test_large_tool_result_is_replayed_after_a_crash(form):
    statement = Random(1).randbytes(1_100_000).hex() if form == "random" else "ä" * 300_000
    calls, received = [], []

    async def fetch(order: str) -> str:
        """Returns a statement."""
        calls.append(order)
        return statement

    async def read(result):
        received.append(result == statement)
        await asyncio.sleep(5)

    async def delegate(order: str) -> str:
        return (await agent_with(fetch, read).run(order)).output

    async def work(state):
        await read(await tool(fetch).ainvoke("7"))

    async def scenario(sim):
        agent = {"inner agent": agent_with(delegate), "graph": chain(work)}.get(form) or agent_with(fetch, read)
        await sim.node("old", agents=[hosted(agent)])
        asking = asyncio.create_task(say(await sim.node("web"), "7"))
        await sim.until(lambda: received)
        sim.crash("old")
        await sim.node("new", agents=[hosted(agent)])
        await asking

    Simulation(seed=1).run(scenario)
    assert (calls, received) == (["7"], [True, True])


@every_framework
@pytest.mark.parametrize("finish", ["length", "content_filter"])
async def test_truncated_answer_reports_its_tokens(framework, finish):
    def script(messages, tools):
        yield "word " * 100
        yield Fault(finish=finish)

    async def read():
        async with node.stream(Ask(text="Write."), Part, to="support", timeout_s=120) as reply:
            async for part in reply:
                tokens.append(part.tokens - part.input_tokens)

    tokens, durable = [], framework != "openai-agents"
    async with (
        ScriptedServer(script) as server,
        Node("memory://") as node,
        hosting(framework, server.url, node, durable=durable),
    ):
        with pytest.raises(AgentBusError, match="AnswerCutOff" if finish == "length" else "AnswerFiltered"):
            await read()
    assert tokens[-1] >= 100


async def test_truncated_answer_of_a_model_reports_its_tokens_too():
    async with ScriptedServer(lambda messages, tools: iter(["word " * 100, Fault(finish="length")])) as server:

        class Writer(Agent):
            model = Model("any", url=server.url)

            @rpc(Ask, Part)
            async def chat(self, ask, ctx):
                async with ctx.session(ask.session) as session:
                    async for part in self.model.talk(session, ask.text):
                        yield part

        async with (
            Node("memory://", agents=[Writer()]) as node,
            node.stream(Ask(text="Write."), Part, timeout_s=120) as reply,
        ):
            while not (part := await anext(reply)).tokens:
                pass
    assert part.tokens - part.input_tokens >= 100
