"""What new users write by mistake: each error names its cause, and what to write instead."""

from __future__ import annotations

import asyncio
import re
import subprocess
import sys
from collections.abc import Callable, Coroutine
from typing import Any

import pytest
from google.protobuf.wrappers_pb2 import StringValue
from structlog.testing import capture_logs

from agentbus import Agent, Context, Node, rpc, run
from agentbus.errors import AgentNotFound, Closed, ConfigurationError, DefinitionError, NoResponders
from agentbus.membership import Membership
from agentbus.messaging._durable._realm_event_history import HistoryWriter
from agentbus.runtime._lifecycle._duplicate_agent_detection import warn_of_duplicates
from agentbus.testing import Simulation
from agentbus.transports.memory._transport import MemoryBroker, MemoryTransport
from harness.waiting import until
from tests.cli.world import Echo


class Shop(Agent):
    @rpc(StringValue, StringValue)
    async def tell(self, word: StringValue, ctx: Context) -> StringValue:
        return word


class Plain:
    pass


def a_node(agents: Any) -> Node:
    return Node(transport=MemoryTransport(MemoryBroker()), agents=agents)


@pytest.mark.parametrize(
    ("make", "text"),
    [
        (lambda: run(Shop), "write run(Shop())"),
        (lambda: run([Shop(), Shop()]), "write run(Shop(), Shop())"),
        (lambda: run({"a": Shop}), "write run({'a': Shop()})"),
        (lambda: run(Shop(), {"a": Shop()}), "Put all agents into one dict"),
        (lambda: run({"a": Shop()}, {"b": Shop()}), "Put all agents into one dict"),
        (lambda: run(Shop(), "memory://x"), "a URL is not an agent, and is passed as url="),
        (lambda: a_node([Shop]), "Shop is a class, not an agent: write agents=[Shop()]"),
        (lambda: a_node([Shop(), [Shop()]]), "write agents=[Shop()]"),
        (lambda: a_node(Shop()), "write agents=[Shop()]"),
        (lambda: a_node(Shop), "write agents=[Shop()]"),
        (lambda: a_node({"a": Shop}), "write agents={'a': Shop()}"),
        (lambda: a_node([Plain]), "write `class Plain(Agent)`"),
        (lambda: a_node([Plain()]), "a value of type Plain is not an agent"),
        (lambda: a_node("shop"), "a value of type str is not an agent"),
        (lambda: a_node(None), "a value of type NoneType is not an agent"),
        (lambda: Node(Shop()), "write Node(agents=[Shop()])"),
        (lambda: Node(Shop), "write Node(agents=[Shop()])"),
        (lambda: Node([Shop()]), "write Node(agents=[Shop()])"),
        (lambda: Node(3), "url=3 is not a string"),
        (lambda: Node("embedded://", name=3), "node 3 is not a string. Instead, write '3'"),
        (lambda: Node("embedded://", middleware=repr), "write middleware=(repr,)"),
        (lambda: Node("embedded://", middleware=[3]), "Node: 3 is not a middleware"),
    ],
)
def test_agents_are_passed_as_instances_by_name(make: Callable[[], object], text: str) -> None:
    with pytest.raises(ConfigurationError, match=re.escape(text)):
        make()


async def test_any_collection_of_agents_is_hosted() -> None:
    for agents in ((Shop(),), {"shop": Shop()}, {Shop()}, {"shop": Shop()}.values(), iter([Shop()])):
        async with a_node(agents) as node:
            assert list(node.cells) == ["shop"]
    late: list[Agent] = []
    node = a_node(late)
    late.append(Shop())
    async with node:
        assert list(node.cells) == ["shop"]


@pytest.mark.parametrize("given", [Shop, [Shop()]])
async def test_an_agent_is_added_as_an_instance(given: Any) -> None:
    async with a_node([]) as node:
        with pytest.raises(DefinitionError, match=re.escape("write add(Shop())")):
            await node.add(given)
    with pytest.raises(DefinitionError, match=re.escape("write agents=[Shop()]")):
        await a_node(iter([given])).start()


ASK: dict[str, Callable[[Node], Coroutine[Any, Any, object]]] = {
    "request": lambda node: node.request(StringValue(), StringValue),
    "publish": lambda node: node.publish(StringValue()),
    "send": lambda node: node.send(StringValue(), to="shop"),
    "add": lambda node: node.add(Shop(), name="other"),
    "run": lambda node: node.run(),
}


async def ask(verb: str, node: Node) -> object:
    return await ASK[verb](node)


@pytest.mark.parametrize("verb", ASK)
async def test_a_node_is_started_first(verb: str) -> None:
    node = a_node([Shop()])
    with pytest.raises(Closed, match="is not running: start it first with `async with`"):
        await ask(verb, node)
    with pytest.raises(Closed, match="start it first"):
        node.statistics()
    with pytest.raises(AgentNotFound, match="start it first"):
        node.info("shop")


async def test_a_node_that_was_stopped_is_not_used_again() -> None:
    async with a_node([Shop()]) as node:
        with pytest.raises(AgentNotFound, match="no agent 'Shop': its agents are 'shop'"):
            node.info("Shop")
    with pytest.raises(Closed, match="is not running: it was stopped, so create and start a new one"):
        await node.publish(StringValue())


async def begun(url: str) -> Node:
    node = Node(url, agents=[Shop()])
    await node.start()
    await node.bus.shared(HistoryWriter).close()  # Its timer could start a task while the loop is closing.
    return node


