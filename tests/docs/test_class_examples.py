"""The docstring of each main class starts with an example that works."""

import ast
import inspect
import re
import textwrap
from typing import Any

import pytest

from agentbus import Agent, Context, Message, Node, rpc
from agentbus.detection import Alarms
from agentbus.entities import Entity, EntityContext
from agentbus.errors import Conflict
from agentbus.membership import Membership
from agentbus.storage import Bucket, CheckpointedAgent
from agentbus.testing import Simulation


class Visitor(Message, package="class_examples"):
    name: str


class Greeting(Message, package="class_examples"):
    text: str


class Deposit(Message, package="class_examples"):
    account: str
    cents: int


class Balance(Message, package="class_examples"):
    cents: int


USED = (Agent, Alarms, Bucket, CheckpointedAgent, Context, Entity, EntityContext, Membership, Node, Simulation, rpc)


@pytest.fixture
def names() -> dict[str, Any]:
    return {"__name__": __name__} | {each.__name__: each for each in (*USED, Visitor, Greeting, Deposit, Balance)}


def run_example(documented: type, names: dict[str, Any]) -> Any:
    """Run the block after the docstring's second paragraph. Return a coroutine if the block awaits."""
    block = re.match(r".+\n\n.+::\n\n((?:    .*\n|\n)+)", inspect.getdoc(documented) or "")
    assert block, f"{documented.__name__} does not start with an example"
    code = compile(textwrap.dedent(block[1]), documented.__name__, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
    return eval(code, names)


async def test_the_node_example_calls_the_agent_example(names):
    run_example(Agent, names)
    await run_example(Node, names)
    assert names["greeting"].text == "Hello, Ada"


def test_the_entity_example_has_a_balance_for_each_account(names):
    run_example(Entity, names)

    async def scenario(sim: Simulation) -> list[int]:
        node = await sim.node("bank", agents=[names["Accounts"]()])
        deposits = [Deposit(account=account, cents=5) for account in "aba"]
        return [(await node.request(deposit, Balance, to="accounts")).cents for deposit in deposits]

    assert Simulation().run(scenario) == [5, 5, 10]


def test_the_simulation_example_crashes_the_checkpointed_example(names):
    run_example(CheckpointedAgent, names)
    run_example(Simulation, names)  # The scenario asserts the balance.


async def test_the_bucket_example_sells_its_seat_once(names):
    async with Node("memory://class-examples") as names["node"]:
        await run_example(Bucket, names)
        with pytest.raises(Conflict):
            await run_example(Bucket, names)
        assert (await names["seats"].get("sold")).value == b"1"


async def test_the_alarms_example_starts_no_incident(names):
    await run_example(Alarms, names)
    assert not names["alarms"].incidents()