@pytest.mark.parametrize("verb", ASK)
def test_a_node_belongs_to_the_event_loop_that_started_it(verb: str, url: str) -> None:
    node = asyncio.run(begun(url))
    for _ in range(2):
        with pytest.raises(Closed, match="belongs to another event loop") as caught:
            asyncio.run(ask(verb, node))
        assert isinstance(caught.value, RuntimeError), "as asyncio says it"


@pytest.mark.parametrize("verb", ASK)
def test_a_loop_that_is_not_running_is_not_waited_for(verb: str) -> None:
    loop = asyncio.new_event_loop()
    try:
        node = loop.run_until_complete(begun("memory://"))
        with pytest.raises(Closed, match="belongs to another event loop"):
            asyncio.run(ask(verb, node))
        loop.run_until_complete(node.stop())
    finally:
        loop.close()


async def test_a_node_is_changed_and_stopped_from_another_threads_loop(url: str) -> None:
    async with Node(url, agents=[Shop()]) as node:

        async def change() -> None:
            await node.add(Shop(), name="other")
            assert await node.request(StringValue(value="x"), StringValue, to="other") == StringValue(value="x")
            await node.remove("shop")
            assert list(node.cells) == ["other"]
            with pytest.raises(Closed, match="Start and run it in the same loop"):
                await node.run()
            await node.stop()

        await asyncio.to_thread(asyncio.run, change())
        await node.run()  # it has been stopped


async def test_run_in_a_notebook_says_what_to_write() -> None:
    with pytest.raises(ConfigurationError, match=re.escape("write `await Node(agents=[...]).start()`")) as caught:
        run(Shop(), url="memory://")
    assert isinstance(caught.value, RuntimeError), "as asyncio says it"


class HTTPProbe(Shop):
    pass


@pytest.mark.parametrize(
    ("to", "text"),
    [
        ("Shop", "did you mean 'shop'?"),
        ("HTTPProbe", "did you mean 'http-probe'?"),
        ("http_probe", "did you mean 'http-probe'?"),
        ("Cafe", "is the agent running in this realm?"),
        ("cafe", "is the agent running in this realm?"),
    ],
)
async def test_an_agent_asked_by_its_class_is_found_among_the_nodes_own(to: str, text: str, url: str) -> None:
    async with Node(url, agents=[Shop(), HTTPProbe()]) as node:
        with pytest.raises(NoResponders, match=re.escape(text)):
            await node.request(StringValue(), StringValue, to=to)


def test_an_agent_asked_by_its_class_is_found_among_the_peers() -> None:
    async def scenario(sim: Simulation) -> None:
        await sim.node("a", agents=[Shop(), Membership()])
        node = await sim.node("b", agents=[Membership()])
        await sim.until(lambda: node.peers.get("shop"))
        with pytest.raises(NoResponders, match="did you mean 'shop'"):
            await node.request(StringValue(), StringValue, to="Shop")

    Simulation(seed=1).run(scenario)


PROGRAM = """
import asyncio, os, signal, sys
from agentbus import Agent, on_start, run

class Brief(Agent):
    @on_start
    async def begin(self, ctx):
        print("begun")
        asyncio.get_running_loop().call_soon(os.kill, os.getpid(), signal.SIGTERM)

if "close" in sys.argv:
    sys.stdout.close()
    print = id
run(Brief(), url="memory://")
"""


GREETER = """
from google.protobuf.wrappers_pb2 import StringValue
from agentbus import Agent, rpc, run

class Greeter(Agent):
    @rpc(StringValue, StringValue)
    async def greet(self, name, ctx):
        return name

run(Greeter(), url="memory://", realm="shop")
"""


@pytest.mark.slow
def test_run_logs_how_to_call_its_agent() -> None:
    with subprocess.Popen([sys.executable, "-c", GREETER], stderr=subprocess.PIPE, text=True) as program:
        try:
            line = next(line for line in program.stderr if "agent ready" in line)
        finally:
            program.terminate()
            program.communicate(timeout=60)
    assert "agentbus call greeter greet JSON --realm shop --url memory://" in line


@pytest.mark.slow
@pytest.mark.sampled(1)
@pytest.mark.parametrize("closed", [">&-", "<&- >&- 2>&-", "close"])
def test_a_program_starts_and_ends_without_standard_files(closed: str) -> None:
    ended = subprocess.run(
        ["/bin/sh", "-c", f'exec "$0" -c "$1" {closed}', sys.executable, PROGRAM], check=False, timeout=60
    )
    assert ended.returncode == 0


async def test_a_second_program_is_told_of_an_agent_of_the_same_name_and_other_code() -> None:
    """One that hosts the same agent shares its work."""
    async with (
        Node("memory://twins", name="twin", agents={"shop": Shop(), "till": Shop()}),
        Node("memory://twins", name="old", agents={"shop": Echo()}),
        Node("memory://twins", name="other", realm="elsewhere", agents={"shop": Shop()}),
        Node("memory://twins", name="new", agents={"shop": Shop(), "till": Shop()}) as new,
    ):
        with capture_logs() as logs:
            asking = asyncio.create_task(warn_of_duplicates(new))
            await until(lambda: logs)
            asking.cancel()
            await asyncio.wait([asking])
    assert [(line["agent"], line["other_node"]) for line in logs] == [("shop", "old")]
